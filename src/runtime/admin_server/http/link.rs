//! An in-process client connection with the address and identities of an HTTP caller. Its requests
//! are ordered, checked, logged and audited like any client's.

use super::Outcome;
use super::guard::Call;
use crate::control::CoreMessage;
use falconer_admin::web::HttpResponse;
use falconer_client::{ClientEvent, ClientSession, SessionTicket};
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use falconer_wire::zxid::Zxid;
use std::io;
use std::os::unix::net::UnixStream as Pair;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// A client session over a socket pair to a shard of this server.
pub(super) struct InternalClient {
    stream: UnixStream,
    session: ClientSession,
    bytes: Vec<u8>,
}

/// The server's response to a request.
pub(super) struct InternalResponse {
    pub zxid: Zxid,
    /// The response record, or ZooKeeper's error code.
    pub record: Result<Vec<u8>, Code>,
}

/// Returns a blocking connection to a shard, before the handshake.
pub(super) fn connect(call: &Call) -> io::Result<Pair> {
    let server = &call.state.server;
    let (ours, theirs) = Pair::pair()?;
    let core = server.admission.place(server.shards - 1);
    server.cores[core].post(CoreMessage::Admit {
        socket: theirs.into(),
        peer: call.peer,
        ids: call.ids.clone(),
    });
    Ok(ours)
}

/// Returns the response for a change whose connection has failed.
pub(super) fn unavailable(error: io::Error) -> HttpResponse {
    HttpResponse::refusal(
        503,
        &format!("This server cannot apply the change: {error}"),
    )
}

impl InternalClient {
    /// Connects to a shard. The server clamps the session timeout `timeout_ms` to its limits.
    pub(super) fn open(
        call: &Call,
        ticket: SessionTicket,
        timeout_ms: u32,
    ) -> io::Result<InternalClient> {
        let ours = connect(call)?;
        ours.set_nonblocking(true)?;
        let stream = UnixStream::from_std(ours)?;
        Ok(InternalClient {
            stream,
            session: ClientSession::new(ticket, timeout_ms),
            bytes: vec![0; 64 << 10],
        })
    }

    /// Executes one request in a session, and closes the session.
    pub(super) async fn execute(
        call: &Call,
        ticket: SessionTicket,
        timeout_ms: u32,
        request: &Request<'_>,
    ) -> Outcome<InternalResponse> {
        let mut client = InternalClient::open(call, ticket, timeout_ms).map_err(unavailable)?;
        let response = client.call(request).await.map_err(unavailable)?;
        if !matches!(request, Request::CloseSession) {
            client.close().await;
        }
        Ok(response)
    }

    /// Closes the session. If that fails, the session expires.
    pub(super) async fn close(mut self) {
        let _ = self.call(&Request::CloseSession).await;
    }

    /// Sends a request and waits for the response.
    pub(super) async fn call(&mut self, request: &Request<'_>) -> io::Result<InternalResponse> {
        self.session.send(request);
        loop {
            while let Some(event) = self.session.next_event().map_err(io::Error::other)? {
                if let ClientEvent::Reply(reply) = event {
                    let record = if reply.is_ok() {
                        Ok(reply.body.to_vec())
                    } else {
                        Err(reply.err)
                    };
                    return Ok(InternalResponse {
                        zxid: reply.zxid.into(),
                        record,
                    });
                }
            }
            let output = std::mem::take(self.session.output());
            self.stream.write_all(&output).await?;
            let length = self.stream.read(&mut self.bytes).await?;
            if length == 0 {
                return Err(io::Error::other(
                    "the internal connection was closed; see the server log",
                ));
            }
            self.session.receive(&self.bytes[..length]);
        }
    }
}
