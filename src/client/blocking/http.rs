//! Blocking HTTP/1.1 requests, each on a connection of its own.
//!
//! A request goes to one socket address: there is no name lookup, proxy or redirect. Bodies are
//! streamed, and a truncated response is an error.

use http_body_util::{BodyExt, Empty};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::convert::Infallible;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Limit of a body that is read into memory, such as an error message or a status.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// Where requests go, and how long they may take.
pub struct HttpTarget<'a> {
    pub socket: SocketAddr,
    /// The value of the `Host` header.
    pub host: &'a str,
    /// The TLS configuration and the name that the certificate must have. `None` is plain HTTP.
    pub tls: Option<&'a (Arc<ClientConfig>, String)>,
    pub connect_timeout: Duration,
    /// For sending the whole request and receiving the head of the response.
    pub response_timeout: Duration,
    /// For each chunk of the response's body.
    pub stall_timeout: Duration,
}

impl HttpTarget<'_> {
    /// Sends a GET without credentials.
    pub fn get(&self, path: &str) -> io::Result<Response<ResponseBody>> {
        let request = Request::get(path).body(Empty::new());
        self.send(request.map_err(io::Error::other)?)
    }

    /// Sends `request`, and returns once the head of the response has arrived.
    pub fn send(
        &self,
        mut request: Request<impl Body<Data = Bytes, Error = Infallible> + Send + 'static>,
    ) -> io::Result<Response<ResponseBody>> {
        let host = self.host.parse().map_err(io::Error::other)?;
        request.headers_mut().insert(HOST, host);
        let stream = TcpStream::connect_timeout(&self.socket, self.connect_timeout)?;
        stream.set_nonblocking(true)?;
        let response = async {
            let stream = tokio::net::TcpStream::from_std(stream)?;
            let Some((config, name)) = self.tls else {
                return exchange(stream, request).await;
            };
            let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
            let connector = TlsConnector::from(config.clone());
            exchange(connector.connect(name, stream).await?, request).await
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let response = runtime
            .block_on(async { timeout(self.response_timeout, response).await })
            .map_err(|_| io::Error::other("request timed out"))??;
        Ok(response.map(|body| ResponseBody {
            body,
            chunk: Bytes::new(),
            stall_timeout: self.stall_timeout,
            runtime,
        }))
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<impl Body<Data = Bytes, Error = Infallible> + Send + 'static>,
) -> io::Result<Response<Incoming>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    // Connection errors surface when the body is read.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}

/// A streamed response body. Dropping it closes the connection.
pub struct ResponseBody {
    body: Incoming,
    chunk: Bytes,
    stall_timeout: Duration,
    /// Runs the connection, and only while the body is read.
    runtime: Runtime,
}

impl ResponseBody {
    /// Reads a short body as UTF-8.
    pub fn into_text(self) -> io::Result<String> {
        io::read_to_string(self.take(TEXT_BYTES_MAX))
    }
}

impl Read for ResponseBody {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = self
                .runtime
                .block_on(async { timeout(self.stall_timeout, self.body.frame()).await });
            match next.map_err(|_| io::Error::other("the download timed out"))? {
                None => return Ok(0),
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                Some(Err(_)) => {
                    return Err(io::Error::other(
                        "the server closed the connection during the download",
                    ));
                }
            }
        }
        let len = into.len().min(self.chunk.len());
        into[..len].copy_from_slice(&self.chunk.split_to(len));
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// Sends a GET to a server that answers with `response` and closes the connection.
    fn get(response: &'static str) -> Response<ResponseBody> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = HttpTarget {
            socket: listener.local_addr().unwrap(),
            host: "admin:8080",
            tls: None,
            connect_timeout: Duration::from_secs(60),
            response_timeout: Duration::from_secs(60),
            stall_timeout: Duration::from_secs(60),
        };
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            stream.write_all(response.as_bytes()).unwrap();
            head
        });
        let response = target.get("/a").unwrap();
        assert_eq!(
            server.join().unwrap(),
            ["GET /a HTTP/1.1", "host: admin:8080"]
        );
        response
    }

    #[test]
    fn a_truncated_body_is_an_error() {
        let text = |response| get(response).into_body().into_text();
        let whole = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n";
        assert_eq!(text(whole).unwrap(), "ab");
        for truncated in [
            whole.strip_suffix("0\r\n\r\n").unwrap(),
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab",
        ] {
            let error = text(truncated).unwrap_err().to_string();
            assert!(error.contains("closed the connection"), "{error}");
        }
    }

    #[test]
    fn a_redirect_is_not_followed() {
        let response = get("HTTP/1.1 302 Found\r\nLocation: /b\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(response.status(), 302);
    }
}
