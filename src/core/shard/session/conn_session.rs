//! The session of one connection. Only the modules of `session` change it.

#[derive(Default)]
pub struct ConnSession {
    pub(super) id: i64,
    pub(super) timeout_ms: i32,
    /// Whether the request had the readOnly byte. If so, the response has it too.
    pub(super) read_only_field: bool,
    /// The client accepts a read-only session, and the server offers them.
    pub(super) accepts_read_only: bool,
    /// Set for a read-only connection (see `connect`): the time of its last request.
    pub(super) reader_heard_ms: Option<u64>,
    /// The client has been active since the sequencer was last told.
    pub(super) is_touched: bool,
    /// The connection has submitted a write that makes a local session global.
    pub(super) has_asked_for_upgrade: bool,
}

impl ConnSession {
    #[cfg(test)]
    pub(crate) fn with_id(id: i64) -> ConnSession {
        ConnSession {
            id,
            ..ConnSession::default()
        }
    }

    /// Returns the session's id, or 0 before the handshake.
    pub fn id(&self) -> i64 {
        self.id
    }

    pub fn timeout_ms(&self) -> i32 {
        self.timeout_ms
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.reader_heard_ms.is_some()
    }

    pub(crate) fn on_ephemeral_create(&mut self) {
        self.has_asked_for_upgrade = true;
    }

    /// Returns whether the client has been active since the sequencer was last told, and forgets it.
    pub(crate) fn take_touch(&mut self) -> bool {
        std::mem::take(&mut self.is_touched)
    }
}
