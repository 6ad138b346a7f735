//! A blocking client for setup and cleanup: creates directories, lists and deletes nodes. Bulk
//! operations are pipelined, and every socket operation has a timeout.

use crate::acl::default_acl;
use crate::clock::now_ns;
use crate::security::Security;
use crate::server::Server;
use falconer_client::{ClientStream, Incoming, ProtocolError, SessionError, SessionMachine};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::jute::{JuteReader, Malformed};
use falconer_wire::request::{CreateRequest, MultiOps, Request};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::TcpStream;
use std::time::Duration;

/// Maximum in-flight requests.
const DEPTH: usize = 200;
/// Deletes per multi request.
const DELETES_PER_MULTI: usize = 200;
/// Directories whose children are held in memory at once, on each level of a tree that is being
/// deleted.
const DIRECTORIES_AT_ONCE: usize = 100;
const SESSION_TIMEOUT_MS: u32 = 30_000;

/// A setup or cleanup failure.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    #[error("cannot connect to {server}: {error}")]
    Connect { server: Server, error: io::Error },
    #[error("{server} refused the session. {}", refusal_hint(*.uses_tls))]
    Refused { server: Server, uses_tls: bool },
    #[error("connection to the server failed: {0}")]
    Socket(#[from] io::Error),
    #[error("session: {0}")]
    Session(#[from] SessionError),
    #[error("malformed response")]
    Malformed(#[from] Malformed),
    #[error("cannot {action} {path}: error {code} ({}){}", code.name(), code_hint(*.code))]
    Code {
        action: &'static str,
        path: String,
        code: Code,
    },
}

fn refusal_hint(uses_tls: bool) -> &'static str {
    if uses_tls {
        "Run `falconer status` for the cause"
    } else {
        "If its port requires TLS, pass --tls-ca and --tls-cert, or --client-config FILE: the load \
         generator does not read your client.toml by itself. Otherwise run `falconer status`"
    }
}

fn code_hint(code: Code) -> &'static str {
    match code {
        Code::NO_AUTH => {
            "; pass credentials with --auth, --sasl or --client-config, or choose a --root that \
             this client may write"
        }
        Code::INVALID_ACL => {
            "; check --acl. For an `auth` entry, pass credentials with --auth, --sasl or \
             --client-config"
        }
        Code::SESSION_CLOSED_REQUIRE_AUTH => {
            "; pass credentials with --auth, --sasl or --client-config"
        }
        _ => "",
    }
}

impl ControlError {
    /// Whether a handshake failed as it does when the server closes the connection, or answers with
    /// a TLS alert.
    fn is_refusal(&self) -> bool {
        match self {
            ControlError::Socket(error) => error.kind() == io::ErrorKind::ConnectionReset,
            ControlError::Session(error) => matches!(
                error,
                SessionError::Refused | SessionError::Protocol(ProtocolError::Length(_))
            ),
            _ => false,
        }
    }
}

/// Error code and body of one response.
type ControlResponse = (Code, Vec<u8>);

/// A blocking session.
pub(crate) struct ControlClient {
    stream: ClientStream<TcpStream>,
    session: SessionMachine<()>,
    responses: VecDeque<ControlResponse>,
    scratch: Vec<u8>,
}

impl ControlClient {
    /// Opens a session. `reply_timeout_ms` bounds every wait for the server.
    pub(crate) fn connect(
        server: &Server,
        security: &Security,
        reply_timeout_ms: u64,
    ) -> Result<ControlClient, ControlError> {
        let limit = Duration::from_millis(reply_timeout_ms);
        let stream = TcpStream::connect_timeout(&server.address, limit);
        let stream = stream.map_err(|error| ControlError::Connect {
            server: server.clone(),
            error,
        })?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        let stream = security.stream(stream, server)?;
        let mut session = security.new_session(SESSION_TIMEOUT_MS, now_ns());
        security.authenticate(&mut session, server)?;
        let mut control = ControlClient {
            stream,
            session,
            responses: VecDeque::new(),
            scratch: vec![0; 256 << 10],
        };
        match control.handshake() {
            Err(error) if error.is_refusal() => Err(ControlError::Refused {
                server: server.clone(),
                uses_tls: security.tls.is_some(),
            }),
            opened => opened.map(|()| control),
        }
    }

    fn handshake(&mut self) -> Result<(), ControlError> {
        self.flush()?;
        while !self.session.is_open() {
            self.read()?;
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ControlError> {
        if self.stream.send(self.session.output())? {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::TimedOut).into())
        }
    }

