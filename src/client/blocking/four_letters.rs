//! Sends a four-letter command, whose response ends when the server closes the connection.

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

/// Limit of a response; no valid one is this large.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Sends `request` on a new connection. With `tls`, the server's certificate must be valid for
/// `host`. The response is empty if the server does not know the command.
pub fn query(
    mut socket: TcpStream,
    tls: Option<&Arc<ClientConfig>>,
    host: &str,
    request: &[u8],
    timeout: Duration,
) -> io::Result<String> {
    socket.set_write_timeout(Some(timeout))?;
    socket.set_read_timeout(Some(timeout))?;
    let Some(config) = tls else {
        return exchange(&mut socket, request);
    };
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    exchange(
        &mut StreamOwned::new(
            ClientConnection::new(config.clone(), name).map_err(io::Error::other)?,
            socket,
        ),
        request,
    )
}

fn exchange(stream: &mut (impl Read + Write), request: &[u8]) -> io::Result<String> {
    stream.write_all(request)?;
    let mut response = Vec::new();
    match stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response) {
        Err(error)
            if !matches!(
                error.kind(),
                ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
            ) =>
        {
            Err(error)
        }
        _ => Ok(String::from_utf8_lossy(&response).into_owned()),
    }
}
