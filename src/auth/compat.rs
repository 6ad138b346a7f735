//! Methods under the names that they had in release 0.1.0.

use crate::tls::{
    Certificate, PeerTlsConfig, PeerTlsSession, TlsAcceptor, TlsSession, TlsSessionError,
};
use std::io::{self, Read, Write};

impl Certificate<'_> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `server_use_problem`")]
    pub fn unfit_for_server(&self, unix_s: i64) -> Option<&'static str> {
        self.server_use_problem(unix_s)
    }
}

impl TlsAcceptor {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `validity_problem`")]
    pub fn unfit(&self, unix_s: i64) -> Option<&'static str> {
        self.validity_problem(unix_s)
    }
}

impl PeerTlsConfig {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `validity_problem`")]
    pub fn unfit(&self, unix_s: i64) -> Option<&'static str> {
        self.validity_problem(unix_s)
    }
}

impl TlsSession {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `reverify`")]
    pub fn judge_again(&self, acceptor: &TlsAcceptor) -> Result<(), TlsSessionError> {
        self.reverify(acceptor)
    }
}

impl PeerTlsSession {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `complete_handshake`")]
    pub fn shake_hands(&mut self, socket: &mut (impl Read + Write)) -> io::Result<()> {
        self.complete_handshake(socket)
    }
}
