//! `AUTH`, and the same in `HELLO`: from then on the connection sees the databases of an account, and asks the cluster
//! in the name of a token. Where the cluster knows no users, or asks nobody for permission, an account is a name.

use std::convert::Infallible;
use std::sync::Arc;

use axum::http::HeaderValue;
use bytes::Bytes;
use nokv_client::{Client, Error, HistoryPin, Refusal, Token};
use nokv_spaces::{AccountId, Directory, Kind};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Connection;
use super::multi::Watched;
use super::serve::Shared;
use super::session::Session;
use crate::Denial;
use crate::entrance::Identity;
use crate::kv::error::KvError;
use crate::kv::{accounts, users};
use crate::limits::{Asker, Share};
use crate::redis::commands::table::{Action, Command};
use crate::redis::protocol::reply::Reply;
use crate::waits::WAITS;

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";
const UNKNOWN: &str = "NOAUTH Authentication required.";
const NO_TLS: &str = "NOAUTH authentication is required, and is accepted only over TLS: connect with rediss://";
/// The user of those who name none.
pub(crate) const NOBODY: &str = "default";

/// Whose databases a connection sees, and by which right.
pub(crate) struct Login {
    pub(crate) account: String,
    id: AccountId,
    /// Who the token stands for, if there is one.
    user: Option<String>,
    /// When the account last had this id, in the history of its [`Shared`].
    seen: Mutex<Option<Instant>>,
}

impl Login {
    /// The same, to be checked before its next command.
    pub(super) fn unchecked(&self) -> Self {
        Self { account: self.account.clone(), id: self.id, user: self.user.clone(), seen: Mutex::default() }
    }
}

/// What the cluster says about a password.
enum Password {
    /// It is the token of this user.
    TokenOf(Client, HeaderValue, String),
    /// It is none, and nobody has to have one.
    Any,
}

impl Connection {
    pub(crate) async fn auth(&mut self, args: &[Bytes]) -> Reply {
        let (user, password) = match args {
            [_, password] => (None, password),
            [_, user, password] => (Some(user), password),
            _ => return Reply::error("ERR syntax error"),
        };
        self.log_in(user, password).await.map_or_else(|refused| refused, |()| Reply::OK)
    }

    pub(crate) async fn log_in(&mut self, user: Option<&Bytes>, password: &Bytes) -> Result<(), Reply> {
        let logged_in = self.check_password(user, password).await;
        // redis-cli ignores a failed `AUTH`, and would go on in the shared database 0 once the cluster is back.
        self.ends |= logged_in.as_ref().is_err_and(Reply::ends_pipeline);
        logged_in
    }

    async fn check_password(&mut self, user: Option<&Bytes>, password: &Bytes) -> Result<(), Reply> {
        if self.session.queue.is_some() {
            return Err(Reply::error("ERR Command not allowed inside a transaction"));
        }
        let name = user.map(|user| std::str::from_utf8(user).map_err(|_| wrong()));
        let account = name.transpose()?.filter(|name| *name != NOBODY);
        let shared = match self.home.password(password).await.map_err(|reply| self.denied("auth", reply))? {
            Password::Any if user.is_none() => return Err(Reply::error(NO_PASSWORD)),
            Password::Any => match account {
                Some(account) => self.home.of_name(account).await?,
                None => self.home.clone(),
            },
            Password::TokenOf(client, token, user) => {
                let found = self.home.of_token(client, (token, &user), account).await.map_err(refused)?;
                found.ok_or_else(|| self.denied("auth", wrong()))?
            }
        };
        self.become_user(shared);
        Ok(())
    }

    /// Reports `reply` for the audit log if it denies `command`, and returns it.
    pub(crate) fn denied(&self, command: &str, reply: Reply) -> Reply {
        if let Reply::Error(reason) = &reply
            && let Some(code @ ("WRONGPASS" | "NOAUTH")) = reason.split(' ').next()
        {
            let user = self.peer.as_ref().and_then(|peer| peer.common_name()).unwrap_or_default();
            let call = format!("Redis {command}");
            let denial = Denial { user, address: Some(self.session.shown.peer), call: &call, reason };
            self.home.gateway.note_denial(denial, code == "WRONGPASS");
        }
        reply
    }

    fn become_user(&mut self, shared: Arc<Shared>) {
        if !Arc::ptr_eq(&self.shared, &shared.current()) {
            // They belong to the databases of the previous user.
            self.session.watched.iter_mut().for_each(Watched::invalidate);
        }
        self.shared = shared.current();
        let shown = self.shared.login.as_ref().map_or(NOBODY, |login| &login.account);
        self.session.shown.state.lock().user = shown.to_owned();
        self.share = self.shared.share(&self.session);
    }

