//! The part of gRPC and of the protobuf encoding that put, range and watch requests need.

use crate::Outcome;
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use tokio::net::TcpStream;

const WINDOW_BYTES: u32 = 16 << 20;
/// A compression flag and a length precede each message.
const PREFIX_BYTES: usize = 5;

/// Encodes a message of length-delimited fields.
pub(crate) fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, bytes) in fields {
        out.push(number << 3 | 2);
        let mut len = bytes.len();
        while len >= 0x80 {
            out.push(len as u8 | 0x80);
            len >>= 7;
        }
        out.push(len as u8);
        out.extend_from_slice(bytes);
    }
    out
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|byte| *byte < 0x80)? + 1);
    *bytes = rest;
    Some(
        digits
            .iter()
            .rev()
            .fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)),
    )
}

/// Returns the length-delimited fields with this number. etcd's responses have only such fields and
/// varints.
pub(crate) fn fields(mut message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let (tag, value) = (varint(&mut message)?, varint(&mut message)?);
            if tag & 7 == 2 {
                let field = message.split_off(..value as usize)?;
                if tag >> 3 == number {
                    return Some(field);
                }
            }
        }
    })
}

/// One HTTP/2 connection. Its clones share it.
#[derive(Clone)]
pub(crate) struct Channel(SendRequest<Bytes>);

impl Channel {
    pub(crate) async fn connect(server: &str) -> Outcome<Channel> {
        let socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(socket).await?;
        tokio::spawn(connection);
        Ok(Channel(sender))
    }

    /// Starts a call with one request message. `is_last` closes the request stream.
    pub(crate) async fn open(
        &self,
        method: &str,
        message: &[u8],
        is_last: bool,
    ) -> Outcome<Responses> {
        let request = http::Request::post(format!("http://etcd/etcdserverpb.{method}"));
        let request = request
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut requests) =
            self.0.clone().ready().await?.send_request(request, false)?;
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(message.len() as u32);
        frame.put_slice(message);
        requests.send_data(frame.freeze(), is_last)?;
        let (head, body) = response.await?.into_parts();
        match head.headers.get("grpc-message") {
            Some(error) => Err(format!("{method}: {error:?}").into()),
            None => Ok(Responses {
                _requests: requests,
                body,
                received: BytesMut::new(),
            }),
        }
    }

    /// Performs a unary call.
    pub(crate) async fn call(&self, method: &str, message: &[u8]) -> Outcome<Bytes> {
        let mut responses = self.open(method, message, true).await?;
        let response = responses.next().await?;
        match responses.body.trailers().await? {
            Some(trailers)
                if trailers
                    .get("grpc-status")
                    .is_some_and(|status| status == "0") =>
            {
                Ok(response)
            }
            trailers => Err(format!("{method}: {trailers:?}").into()),
        }
    }
}

/// The response messages of one call.
pub(crate) struct Responses {
    _requests: SendStream<Bytes>,
    body: RecvStream,
    received: BytesMut,
}

impl Responses {
    pub(crate) async fn next(&mut self) -> Outcome<Bytes> {
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk::<PREFIX_BYTES>() {
                let end = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
                if self.received.len() >= end {
                    return Ok(self.received.split_to(end).freeze().slice(PREFIX_BYTES..));
                }
            }
            let data = self
                .body
                .data()
                .await
                .ok_or("etcd ended the call without a response")??;
            self.body.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}
