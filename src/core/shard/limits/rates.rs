//! Rate limits for an address or network, an identity, or a subtree. All clients that match a rule
//! share its rate, across threads. A client over the limit is delayed, never rejected.
//!
//! The only shared state of a rate is the time until which it is used up, which every request
//! advances. Pings, authentication and closeSession are never delayed.

use crate::acl;
use crate::acl::identities::Identities;
use crate::handoff::message::is_sequenced;
use falconer_tree::path::is_within;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::keeper::decode_reads;
use falconer_wire::request::{Request, opcode};
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Burst allowance, in ns of a rate.
const BURST_NS: u64 = 100_000_000;

/// The requests that a rule applies to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RateScope {
    /// An address, or a network as in `10.0.0.0/8`.
    Address(String),
    /// A scheme and an id, as in an ACL.
    Identity(String, String),
    /// Requests that name this node or one below it.
    Path(String),
}

impl fmt::Display for RateScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RateScope::Address(network) => write!(f, "address {network}"),
            RateScope::Identity(scheme, id) => {
                write!(
                    f,
                    "identity {scheme}:{}",
                    if scheme == "digest" {
                        acl::redacted(id)
                    } else {
                        id.clone()
                    }
                )
            }
            RateScope::Path(path) => write!(f, "path {path}"),
        }
    }
}

/// One rule as configured. A rate of 0 is unlimited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RateLimit {
    pub whose: RateScope,
    pub requests_per_s: u64,
    pub writes_per_s: u64,
    /// Request bytes.
    pub bytes_per_s: u64,
}

struct RateLimitState {
    rate: RateLimit,
    /// The times until which the request, write and byte rates are used up.
    used_up_ns: [AtomicU64; 3],
    waits: AtomicU64,
}

/// All rules of a server.
#[derive(Default)]
pub struct RateLimiter(Vec<RateLimitState>);

impl RateLimiter {
    pub fn new(rates: Vec<RateLimit>) -> RateLimiter {
        RateLimiter(
            rates
                .into_iter()
                .map(|rate| RateLimitState {
                    rate,
                    used_up_ns: Default::default(),
                    waits: AtomicU64::new(0),
                })
                .collect(),
        )
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Charges a request to every matching rule, or returns the time in ms until which it must wait
    /// and the rule responsible.
    pub fn take(
        &self,
        ids: &Identities,
        frame: &[u8],
        now_ms: u64,
    ) -> Result<(), (u64, &RateLimit)> {
        let Some(op) = frame
            .get(4..8)
            .map(|op| i32::from_be_bytes(op.try_into().expect("four bytes")))
        else {
            return Ok(());
        };
        if matches!(
            op,
            opcode::PING | opcode::CLOSE_SESSION | opcode::AUTH | opcode::SASL
        ) {
            return Ok(());
        }
        let now_ns = now_ms * 1_000_000;
        let amounts = [
            1,
            u64::from(is_sequenced(op) && op != opcode::SYNC),
            frame.len() as u64,
        ];
        let applies = |rule: &&RateLimitState| rule.applies_to(ids, op, &frame[8..]);
        for rule in self.0.iter().filter(applies) {
            let used_up_ns = rule
                .costs(&amounts)
                .map(|(used_up, _)| used_up.load(Relaxed))
                .max()
                .unwrap_or(0);
            if used_up_ns > now_ns + BURST_NS {
                rule.waits.fetch_add(1, Relaxed);
                return Err(((used_up_ns - BURST_NS).div_ceil(1_000_000), &rule.rate));
            }
        }
        for (used_up, cost_ns) in self
            .0
            .iter()
            .filter(applies)
            .flat_map(|rule| rule.costs(&amounts))
        {
            // Two threads may both take the last allowance; the next request then waits for both.
            let from_ns = now_ns.saturating_sub(used_up.load(Relaxed));
            used_up.fetch_add(from_ns + cost_ns, Relaxed);
        }
        Ok(())
    }

    /// Returns how often each rule has delayed a request.
    pub fn waits(&self) -> impl Iterator<Item = (&RateLimit, u64)> {
        self.0
            .iter()
            .map(|rule| (&rule.rate, rule.waits.load(Relaxed)))
    }
}

impl RateLimitState {
    /// Returns the request's cost in ns for each limited rate.
    fn costs<'r>(&'r self, amounts: &'r [u64; 3]) -> impl Iterator<Item = (&'r AtomicU64, u64)> {
        let rates = [
            self.rate.requests_per_s,
            self.rate.writes_per_s,
            self.rate.bytes_per_s,
        ];
        let used = (0..3).filter(move |at| rates[*at] > 0 && amounts[*at] > 0);
        used.map(move |at| {
            (
                &self.used_up_ns[at],
                amounts[at].saturating_mul(1_000_000_000) / rates[at],
            )
        })
    }

