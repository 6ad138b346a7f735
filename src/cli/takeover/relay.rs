//! Proxy from a new server's client port to the old ensemble, so that clients can move to the new
//! addresses well before the switch.
//!
//! The port must meet the new configuration. The proxy enforces connection limits, the request
//! size, the handshake timeout and the four-letter whitelist. It cannot authenticate or audit, so
//! it does not listen unless the old servers do that in its place. It changes only the response for
//! `/zookeeper/config`; see `curator`.

use super::link::ZkLeaderLink;
use super::{curator, settings};
use falconer_config::Settings;
use falconer_tree::path::CONFIG;
use falconer_wire::jute::JuteReader;
use falconer_wire::limits::HANDSHAKE_BYTES_MAX;
use falconer_wire::members::{Member, Members};
use falconer_wire::record::{ConnectRequest, ConnectResponse};
use falconer_wire::request::opcode;
use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// Connect timeout, after which the next old server is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time allowed for `takeover check`'s handshake with the old servers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of proxied clients. Each uses two sockets.
const CLIENTS_MAX: usize = 20_000;
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Frames are written together up to this size.
const WRITE_BYTES: usize = 16 << 10;
/// The four-letter commands that reveal no paths or sessions.
const PUBLIC_COMMANDS: [&[u8; 4]; 4] = [b"isro", b"mntr", b"ruok", b"srvr"];

pub(super) struct Relay {
    config: Settings,
    /// The new servers, with the client addresses that are known.
    servers: Vec<Member>,
    link: Arc<ZkLeaderLink>,
    clients: Mutex<RelayedClients>,
}

#[derive(Default)]
struct RelayedClients {
    /// By client address: the session, once it is established, and the old server that it is
    /// connected to.
    sessions: HashMap<SocketAddr, Option<(i64, u16)>>,
    per_address: HashMap<IpAddr, u32>,
}

/// The xids of a connection's pending reads of `/zookeeper/config`.
type ConfigReads = Arc<Mutex<HashSet<i32>>>;

impl Relay {
    pub(super) fn new(config: &Settings, members: &Members, link: Arc<ZkLeaderLink>) -> Relay {
        let mut servers = members.servers().to_vec();
        if let Some(own) = servers
            .iter_mut()
            .find(|server| server.id == config.server.id && server.client_address.is_none())
        {
            own.client_address = Some(config.client.address.to_string());
        }
        Relay {
            config: config.clone(),
            servers,
            link,
            clients: Mutex::default(),
        }
    }