    /// Lets a command in, if it is known who sends it, or need not be. Whoever has shown a certificate is its user
    /// until they say otherwise.
    pub(crate) async fn admit(&mut self, command: &Command) -> Result<(), Reply> {
        let is_known = self.is_known();
        if is_known && !self.home.gateway.is_strict() {
            return Ok(());
        }
        let is_for_everybody = matches!(command.action, Action::BarrierCommand(alone) if alone.is_for_everybody());
        match self.home.gateway.identity_of(self.peer.as_ref()) {
            Identity::Plain => {
                self.ends = true;
                Err(self.denied(command.name, Reply::error(NO_TLS)))
            }
            Identity::User(name, token) if !is_known && !is_for_everybody => {
                let client = self.home.client_of(&token)?;
                // No password was wrong: the cluster says what is.
                let logged_in = Box::pin(self.home.of_token(client, (token.shown(), &name), None)).await;
                // The command may be a `SELECT`. A library that ignores its failure would go on in database 0.
                self.ends |= logged_in.is_err();
                self.become_user(logged_in.map_err(shown)?.ok_or_else(wrong)?);
                Ok(())
            }
            Identity::Unknown if !is_known && !is_for_everybody => {
                Err(self.denied(command.name, Reply::error(UNKNOWN)))
            }
            Identity::Gateway | Identity::User(..) | Identity::Unknown => Ok(()),
        }
    }

    /// Whether it has said who it is. A name alone does not, once everybody has to be known.
    fn is_known(&self) -> bool {
        self.shared.login.as_ref().is_some_and(|login| login.user.is_some() || !self.home.gateway.is_strict())
    }

    /// Whether it has yet to say who it is.
    pub(crate) fn is_unknown(&self) -> bool {
        !self.is_known() && matches!(self.home.gateway.identity_of(self.peer.as_ref()), Identity::Unknown)
    }

    /// Whether its commands are refused until it authenticates, or connects with TLS.
    pub(crate) fn must_authenticate(&self) -> bool {
        let gateway = &self.home.gateway;
        gateway.is_strict()
            && !self.is_known()
            && matches!(gateway.identity_of(self.peer.as_ref()), Identity::Unknown | Identity::Plain)
    }

    /// As it was before anybody was named.
    pub(crate) fn log_out(&mut self) {
        self.become_user(self.home.clone());
    }
}

fn wrong() -> Reply {
    Reply::error(WRONG_PASSWORD)
}

/// What is not permitted is so because of the password.
fn refused(error: impl Into<KvError>) -> Reply {
    match error.into() {
        KvError::Client(error) if is_forbidden(&error) => wrong(),
        other => shown(other),
    }
}

fn shown(error: KvError) -> Reply {
    match error {
        KvError::Client(error) => Reply::failed(&error),
        other => Reply::error(format!("ERR {other}")),
    }
}

fn is_forbidden(error: &Error) -> bool {
    matches!(error.refusal(), Some(Refusal::NotPermitted { .. }))
}

impl Shared {
    /// What a connection may ask for.
    pub(crate) fn share(&self, session: &Session) -> Option<Share> {
        let (limits, address) = (self.gateway.limits(), Some(session.shown.peer.ip()));
        match &self.login {
            Some(Login { user: Some(user), .. }) => limits.share_of_user(user, address),
            Some(login) => limits.share((None, login.account.clone()), address),
            None => limits.share(Asker::default(), address),
        }
    }

    /// The reply to a command that the cluster did not serve. Who has not said who they are hears that they have to:
    /// the gateway's own user is none of their business.
    pub(crate) fn failed(&self, error: &Error) -> Reply {
        let has_token = self.login.as_ref().is_some_and(|login| login.user.is_some());
        if !has_token && is_forbidden(error) { Reply::error(UNKNOWN) } else { Reply::failed(error) }
    }

    async fn password(&self, password: &Bytes) -> Result<Password, Reply> {
        let own = self.gateway.client();
        // Where everybody has to be known, a name is not enough.
        let any = || if self.gateway.is_strict() { Err(wrong()) } else { Ok(Password::Any) };
        if !own.knows_users() {
            return any();
        }
        let token = std::str::from_utf8(password).ok().and_then(|text| text.parse::<Token>().ok());
        if let Some(token) = token {
            let client = self.client_of(&token)?;
            let who = client.who_am_i().await;
            if who.as_ref().map_or_else(is_forbidden, |who| who.user.is_empty()) {
                // Whoever guesses would have one client after the other be kept.
                self.clients.forget(&token.shown());
            }
            let who = who.map_err(refused)?;
            return match (who.user.is_empty(), who.enabled) {
                (false, _) => Ok(Password::TokenOf(client, token.shown(), who.user)),
                (true, false) => any(),
                (true, true) => Err(wrong()),
            };
        }
        if own.who_am_i().await.map_err(refused)?.enabled { Err(wrong()) } else { any() }
    }

