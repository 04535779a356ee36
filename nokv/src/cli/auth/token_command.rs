//! `nokv token create|list|revoke`: identities for programs that have no certificate of their own.
//! A token is made here and shown once; the cluster gets its hash.

use std::time::Duration;

use clap::{Args, Subcommand};
use nokv_access::{hash_of, token_of};
use nokv_proto::accesspb::NewToken;
use nokv_proto::accesspb::access_change::Change;
use serde_json::{Value, json};

use super::access_calls::{token, user};
use crate::auth_text::TokenText;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::parse_age;
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// Clients present a token with --token-file, NOKV_TOKEN_FILE or the header `authorization: Bearer TOKEN`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenCommandArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum TokenCommand {
    /// Create a token and print it once: `nokv token create ci --ttl 30d > token`
    Create(CreateArgs),
    /// List tokens, without their secrets
    List(ClusterArgs),
    /// Revoke a token, and wait until all running nodes reject it
    Revoke(RevokeArgs),
}

#[derive(Clone, Debug, Args)]
struct CreateArgs {
    /// User that the token authenticates
    #[arg(id = "of", value_name = "USER")]
    user: String,
    /// Lifetime of the token, such as 12h or 30d, or "never" for no expiry
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_ttl)]
    ttl: Ttl,
    /// Token name, used to revoke it [default: the user name followed by a few digits]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct RevokeArgs {
    /// Token name, as shown by `nokv token list`
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// `None`: it does not expire.
#[derive(Clone, Copy, Debug)]
struct Ttl(Option<Duration>);

fn parse_ttl(text: &str) -> Result<Ttl, String> {
    match text {
        "never" => Ok(Ttl(None)),
        text => match parse_age(text)? {
            Duration::ZERO => Err("the lifetime must be greater than zero".to_owned()),
            ttl => Ok(Ttl(Some(ttl))),
        },
    }
}

impl TokenCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            TokenCommand::Create(args) => args.cluster.output.json,
            TokenCommand::List(cluster) => cluster.output.json,
            TokenCommand::Revoke(args) => args.cluster.output.json,
        }
    }
}

pub(crate) fn run(args: &TokenCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        TokenCommand::Create(args) => block_on(create(args))?,
        TokenCommand::List(cluster) => block_on(list(cluster))?,
        TokenCommand::Revoke(args) => block_on(revoke(args))?,
    }
}

async fn create(args: &CreateArgs) -> Result<Answer, Failure> {
    let text = token_of(rand::random());
    let hash = hash_of(&text);
    let name = args.name.clone().unwrap_or_else(|| {
        let digits: String = hash.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        format!("{}-{digits}", args.user)
    });
    let ttl_ms = args.ttl.0.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let new = NewToken { name: name.clone(), user: args.user.clone(), hash: hash.to_vec().into(), ttl_ms };
    let placement = args.cluster.placement()?;
    let edit = |table: &_| {
        user(table, &args.user)?;
        Ok(Some(Change::NewToken(new.clone())))
    };
    placement.edit_access(edit).await?;
    let remedy = format!("revoke the token {name}, which cannot be shown, and create another");
    let created = placement.read_back(|it| token(it, &name), &remedy).await?;
    // Until then they would refuse it. It is shown only now, so a failure must not take it away.
    let _ = placement.followed().await;
    let TokenText { expires, .. } = TokenText::of(&created);
    if args.cluster.output.json {
        let value = json!({ "name": name, "user": args.user, "expires": expires, "token": text });
        return Ok(Answer::json(&value));
    }
    let until = expires.map_or("it does not expire".to_owned(), |expires| format!("it is valid until {expires}"));
    let note = format!("created token {name} for user {}; {until}, and cannot be shown again", args.user);
    Ok(Answer::ok(format!("{text}\n")).with_note(note))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let table = args.placement()?.access_table().await?;
    let tokens: Vec<TokenText> = table.tokens.iter().map(TokenText::of).collect();
    if args.output.json {
        return Ok(Answer::json(&tokens.iter().map(|token| json!(token)).collect::<Value>()));
    }
    let mut shown = Table::new(&["TOKEN", "USER", "CREATED", "EXPIRES"]);
    for token in tokens {
        let expires = token.expires.unwrap_or_else(|| "never".to_owned());
        shown.row([token.name, token.user, token.created.unwrap_or_default(), expires]);
    }
    Ok(Answer::ok(shown.render()))
}

async fn revoke(args: &RevokeArgs) -> Result<Answer, Failure> {
    let edit = |_: &_| Ok(Some(Change::RevokeToken(args.name.clone())));
    let placement = args.cluster.placement()?;
    placement.edit_access(edit).await?;
    let text = format!("token {} revoked", args.name);
    placement.revoked(args.cluster.output.json, text, &json!({ "name": args.name, "revoked": true })).await
}
