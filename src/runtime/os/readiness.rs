//! Tells the parent process that the server is ready: a service manager (systemd with
//! `Type=notify`) as described in sd_notify(3), and a container's start script through standard
//! output. Does nothing unless they ask for it in the environment.

use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Once;

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
const TEXT_VARIABLE: &str = "FALCONER_READY_TEXT";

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

/// Prints the lines that readiness checks for other images wait for. Only the first call prints.
pub(crate) fn print_ready_text() {
    static PRINTED: Once = Once::new();
    PRINTED.call_once(|| {
        if let Ok(text) = std::env::var(TEXT_VARIABLE) {
            // No process waits for the text if standard output is closed.
            let _ = writeln!(io::stdout(), "{text}");
        }
    });
}