    fn clients(&self) -> MutexGuard<'_, RelayedClients> {
        self.clients
            .lock()
            .expect("the client table lock is not poisoned")
    }

    /// Explains why the client port stays closed until the switch, if it does.
    pub(super) fn disabled_because(&self) -> Option<String> {
        let unmet = settings::unmet_by_proxy(self.link.old(), &self.config).join(", and ");
        (!unmet.is_empty()).then(|| {
            format!("the new servers do not proxy clients before the switch, because {unmet}")
        })
    }

    /// Explains why no client gets through the open client port, if none does.
    pub(super) fn blocked_because(&self) -> Option<String> {
        let error = self.probe().err()?;
        Some(format!(
            "no client gets through new server {} ({error}): check the old servers' \
             maxClientCnxns, and that the copy of their zoo.cfg has their client addresses, as in \
             server.N=HOST:2888:3888;ADDRESS:2181",
            self.config.server.id
        ))
    }

    /// Sends a handshake for a session that does not exist, which changes nothing.
    fn probe(&self) -> io::Result<()> {
        // ZooKeeper closes any other connection of this session, such as another shadow's probe.
        // Real ids are above 2^32, and 0 would create a session.
        let session = getrandom::u32()
            .map_err(|error| io::Error::other(error.to_string()))?
            .max(1);
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms: 0,
            session: session.into(),
            password: &[0; 16],
            read_only: Some(false),
        };
        let mut handshake = Vec::new();
        request.encode(&mut handshake);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime
            .block_on(async { timeout(PROBE_TIMEOUT, self.open(None, &handshake)).await? })
            .map(drop)
    }

    /// Returns the sessions that are proxied to the old leader. They stay connected until the old
    /// ensemble has stopped serving.
    pub(super) fn sessions_on_leader(&self) -> HashSet<i64> {
        let leader = self.link.leader();
        self.clients()
            .sessions
            .values()
            .flatten()
            .filter(|(_, server)| Some(*server) == leader)
            .map(|(session, _)| *session)
            .collect()
    }

    /// Proxies clients until the runtime shuts down.
    pub(super) async fn start(self: Arc<Self>) -> io::Result<()> {
        if let Some(reason) = self.disabled_because() {
            tracing::warn!("{reason}");
            return Ok(());
        }
        let address = self.config.client_address();
        let listener = falconer_runtime::os::bind_tcp(address)?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        tracing::info!(%address, "proxying clients to the old ensemble");
        tokio::spawn(async move {
            loop {
                let (client, address) = accept(&listener).await;
                if self.admit(address) {
                    let relay = self.clone();
                    tokio::spawn(async move {
                        if let Err(error) = relay.proxy(client, address).await {
                            tracing::debug!(%address, %error, "proxied connection ended");
                        }
                        relay.remove(address);
                    });
                }
            }
        });
        Ok(())
    }

    fn admit(&self, address: SocketAddr) -> bool {
        let limits = &self.config.client;
        let mut clients = self.clients();
        let is_reached = |count: usize, max: u32| max > 0 && count >= max as usize;
        let total = clients.sessions.len();
        let from_address = clients.per_address.get(&address.ip()).copied().unwrap_or(0);
        let is_limited = limits.limit_loopback || !address.ip().to_canonical().is_loopback();
        if total >= CLIENTS_MAX
            || is_reached(total, limits.connections_max)
            || (is_limited && is_reached(from_address as usize, limits.connections_per_address_max))
            || clients.sessions.contains_key(&address)
        {
            return false;
        }
        clients.sessions.insert(address, None);
        clients.per_address.insert(address.ip(), from_address + 1);
        true
    }

    fn remove(&self, address: SocketAddr) {
        let mut clients = self.clients();
        clients.sessions.remove(&address);
        let count = clients
            .per_address
            .remove(&address.ip())
            .expect("the connection was admitted");
        clients
            .per_address
            .extend((count > 1).then(|| (address.ip(), count - 1)));
    }

    async fn proxy(self: &Arc<Self>, mut client: TcpStream, address: SocketAddr) -> io::Result<()> {
        client.set_nodelay(true)?;
        let handshake_timeout = Duration::from_millis(self.config.limits.handshake_timeout_ms);
        let first = timeout(handshake_timeout, read_first_message(&mut client)).await??;
        let command = <[u8; 4]>::try_from(&first[..]).ok().filter(is_command);
        if let Some(word) = command.filter(|word| !self.allows(*word)) {
            return client
                .write_all(
                    &[
                        &word[..],
                        b" is not executed because it is not in the whitelist.\n",
                    ]
                    .concat(),
                )
                .await;
        }
        let opened = self.open(Some(&client), &first);
        let (id, mut server) = timeout(handshake_timeout, opened).await??;
        if command.is_some() {
            return timeout(
                handshake_timeout,
                copy_bidirectional(&mut client, &mut server),
            )
            .await?
            .map(drop);
        }
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let config_reads = ConfigReads::default();
        // When the requests end, the server sees the end of the stream and sends its remaining
        // responses.
        let requests = tokio::spawn(self.clone().forward_requests(
            from_client,
            to_server,
            config_reads.clone(),
        ));
        let on_session = |session| {
            self.clients().sessions.insert(address, Some((session, id)));
        };
        let ended = self
            .forward_responses(from_server, to_client, &config_reads, on_session)
            .await;
        requests.abort();
        ended
    }

    fn allows(&self, word: [u8; 4]) -> bool {
        self.config.admin.four_letter_words.allows(word)
            && (self.config.auth.required.is_empty() || PUBLIC_COMMANDS.contains(&&word))
    }

    /// Sends a client's `first` message to one old server after another, until one begins to
    /// respond. A server closes the connection if it serves no clients, or if this address has
    /// reached its `maxClientCnxns`.
    async fn open(&self, client: Option<&TcpStream>, first: &[u8]) -> io::Result<(u16, TcpStream)> {
        let mut failures = Vec::new();
        for (id, address) in self.link.client_addresses() {
            let Some(mut server) = connect(&address).await else {
                failures.push(format!("cannot connect to {address}"));
                continue;
            };
            if let Some(client) = client {
                self.check_ip_acls(client, &server)?;
            }
            server.set_nodelay(true)?;
            if server.write_all(first).await.is_ok() && has_input(&server).await {
                return Ok((id, server));
            }
            failures.push(format!("{address} closes the connection"));
            // A client that has left may have moved its session, which this handshake would take
            // back.
            if let Some(client) = client
                && timeout(Duration::ZERO, has_input(client)).await == Ok(false)
            {
                break;
            }
        }
        if failures.is_empty() {
            failures.push("it is not following the old leader".into());
        }
        Err(io::Error::other(failures.join(", ")))
    }

    /// Fails if the old server would grant the proxy's address more than the client's.
    fn check_ip_acls(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        let own = server.local_addr()?.ip().to_canonical();
        let client = client.peer_addr()?.ip().to_canonical();
        let network = self.link.with_follower(|follower| {
            follower
                .tree()
                .network_with_only(own, client)
                .map(str::to_owned)
        });
        let Some(network) = network else {
            return Ok(());
        };
        tracing::warn!(
            %client,
            "not proxying a client: it would gain the permissions of the ACL entry ip:{network}"
        );
        Err(ErrorKind::PermissionDenied.into())
    }

    async fn forward_requests(
        self: Arc<Self>,
        from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        config_reads: ConfigReads,
    ) -> io::Result<()> {
        let mut from = BufReader::new(from);
        let mut out = Vec::new();
        loop {
            let len = from.read_u32().await? as usize;
            let xid = from.read_i32().await?;
            let op = from.read_i32().await?;
            let is_set_watches = matches!(op, opcode::SET_WATCHES | opcode::SET_WATCHES2);
            let len_max = self.config.client.frame_bytes_max.max(if is_set_watches {
                self.config.limits.set_watches_bytes_max as usize
            } else {
                0
            });
            if !(8..=len_max).contains(&len) {
                return to.write_all(&out).await;
            }
            out.extend(
                [
                    (len as u32).to_be_bytes(),
                    xid.to_be_bytes(),
                    op.to_be_bytes(),
                ]
                .as_flattened(),
            );
            let body = out.len();
            append(&mut from, len - 8, &mut out).await?;
            if op == opcode::GET_DATA
                && JuteReader::new(&out[body..]).buffer() == Ok(Some(CONFIG.as_bytes()))
            {
                config_reads
                    .lock()
                    .expect("the lock is not poisoned")
                    .insert(xid);
            }
            flush_if_due(&from, &mut to, &mut out).await?;
        }
    }

    async fn forward_responses(
        &self,
        from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        config_reads: &ConfigReads,
        on_session: impl Fn(i64),
    ) -> io::Result<()> {
        let mut from = BufReader::new(from);
        let mut out = Vec::new();
        let mut is_handshake = true;
        loop {
            let len = from.read_u32().await?;
            out.extend(len.to_be_bytes());
            let body = out.len();
            append(&mut from, len as usize, &mut out).await?;
            if std::mem::take(&mut is_handshake) {
                on_session(
                    ConnectResponse::decode(&out[body..]).map_or(0, |response| response.session),
                );
            } else if JuteReader::new(&out[body..]).i32().is_ok_and(|xid| {
                config_reads
                    .lock()
                    .expect("the lock is not poisoned")
                    .remove(&xid)
            }) && let Some(extended) =
                curator::with_new_servers(&out[body..], &self.servers)
            {
                out.truncate(body - 4);
                falconer_wire::jute::write_buffer(&mut out, Some(&extended));
            }
            flush_if_due(&from, &mut to, &mut out).await?;
        }
    }
}