    fn read(&mut self) -> Result<(), ControlError> {
        let count = match self.stream.read(&mut self.scratch) {
            Ok(0) => return Ok(self.session.on_end_of_input()?),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let responses = &mut self.responses;
        self.session
            .receive(&self.scratch[..count], |_, incoming| {
                if let Incoming::Reply(reply, ()) = incoming {
                    responses.push_back((reply.err, reply.body.to_vec()));
                }
            })?;
        Ok(())
    }

    /// Sends `count` requests built by `request(i, send)`, and passes each response to
    /// `answered(i, response)`.
    fn pipeline(
        &mut self,
        count: usize,
        mut request: impl FnMut(usize, &mut dyn FnMut(&Request<'_>)),
        mut on_response: impl FnMut(usize, ControlResponse) -> Result<(), ControlError>,
    ) -> Result<(), ControlError> {
        let mut sent = 0;
        let mut done = 0;
        while done < count {
            while sent < count && sent - done < DEPTH {
                request(sent, &mut |request| {
                    self.session.send(request, (), now_ns());
                });
                sent += 1;
            }
            self.flush()?;
            while self.responses.is_empty() {
                self.read()?;
            }
            while let Some(response) = self.responses.pop_front() {
                on_response(done, response)?;
                done += 1;
            }
        }
        Ok(())
    }

    /// Creates empty nodes, ignoring those that already exist.
    pub(crate) fn create_all(&mut self, paths: &[String]) -> Result<(), ControlError> {
        self.create_with_data(paths, |_| &[])
    }

    /// Like [`ControlClient::create_all`], with `data(i)` in the node `paths[i]`.
    pub(crate) fn create_with_data<'a>(
        &mut self,
        paths: &[String],
        data: impl Fn(usize) -> &'a [u8],
    ) -> Result<(), ControlError> {
        self.pipeline(
            paths.len(),
            |i, send| {
                send(&Request::Create(CreateRequest {
                    path: paths[i].as_str().into(),
                    data: Some(data(i)),
                    acl: default_acl(),
                    mode: CreateMode::Persistent,
                }))
            },
            |i, (err, _)| match err {
                Code::OK | Code::NODE_EXISTS => Ok(()),
                code => Err(ControlError::Code {
                    action: "create",
                    path: paths[i].clone(),
                    code,
                }),
            },
        )
    }

    /// Creates `path` and its ancestors, as far as they are missing. Above a client's own subtree, a
    /// create fails with NoAuth even if the node exists.
    pub(crate) fn create_path(&mut self, mut path: &str) -> Result<(), ControlError> {
        let mut missing = Vec::new();
        while let Some((parent, _)) = path.rsplit_once('/')
            && !self.exists(path)?
        {
            missing.insert(0, path.to_owned());
            path = parent;
        }
        self.create_all(&missing)
    }

    /// Returns true if the node exists, even if this client may not read it.
    pub(crate) fn exists(&mut self, path: &str) -> Result<bool, ControlError> {
        let mut exists = false;
        let on_response = |_, (err, _): ControlResponse| match err {
            Code::OK | Code::NO_AUTH | Code::NO_NODE => {
                exists = err != Code::NO_NODE;
                Ok(())
            }
            code => Err(ControlError::Code {
                action: "stat",
                path: path.into(),
                code,
            }),
        };
        self.pipeline(
            1,
            |_, send| {
                send(&Request::Exists {
                    path: path.into(),
                    watch: false,
                })
            },
            on_response,
        )?;
        Ok(exists)
    }

    /// Returns the data of a node, or nothing if it cannot be read.
    pub(crate) fn readable_data(&mut self, path: &str) -> Result<Vec<u8>, ControlError> {
        let mut data = Vec::new();
        let request = Request::GetData {
            path: path.into(),
            watch: false,
        };
        let on_response = |_, (err, body): ControlResponse| {
            if err == Code::OK {
                data = JuteReader::new(&body)
                    .buffer()?
                    .unwrap_or_default()
                    .to_vec();
            }
            Ok(())
        };
        self.pipeline(1, |_, send| send(&request), on_response)?;
        Ok(data)
    }

    /// Returns the names of the children, or `None` if the node does not exist.
    pub(crate) fn children(&mut self, path: &str) -> Result<Option<Vec<String>>, ControlError> {
        Ok(self.children_of_each(&[path.into()])?.remove(0))
    }

    fn children_of_each(
        &mut self,
        paths: &[String],
    ) -> Result<Vec<Option<Vec<String>>>, ControlError> {
        let mut lists = vec![None; paths.len()];
        let on_response = |i: usize, (err, body): ControlResponse| match err {
            Code::NO_NODE => Ok(()),
            Code::OK => {
                let mut reader = JuteReader::new(&body);
                let count = reader.vector(4)?.unwrap_or(0);
                lists[i] = Some(
                    (0..count)
                        .map(|_| Ok(reader.required()?.into_owned()))
                        .collect::<Result<Vec<_>, Malformed>>()?,
                );
                Ok(())
            }
            code => Err(ControlError::Code {
                action: "list",
                path: paths[i].clone(),
                code,
            }),
        };
        self.pipeline(
            paths.len(),
            |i, send| {
                send(&Request::GetChildren {
                    path: paths[i].as_str().into(),
                    watch: false,
                })
            },
            on_response,
        )?;
        Ok(lists)
    }

    /// Deletes `path` recursively, if it exists. Returns the number of nodes deleted.
    pub(crate) fn remove_tree(&mut self, path: &str) -> Result<u64, ControlError> {
        let mut gone = 0;
        match self.remove_trees(&[path.into()], &mut gone) {
            // An application may empty its own top node, but not delete it.
            Err(ControlError::Code {
                action: "delete",
                path: denied,
                code: Code::NO_AUTH,
            }) if denied == path => Ok(gone),
            done => done.map(|()| gone),
        }
    }

    /// Like [`ControlClient::remove_tree`], but keeps the node itself.
    pub(crate) fn remove_descendants(&mut self, path: &str) -> Result<u64, ControlError> {
        let mut gone = 0;
        self.remove_children(&[path.into()], &mut gone)?;
        Ok(gone)
    }

    fn remove_children(&mut self, parents: &[String], gone: &mut u64) -> Result<(), ControlError> {
        let lists = parents.iter().zip(self.children_of_each(parents)?);
        let children: Vec<String> = lists
            .flat_map(|(path, names)| {
                names
                    .into_iter()
                    .flatten()
                    .map(move |name| format!("{path}/{name}"))
            })
            .collect();
        let inner = self.delete_batched(&children, gone)?;
        self.remove_trees(&inner, gone)
    }

    /// Handles many directories at once, because each round of deletes waits for the disk.
    fn remove_trees(&mut self, paths: &[String], gone: &mut u64) -> Result<(), ControlError> {
        for directories in paths.chunks(DIRECTORIES_AT_ONCE) {
            self.remove_children(directories, gone)?;
            if let Some(path) = self.delete_each(directories, gone)?.pop() {
                return Err(ControlError::Code {
                    action: "delete",
                    path,
                    code: Code::NOT_EMPTY,
                });
            }
        }
        Ok(())
    }

    /// Deletes leaf nodes in multi requests. Returns the paths that have children.
    fn delete_batched(
        &mut self,
        paths: &[String],
        gone: &mut u64,
    ) -> Result<Vec<String>, ControlError> {
        let batches: Vec<&[String]> = paths.chunks(DELETES_PER_MULTI).collect();
        let mut refused = Vec::new();
        let request = |i: usize, send: &mut dyn FnMut(&Request<'_>)| {
            let ops: Vec<_> = batches[i]
                .iter()
                .map(|path| Request::Delete {
                    path: path.as_str().into(),
                    version: -1,
                })
                .collect();
            let raw = MultiOps::encode_ops(&ops);
            send(&Request::Multi(
                MultiOps::from_encoded(&raw).expect("just encoded"),
            ));
        };
        self.pipeline(batches.len(), request, |i, (err, body)| {
            // In a failed multi every result is an error (type -1), so checking the first is
            // enough.
            if err == Code::OK && JuteReader::new(&body).i32()? != -1 {
                *gone += batches[i].len() as u64;
            } else {
                refused.push(i);
            }
            Ok(())
        })?;
        let mut inner = Vec::new();
        for i in refused {
            inner.extend(self.delete_each(batches[i], gone)?);
        }
        Ok(inner)
    }

    /// Deletes nodes individually. Returns the paths that have children.
    fn delete_each(
        &mut self,
        paths: &[String],
        gone: &mut u64,
    ) -> Result<Vec<String>, ControlError> {
        let mut inner = Vec::new();
        self.pipeline(
            paths.len(),
            |i, send| {
                send(&Request::Delete {
                    path: paths[i].as_str().into(),
                    version: -1,
                })
            },
            |i, (err, _)| {
                match err {
                    Code::OK => *gone += 1,
                    Code::NO_NODE => {}
                    Code::NOT_EMPTY => inner.push(paths[i].clone()),
                    code => {
                        return Err(ControlError::Code {
                            action: "delete",
                            path: paths[i].clone(),
                            code,
                        });
                    }
                }
                Ok(())
            },
        )?;
        Ok(inner)
    }

    /// Closes the session.
    pub(crate) fn close(mut self) -> Result<(), ControlError> {
        self.session.close(now_ns());
        self.flush()?;
        while !self.session.is_closed() {
            self.read()?;
        }
        Ok(())
    }
}
