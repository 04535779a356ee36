//! How much one account and one remote address may ask of a gateway: requests and bytes a second. Each gateway counts
//! for itself, all protocols together.
//!
//! ```text
//!   request ─▶ Share of its account and address ─▶ take: one request, now ─▶ served │ Wait: come again then
//!   bytes that come and go ──────────────────────▶ use_up: the next request waits for them
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `budget.rs` | the deadline and the byte budget of one request |
//! | `http.rs` | applies them to HTTP and gRPC |
//! | `memory.rs` | the memory that all requests share |

pub(crate) mod budget;
pub(crate) mod http;
pub(crate) mod memory;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use nokv_transport::Rate;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Callers who are remembered at once, of either kind. Beyond that, those who have had nothing lately are forgotten.
const CALLERS_MAX: usize = 100_000;

/// What may be taken in a second; 0: any number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PerSecond {
    /// Requests; of the Redis protocol, commands.
    pub requests: u64,
    /// Bytes of requests and responses.
    pub bytes: u64,
}

/// Limits of a gateway. The default: there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitOptions {
    /// Of an account.
    pub account: PerSecond,
    /// Of a remote address; of IPv6, a network of 64 bits.
    pub address: PerSecond,
}

/// An account: by whom it is asked for, and its name if there is one. So nobody uses up what is another's.
pub(crate) type Asker = (Option<HeaderValue>, String);

/// Whose share it is.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Asker(Asker),
    /// Of the cluster, with whatever tokens.
    User(String),
}

/// What all who ask have used up.
#[derive(Debug)]
pub(crate) struct Limits {
    options: LimitOptions,
    began: Instant,
    accounts: Mutex<BTreeMap<Who, Arc<Used>>>,
    addresses: Mutex<BTreeMap<IpAddr, Arc<Used>>>,
}

#[derive(Debug, Default)]
struct Used {
    requests: Rate,
    bytes: Rate,
}

/// What one who asks has used up, and may.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    began: Instant,
    of: Vec<(Arc<Used>, PerSecond)>,
}

/// The time after which to come again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait(pub(crate) Duration);

impl Limits {
    pub(crate) fn new(options: LimitOptions) -> Self {
        Self { options, began: Instant::now(), accounts: Mutex::default(), addresses: Mutex::default() }
    }

    /// Whether it matters who asks.
    pub(crate) fn are_for_accounts(&self) -> bool {
        self.options.account != PerSecond::default()
    }

    /// What an account and an address share; `None` if there is no limit for them.
    pub(crate) fn share(&self, asker: Asker, address: Option<IpAddr>) -> Option<Share> {
        self.share_of((asker != Asker::default()).then_some(Who::Asker(asker)), address)
    }

    /// The same for a user, all of whose tokens have one share.
    pub(crate) fn share_of_user(&self, user: &str, address: Option<IpAddr>) -> Option<Share> {
        self.share_of(Some(Who::User(user.to_owned())), address)
    }

    fn share_of(&self, who: Option<Who>, address: Option<IpAddr>) -> Option<Share> {
        let LimitOptions { account, address: of_address } = self.options;
        let now_us = now_us(self.began);
        let mut of = Vec::new();
        // First the address: who has no more there uses up nothing of the account.
        if let Some(address) = address.filter(|_| of_address != PerSecond::default()) {
            of.push((find(&self.addresses, network(address), now_us), of_address));
        }
        if let Some(who) = who.filter(|_| self.are_for_accounts()) {
            of.push((find(&self.accounts, who, now_us), account));
        }
        (!of.is_empty()).then_some(Share { began: self.began, of })
    }
}

impl Share {
    /// Takes a request.
    pub(crate) fn take(&self) -> Result<(), Wait> {
        let now_us = now_us(self.began);
        for (used, may) in &self.of {
            // Bytes are known when they have passed; until they are made up for, nothing new is begun.
            used.bytes
                .take(now_us, 0, may.bytes)
                .and_then(|()| used.requests.take(now_us, 1, may.requests))
                .map_err(Wait)?;
        }
        Ok(())
    }

    /// Counts bytes that have come or gone.
    pub(crate) fn use_up(&self, bytes: usize) {
        let now_us = now_us(self.began);
        self.of.iter().for_each(|(used, may)| used.bytes.use_up(now_us, bytes as u64, may.bytes));
    }
}

impl Wait {
    /// In whole seconds, as HTTP has it.
    pub(crate) fn seconds(self) -> u64 {
        self.0.as_secs() + u64::from(self.0.subsec_nanos() > 0)
    }

    /// In milliseconds, at least one.
    pub(crate) fn ms(self) -> u128 {
        self.0.as_millis().max(1)
    }
}

fn now_us(began: Instant) -> u64 {
    u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// Whoever has one address of IPv6 has a whole network of them.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) >> 64 << 64).into()),
        address => address,
    }
}

fn find<K: Ord>(all: &Mutex<BTreeMap<K, Arc<Used>>>, who: K, now_us: u64) -> Arc<Used> {
    let mut all = all.lock();
    if all.len() >= CALLERS_MAX && !all.contains_key(&who) {
        all.retain(|_, used| used.requests.is_used(now_us) || used.bytes.is_used(now_us));
    }
    all.entry(who).or_default().clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asker(name: &str) -> Asker {
        (None, name.to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn an_account_and_an_address_have_a_share_each() {
        let address = PerSecond { requests: 10, bytes: 0 };
        let limits = Limits::new(LimitOptions { account: PerSecond { requests: 5, bytes: 1_000 }, address });
        let here = Some(IpAddr::from([127, 0, 0, 1]));
        let take = |name: &str| limits.share(asker(name), here).unwrap().take();
        let taken = |name: &str| (0..100).take_while(|_| take(name).is_ok()).count();
        assert_eq!((taken("shop"), taken("bank")), (6, 4), "together they have what one address may");
        tokio::time::advance(Duration::from_secs(2)).await;
        let share = limits.share(asker("shop"), None).unwrap();
        share.use_up(3_500);
        assert_eq!(share.take(), Err(Wait(Duration::from_millis(2_500))));
        assert_eq!((share.take().unwrap_err().seconds(), take("bank")), (3, Ok(())));
        tokio::time::advance(Duration::from_millis(2_500)).await;
        assert_eq!(share.take(), Ok(()));
    }

    #[tokio::test]
    async fn who_has_no_limit_is_not_counted() {
        let here = Some(IpAddr::from([127, 0, 0, 1]));
        assert!(Limits::new(LimitOptions::default()).share(asker("shop"), here).is_none());
        let account = PerSecond { requests: 5, bytes: 0 };
        let limits = Limits::new(LimitOptions { account, ..LimitOptions::default() });
        assert!(limits.share(asker(""), here).is_none(), "those who name nobody are not one account");
        assert!(limits.share(asker("shop"), None).is_some());
    }

    #[test]
    fn a_network_of_ipv6_is_one_address() {
        let of = |text: &str| network(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::2:0:0:1"));
        assert_ne!(of("2001:db8:0:1::1"), of("2001:db8::1"));
        assert_eq!(of("::ffff:10.0.0.7"), of("10.0.0.7"));
        assert_ne!(of("10.0.0.7"), of("10.0.0.8"));
    }
}