/// Waits for a connection, and retries after errors.
pub(super) async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                return (
                    stream,
                    SocketAddr::new(from.ip().to_canonical(), from.port()),
                );
            }
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

/// Connects to the first address of `HOST:PORT` that accepts.
async fn connect(address: &str) -> Option<TcpStream> {
    let resolved = timeout(CONNECT_TIMEOUT, lookup_host(address)).await;
    for address in resolved.ok()?.ok()? {
        if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            return Some(stream);
        }
    }
    None
}

/// Waits for a byte without consuming it. Returns false if the connection ends first.
async fn has_input(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).await.is_ok_and(|len| len > 0)
}

fn is_command(word: &[u8; 4]) -> bool {
    word.iter().all(u8::is_ascii_lowercase)
}

/// Reads a four-letter command or the handshake's frame. Rejects TLS, because the old servers would
/// verify the client's certificate.
async fn read_first_message(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let len = client.read_u32().await?;
    let mut message = len.to_be_bytes().to_vec();
    if !is_command(&len.to_be_bytes()) {
        if len as usize > HANDSHAKE_BYTES_MAX {
            return Err(io::Error::other("not a plaintext handshake"));
        }
        append(client, len as usize, &mut message).await?;
    }
    Ok(message)
}

/// Appends `len` bytes to `out`, which grows only as they arrive.
async fn append(
    from: &mut (impl AsyncRead + Unpin),
    len: usize,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    if from.take(len as u64).read_to_end(out).await? == len {
        Ok(())
    } else {
        Err(ErrorKind::UnexpectedEof.into())
    }
}

async fn flush_if_due(
    from: &BufReader<OwnedReadHalf>,
    to: &mut OwnedWriteHalf,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    if from.buffer().is_empty() || out.len() >= WRITE_BYTES {
        to.write_all(&std::mem::take(out)).await?;
    }
    Ok(())
}
