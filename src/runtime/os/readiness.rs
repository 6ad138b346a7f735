//! Notifies the service manager (systemd with `Type=notify`) of readiness and shutdown, as
//! described in sd_notify(3). Does nothing unless NOTIFY_SOCKET is set.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

pub(crate) fn has_listener() -> bool {
    std::env::var_os(SOCKET_VARIABLE).is_some()
}

/// Sends an sd_notify(3) state, such as `READY=1`.
pub(crate) fn notify(state: &str) {
    let Some(socket) = std::env::var_os(SOCKET_VARIABLE) else {
        return;
    };
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&socket),
    };
    let sent = address
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(state, %error, "cannot notify the service manager");
    }
}