    fn applies_to(&self, ids: &Identities, op: i32, body: &[u8]) -> bool {
        match &self.rate.whose {
            RateScope::Address(network) => ids
                .address()
                .is_some_and(|address: IpAddr| acl::ip_matches(address, network)),
            RateScope::Identity(scheme, id) => ids.contain(scheme, id),
            RateScope::Path(root) => names_subtree(op, body, root),
        }
    }
}

/// Returns whether a request names `root` or a node below it.
fn names_subtree(op: i32, body: &[u8], root: &str) -> bool {
    match op {
        opcode::MULTI_READ => decode_reads(body)
            .flatten()
            .any(|op| op.path().is_some_and(|path| is_within(path, root))),
        opcode::MULTI => match Request::decode(op, body) {
            Ok(Request::Multi(ops)) => ops
                .iter()
                .any(|op| op.path().is_some_and(|path| is_within(path, root))),
            _ => false,
        },
        _ => JuteReader::new(body)
            .utf8()
            .is_ok_and(|path| is_within(path, root)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::record::AuthId;

    fn frame(request: &Request<'_>) -> Vec<u8> {
        let mut frame = Vec::new();
        request.encode_frame(1, &mut frame);
        frame.split_off(4)
    }

    fn client_ids() -> Identities {
        let id = |scheme: &str, id: &str| AuthId {
            scheme: scheme.into(),
            id: id.into(),
        };
        Identities::new(vec![id("ip", "10.1.2.3"), id("digest", "bob:x")])
    }

    /// Returns how many such requests are admitted in one burst.
    fn taken(rates: &RateLimiter, request: &Request<'_>, now_ms: u64) -> usize {
        (0..1000)
            .take_while(|_| rates.take(&client_ids(), &frame(request), now_ms).is_ok())
            .count()
    }

    #[test]
    fn a_rate_limit_holds_over_time_for_matching_clients() {
        let read = Request::GetData {
            path: "/app/x".into(),
            watch: false,
        };
        let write = Request::Delete {
            path: "/app/x".into(),
            version: -1,
        };
        let rate = |whose| RateLimit {
            whose,
            requests_per_s: 0,
            writes_per_s: 100,
            bytes_per_s: 0,
        };
        for (whose, applies) in [
            (RateScope::Address("10.0.0.0/8".into()), true),
            (RateScope::Address("11.0.0.0/8".into()), false),
            (RateScope::Identity("digest".into(), "bob:x".into()), true),
            (RateScope::Identity("digest".into(), "eve:x".into()), false),
            (RateScope::Path("/app".into()), true),
            (RateScope::Path("/ap".into()), false),
        ] {
            let rates = RateLimiter::new(vec![rate(whose)]);
            assert_eq!(taken(&rates, &read, 0), 1000);
            assert_eq!(taken(&rates, &write, 0), if applies { 11 } else { 1000 });
            assert_eq!(
                taken(&rates, &write, 1000),
                if applies { 11 } else { 1000 },
                "unused allowance does not accumulate"
            );
            assert_eq!(rates.waits().next().unwrap().1, if applies { 2 } else { 0 });
        }
    }

    #[test]
    fn a_throttled_request_gets_a_retry_time() {
        let rates = RateLimiter::new(vec![RateLimit {
            whose: RateScope::Path("/".into()),
            requests_per_s: 10,
            writes_per_s: 0,
            bytes_per_s: 0,
        }]);
        let request = frame(&Request::Sync { path: "/a".into() });
        assert!(
            rates.take(&client_ids(), &request, 0).is_ok()
                && rates.take(&client_ids(), &request, 0).is_ok()
        );
        let until_ms = rates.take(&client_ids(), &request, 0).unwrap_err().0;
        assert_eq!(until_ms, 100);
        assert!(
            rates.take(&client_ids(), &request, until_ms - 1).is_err()
                && rates.take(&client_ids(), &request, until_ms).is_ok()
        );
        assert!(
            rates.take(&client_ids(), &frame(&Request::Ping), 0).is_ok(),
            "pings are never delayed"
        );
    }
}
