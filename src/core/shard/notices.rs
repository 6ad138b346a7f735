//! Rate-limited logging of clients that hit a limit: at most one line per limit and second, with the number of suppressed lines. `figures`
//! counts every occurrence.

use super::Shard;
use std::net::SocketAddr;

/// Minimum interval between two lines for the same limit.
const EVERY_MS: u64 = 1000;

/// The limit that a client hit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClientLimit {
    Connections,
    Handshake,
    Frame,
    Unparsed,
    Queued,
    Events,
    Pause,
    Rate,
    Sessions,
    Watches,
    LoginFailures,
    Identities,
    Tls,
}

const LIMITS: usize = ClientLimit::Tls as usize + 1;

/// Per limit: the earliest time of the next line, and the number of lines suppressed.
#[derive(Default)]
pub(super) struct LimitLogThrottle([(u64, u64); LIMITS]);

impl LimitLogThrottle {
    /// If a line is due, returns the number of lines suppressed since the last one.
    fn due(&mut self, limit: ClientLimit, now_ms: u64) -> Option<u64> {
        let (next_ms, silent) = &mut self.0[limit as usize];
        if now_ms < *next_ms {
            *silent += 1;
            return None;
        }
        *next_ms = now_ms + EVERY_MS;
        Some(std::mem::take(silent))
    }
}

/// Recognizes another protocol from the four bytes that should be a handshake's length.
pub(super) fn other_protocol(first: [u8; 4]) -> Option<&'static str> {
    match &first {
        [0x16, 3, ..] => Some("received a TLS hello on a plaintext port"),
        b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI" | b"CONN" => Some("received an HTTP request; HTTP is served on admin.port"),
        b"SSH-" => Some("received an SSH greeting"),
        _ => None,
    }
}

impl Shard {
    /// Logs that the client at `peer` hit a limit, unless that limit was logged within the last second.
    pub(super) fn log_limit(&mut self, limit: ClientLimit, peer: SocketAddr, what: impl FnOnce() -> String) {
        let Some(silent) = self.notices.due(limit, self.now_ms) else { return };
        let suppressed = (silent > 0).then_some(silent);
        match limit {
            // Ordinary backpressure: the client waits, and nothing is lost.
            ClientLimit::Pause | ClientLimit::Rate => tracing::info!(address = %peer, suppressed, "{}", what()),
            _ => tracing::warn!(address = %peer, suppressed, "{}", what()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_known_by_their_first_bytes() {
        assert!(other_protocol([0x16, 3, 1, 2]).unwrap().contains("TLS") && other_protocol(*b"GET ").unwrap().contains("HTTP"));
        assert_eq!(other_protocol([0, 0, 0, 45]), None);
    }

    #[test]
    fn one_line_per_limit_and_second() {
        let mut notices = LimitLogThrottle::default();
        assert_eq!(notices.due(ClientLimit::Frame, 0), Some(0));
        assert_eq!(notices.due(ClientLimit::Frame, 999), None);
        assert_eq!(notices.due(ClientLimit::Identities, 999), Some(0));
        assert_eq!(notices.due(ClientLimit::Frame, 999), None);
        assert_eq!((notices.due(ClientLimit::Frame, 1000), notices.due(ClientLimit::Frame, 2500)), (Some(2), Some(0)));
    }
}
