//! How many sessions a list has.

/// Maximum number of sessions listed per server. The console polls the list.
const BUSIEST_SESSIONS_MAX: usize = 2000;
/// The same for a caller that asks for all sessions. The list must fit in one peer message.
const ALL_SESSIONS_MAX: usize = 100_000;

/// Which sessions a caller asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SessionScope {
    #[default]
    Busiest,
    All,
}

impl SessionScope {
    /// Returns the argument of `wses` between servers. Release 0.8.0 does not respond to one.
    pub fn argument(self) -> &'static [u8] {
        match self {
            SessionScope::Busiest => b"",
            SessionScope::All => b"*",
        }
    }

    pub fn of_argument(argument: &[u8]) -> SessionScope {
        if argument == SessionScope::All.argument() {
            SessionScope::All
        } else {
            SessionScope::Busiest
        }
    }

    pub(crate) fn sessions_max(self) -> usize {
        match self {
            SessionScope::Busiest => BUSIEST_SESSIONS_MAX,
            SessionScope::All => ALL_SESSIONS_MAX,
        }
    }
}
