//! The names of the four-letter commands, and the whitelist that enables them.

use crate::rights::Right;
use std::fmt;

/// Every command with the right that it needs. The position is the command's bit in a
/// [`Whitelist`]; the status commands have none and come last.
pub const COMMANDS: [(&[u8; 4], Right); 29] = [
    (b"conf", Right::Status),
    (b"cons", Right::Status),
    (b"crst", Right::Reset),
    (b"dirs", Right::Status),
    (b"dump", Right::Paths),
    (b"envi", Right::Status),
    (b"gtmk", Right::Status),
    (b"hash", Right::Status),
    (b"isro", Right::Probe),
    (b"mntr", Right::Metrics),
    (b"ruok", Right::Probe),
    (b"srst", Right::Reset),
    (b"srvr", Right::Status),
    (b"stat", Right::Status),
    (b"stmk", Right::Reset),
    (b"wchc", Right::Paths),
    (b"wchp", Right::Paths),
    (b"wchs", Right::Status),
    (b"whis", Right::Status),
    (b"wnod", Right::Paths),
    (b"wses", Right::Paths),
    (b"wtop", Right::Paths),
    (b"apiv", Right::Status),
    (b"ftfl", Right::Status),
    (b"lgif", Right::Status),
    (b"rqld", Right::Operator),
    (b"ydld", Right::Operator),
    (&STATUS, Right::Status),
    (&PEER_STATUS, Right::Status),
];

/// Returns the server's status as JSON, for `falconer status`. Always allowed.
pub const STATUS: [u8; 4] = *b"stts";

/// Returns the status of each connected peer as JSON, collected over the peer links. Always
/// allowed.
pub const PEER_STATUS: [u8; 4] = *b"stps";

/// Commands allowed regardless of the whitelist. ZooKeeper's own scripts depend on `srvr`.
const ALWAYS_ALLOWED: [[u8; 4]; 3] = [*b"srvr", STATUS, PEER_STATUS];

fn text(word: &[u8; 4]) -> &str {
    std::str::from_utf8(word).expect("commands are ASCII")
}

/// The enabled commands. As in ZooKeeper, the default is `srvr` only.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Whitelist {
    /// All commands.
    All,
    /// Bit n enables the n-th command in alphabetical order, with Keeper's commands after the
    /// others.
    Some(u32),
}

impl Default for Whitelist {
    fn default() -> Whitelist {
        Whitelist::parse("srvr").expect("srvr is a command")
    }
}

impl Whitelist {
    /// Parses `*` or a comma-separated list of commands. Returns `None` if a command is unknown.
    pub fn parse(list: &str) -> Option<Whitelist> {
        let mut bits = 0;
        for word in list
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty())
        {
            if word == "*" {
                return Some(Whitelist::All);
            }
            bits |= 1
                << Whitelist::All
                    .words()
                    .position(|known| text(known) == word)?;
        }
        Some(Whitelist::Some(bits))
    }

    /// Returns this whitelist with `word` added.
    pub fn with(self, word: [u8; 4]) -> Whitelist {
        let bit = COMMANDS
            .iter()
            .position(|(known, _)| **known == word)
            .expect("known command");
        if let Whitelist::Some(bits) = self {
            Whitelist::Some(bits | 1 << bit)
        } else {
            Whitelist::All
        }
    }

    /// Returns the whitelist that applies while clients must authenticate: `*` does not include the
    /// commands that print paths or move the leadership.
    pub fn with_enforced_authentication(self) -> Whitelist {
        let harmless = COMMANDS
            .iter()
            .enumerate()
            .filter(|(_, (_, right))| !matches!(right, Right::Paths | Right::Operator));
        if self == Whitelist::All {
            Whitelist::Some(harmless.map(|(n, _)| 1 << n).sum())
        } else {
            self
        }
    }

    /// Returns true if the command is enabled.
    pub fn allows(self, word: [u8; 4]) -> bool {
        ALWAYS_ALLOWED.contains(&word) || self.words().any(|known| *known == word)
    }

    fn words(self) -> impl Iterator<Item = &'static [u8; 4]> {
        let bits = match self {
            Whitelist::All => u32::MAX,
            Whitelist::Some(bits) => bits,
        };
        COMMANDS
            .iter()
            .enumerate()
            .filter(move |(n, (word, _))| {
                bits >> n & 1 == 1 && ![STATUS, PEER_STATUS].contains(*word)
            })
            .map(|(_, (word, _))| *word)
    }
}

impl fmt::Display for Whitelist {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Whitelist::All => f.write_str("*"),
            Whitelist::Some(_) => {
                f.write_str(&self.words().map(text).collect::<Vec<_>>().join(", "))
            }
        }
    }
}