    /// A client that asks the cluster for whom a token stands for.
    fn client_of(&self, token: &Token) -> Result<Client, Reply> {
        self.clients.find(token.shown(), || self.gateway.client().with_token(token.clone())).map_err(refused)
    }

    /// Databases of a name, by the gateway's own right.
    async fn of_name(self: &Arc<Self>, account: &str) -> Result<Arc<Self>, Reply> {
        if accounts::check_name(account).is_err() {
            return Err(wrong());
        }
        let client = self.gateway.client().pinned(&HistoryPin::default());
        let found = accounts::create(&client, account).await.map_err(refused)?;
        Ok(self.with(client, None, account, found.id))
    }

    /// Databases of an account, by the right of a token and the user that it stands for, whose own account it is if
    /// none is named. A user who has none sees those that are nobody's, as far as their role allows. `None`: there is
    /// no account of that name.
    async fn of_token(
        self: &Arc<Self>,
        client: Client,
        (token, user): (HeaderValue, &str),
        named: Option<&str>,
    ) -> Result<Option<Arc<Self>>, KvError> {
        let account = named.unwrap_or(user);
        let id = match accounts::check_name(account) {
            Ok(()) if named.is_none() => find_own(&client, user).await,
            Ok(()) => find(&client, account).await,
            Err(_) => Ok(None),
        };
        let id = match id {
            // Whoever has an account may look it up.
            Err(error) if named.is_none() && error.is_forbidden() && !error.is_unidentified() => None,
            id => id?,
        };
        let is_known = named.is_none() || id.is_some();
        Ok(is_known.then(|| self.with(client, Some((token, user)), account, id.unwrap_or(AccountId::NONE))))
    }

    fn with(
        self: &Arc<Self>,
        client: Client,
        who: Option<(HeaderValue, &str)>,
        account: &str,
        id: AccountId,
    ) -> Arc<Self> {
        let (token, user) = who.unzip();
        let make = || {
            let user = user.map(str::to_owned);
            let login = Login { account: account.to_owned(), id, user, seen: Mutex::default() };
            Ok::<_, Infallible>(Arc::new(Self::of_login(self, self.gateway.of_client(client), login, id)))
        };
        let Ok(logged_in) = self.logins.find((token, account.to_owned(), id), make);
        logged_in
    }

    /// True if the same login would now select another account: the account was created again, or was forbidden to the
    /// user at the time of the login.
    pub(super) async fn has_gained_account(&self) -> bool {
        let Some(login) = &self.login else { return false };
        if login.seen.lock().is_some_and(|seen| seen.elapsed() < WAITS.trusted) {
            return false;
        }
        if login.id != AccountId::NONE {
            return matches!(find(self.gateway.client(), &login.account).await, Ok(Some(id)) if id != login.id);
        }
        if login.user.as_ref() != Some(&login.account) {
            return false;
        }
        let has_gained = matches!(find_own(self.gateway.client(), &login.account).await, Ok(Some(_)));
        *login.seen.lock() = (!has_gained).then(Instant::now);
        has_gained
    }

    /// Refuses what is asked in the name of an account that is gone.
    pub(crate) async fn check_login(&self) -> Result<(), Reply> {
        let Some(login) = self.login.as_ref().filter(|login| login.id != AccountId::NONE) else { return Ok(()) };
        if login.seen.lock().is_some_and(|seen| seen.elapsed() < WAITS.trusted) {
            return Ok(());
        }
        let asked = Instant::now();
        match Box::pin(find(self.gateway.client(), &login.account)).await {
            Ok(found) if found == Some(login.id) => {
                *login.seen.lock() = Some(asked);
                Ok(())
            }
            Err(KvError::Client(error)) if !is_forbidden(&error) => Err(self.failed(&error)),
            _ if login.user.is_some() => {
                Err(Reply::error("NOAUTH the token is no longer valid or its account was deleted: authenticate again"))
            }
            _ => Err(Reply::error("NOAUTH the account was deleted: authenticate again")),
        }
    }
}

async fn find(client: &Client, account: &str) -> Result<Option<AccountId>, KvError> {
    accounts::find(&client.begin().await?, account).await
}

/// The account of a user's name, unless it only holds buckets: creating a bucket must not change a user's databases.
async fn find_own(client: &Client, user: &str) -> Result<Option<AccountId>, KvError> {
    let transaction = client.begin().await?;
    let Some(id) = accounts::find(&transaction, user).await? else { return Ok(None) };
    if accounts::has_names(&transaction, Directory::of(id, Kind::Database)).await? {
        return Ok(Some(id));
    }
    // A node of release 0.4 names no roles.
    let roles = client.who_am_i().await?.roles;
    Ok((roles.is_empty() || roles.contains(&users::role_name(user))).then_some(id))
}
