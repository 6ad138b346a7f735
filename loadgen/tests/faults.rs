//! The program against a small server that errs on purpose: each kind of fault must end in a
//! message and an exit status other than 0, and a server without faults in 0. The server knows just
//! the requests that the program sends.

use falconer_auth::sasl::{DigestChallenge, SaslUsers};
use falconer_auth::tls::{ClientAuth, TlsAcceptor, TlsPolicy, read_store};
use falconer_wire::code::Code;
use falconer_wire::jute::{JuteReader, write_buffer, write_i32, write_string};
use falconer_wire::record::{Stat, event};
use falconer_wire::request::{CreateRequest, Request, opcode};
use falconer_wire::response;
use falconer_wire::zxid::Zxid;
use rustls::{ServerConnection, StreamOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// One set is answered with the id of another request.
    WrongXid,
    /// One set is never answered.
    LostReply,
    /// Sets are confirmed and forgotten.
    LostWrite,
    /// Reads return what the node was created with.
    StaleRead,
    /// Reads return the data of another node.
    ForeignData,
    /// Sets fail.
    Refusal,
    /// The connection breaks at a set.
    Hangup,
    /// A set is answered with the zxid before the last.
    ZxidBack,
    /// A create is confirmed and forgotten.
    LostCreate,
    /// Ephemeral nodes outlive their session.
    LeftBehind,
    /// A sequence number is given twice.
    RepeatedSequence,
    /// A list lacks a child.
    ShortList,
    /// A watch event is not sent.
    LostEvent,
    /// A watch event is sent twice.
    DuplicateEvent,
    /// Everything stands still for a second, once.
    Pause,
}

#[derive(Clone)]
struct Value {
    data: Vec<u8>,
    stat: Stat,
}

struct Node {
    first: Value,
    now: Value,
    owner: u64,
}

/// All nodes but the root, and the last zxid.
#[derive(Default)]
struct Store {
    nodes: BTreeMap<String, Node>,
    zxid: i64,
    sets: u32,
    creates: u32,
    /// The number of the last connection, and of the next sequential node.
    sessions: u64,
    sequence: u32,
}

impl Store {
    fn children(&self, path: &str) -> Vec<String> {
        let prefix = format!("{path}/");
        let below = self
            .nodes
            .range(prefix.clone()..)
            .map_while(|(other, _)| other.strip_prefix(&prefix));
        below
            .filter(|name| !name.contains('/'))
            .map(str::to_string)
            .collect()
    }

    fn create(
        &mut self,
        create: &CreateRequest<'_>,
        session: u64,
        fault: Fault,
        body: &mut Vec<u8>,
    ) -> Code {
        let mut path = create.path.to_string();
        let data = create.data.unwrap_or(&[]);
        if create.mode.is_sequential() {
            path += &format!("{:010}", self.sequence);
            self.sequence += u32::from(fault != Fault::RepeatedSequence || self.sequence != 40);
        } else if self.nodes.contains_key(&path) {
            return Code::NODE_EXISTS;
        }
        self.zxid += 1;
        self.creates += u32::from(path.contains("/n"));
        let stat = Stat {
            mzxid: self.zxid,
            data_length: data.len() as i32,
            ..Stat::default()
        };
        let first = Value {
            data: data.to_vec(),
            stat,
        };
        write_string(body, &path);
        if fault != Fault::LostCreate || self.creates != 50 {
            let owner = if create.mode.is_ephemeral() {
                session
            } else {
                0
            };
            self.nodes.insert(
                path,
                Node {
                    now: first.clone(),
                    first,
                    owner,
                },
            );
        }
        Code::OK
    }

    fn delete(&mut self, path: &str) -> Code {
        if !self.children(path).is_empty() {
            return Code::NOT_EMPTY;
        }
        self.zxid += 1;
        if self.nodes.remove(path).is_some() {
            Code::OK
        } else {
            Code::NO_NODE
        }
    }

    fn get(&self, path: &str, fault: Fault, body: &mut Vec<u8>) -> Code {
        let Some(node) = self.nodes.get(path) else {
            return Code::NO_NODE;
        };
        let value = if fault == Fault::StaleRead {
            &node.first
        } else {
            &node.now
        };
        let foreign = || self.nodes.iter().rev().find(|(other, _)| *other != path);
        write_buffer(
            body,
            Some(if fault == Fault::ForeignData {
                &foreign().expect("there are many").1.now.data
            } else {
                &value.data
            }),
        );
        value.stat.encode(body);
        Code::OK
    }

    fn exists(&self, path: &str, body: &mut Vec<u8>) -> Code {
        let Some(node) = self.nodes.get(path) else {
            return Code::NO_NODE;
        };
        Stat {
            num_children: self.children(path).len() as i32,
            ..node.now.stat
        }
        .encode(body);
        Code::OK
    }

    fn set(&mut self, path: &str, data: &[u8], fault: Fault, body: &mut Vec<u8>) -> Code {
        if fault == Fault::Refusal {
            return Code::NO_AUTH;
        }
        self.zxid += 1;
        self.sets += 1;
        let zxid = self.zxid;
        let Some(node) = self.nodes.get_mut(path) else {
            return Code::NO_NODE;
        };
        let stat = Stat {
            version: node.now.stat.version + 1,
            mzxid: zxid,
            data_length: data.len() as i32,
            ..node.now.stat
        };
        stat.encode(body);
        if fault != Fault::LostWrite {
            node.now = Value {
                data: data.to_vec(),
                stat,
            };
        }
        Code::OK
    }
}

fn read_frame(stream: &mut impl Read) -> Option<Vec<u8>> {
    let mut len = [0; 4];
    stream.read_exact(&mut len).ok()?;
    // A four-letter word is no frame.
    let mut frame = vec![0; Some(u32::from_be_bytes(len) as usize).filter(|len| *len < 1 << 24)?];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}

fn children_body(names: &[String], body: &mut Vec<u8>) -> Code {
    write_i32(body, names.len() as i32);
    for name in names {
        write_string(body, name);
    }
    Code::OK
}

/// Executes one request; None closes the connection without a reply.
fn execute(
    store: &mut Store,
    request: &Request<'_>,
    session: u64,
    fault: Fault,
    body: &mut Vec<u8>,
) -> Option<Code> {
    Some(match request {
        Request::Create(create) => store.create(create, session, fault, body),
        Request::Delete { path, .. } => store.delete(path),
        Request::GetData { path, .. } => store.get(path, fault, body),
        Request::SetData { .. } if fault == Fault::Hangup => return None,
        Request::SetData { path, data, .. } => store.set(path, data.unwrap_or(&[]), fault, body),
        Request::GetChildren { path, .. } if store.nodes.contains_key(&**path) => {
            children_body(&store.children(path), body)
        }
        Request::GetChildren { .. } => Code::NO_NODE,
        Request::GetChildren2 { path, .. } => {
            let mut names = store.children(path);
            if fault == Fault::ShortList {
                names.pop();
            }
            children_body(&names, body);
            Stat {
                num_children: names.len() as i32,
                ..Stat::default()
            }
            .encode(body);
            Code::OK
        }
        Request::Exists { path, .. } => store.exists(path, body),
        Request::Sync { path } => {
            write_string(body, path);
            Code::OK
        }
        // Always refused, which the program must be able to live with: it deletes one by one then.
        Request::Multi(_) => {
            response::multi_error(body, Code::NOT_EMPTY);
            Code::OK
        }
        Request::CloseSession => {
            store
                .nodes
                .retain(|_, node| node.owner != session || fault == Fault::LeftBehind);
            Code::OK
        }
        Request::Ping => Code::OK,
        other => panic!("the program sent {other:?}"),
    })
}

/// SASL, for bob alone; None closes the connection, as ZooKeeper does.
fn answer_to_token(token: &[u8]) -> Option<Vec<u8>> {
    let challenge = DigestChallenge::new(&[7; 24]);
    let users = SaslUsers(vec![("bob".into(), "secret".into())]);
    if token.is_empty() {
        Some(challenge.token())
    } else {
        challenge.check(&users, token).map(|(_, proof)| proof)
    }
}

fn serve(mut stream: impl Read + Write, store: &Mutex<Store>, fault: Fault) -> Option<()> {
    read_frame(&mut stream)?;
    let mut out = Vec::new();
    response::connect(&mut out, 10_000, 1, &[1; 16], Some(false));
    let session = {
        let mut store = store.lock().unwrap();
        store.sessions += 1;
        store.sessions
    };
    // One-shot watches on data; in these tests only the session itself changes what it watches.
    let mut watched = BTreeSet::new();
    let mut fired = 0;
    loop {
        stream.write_all(&out).ok()?;
        out.clear();
        let frame = read_frame(&mut stream)?;
        let mut xid = i32::from_be_bytes(*frame.first_chunk()?);
        let op = i32::from_be_bytes(*frame[4..].first_chunk()?);
        if op == opcode::SASL {
            let mark = response::begin_reply(&mut out, xid, Zxid::ZERO, Code::OK);
            write_buffer(
                &mut out,
                Some(&answer_to_token(
                    JuteReader::new(&frame[8..]).buffer().ok()??,
                )?),
            );
            response::end_frame(&mut out, mark);
            continue;
        }
        let request = Request::decode(op, &frame[8..]).expect("the program sends what decodes");
        let mut store = store.lock().unwrap();
        let mut body = Vec::new();
        let err = execute(&mut store, &request, session, fault, &mut body)?;
        let mut zxid = store.zxid.into();
        if store.sets == 100 && matches!(request, Request::SetData { .. }) {
            match fault {
                Fault::WrongXid => xid += 1,
                Fault::LostReply => continue,
                // The session has seen a newer one: its own sets before this one.
                Fault::ZxidBack => zxid = Zxid(1),
                // With the lock: everybody waits.
                Fault::Pause => {
                    store.sets += 1;
                    std::thread::sleep(Duration::from_secs(1));
                }
                _ => {}
            }
        }
        match &request {
            Request::GetData { path, watch: true } => drop(watched.insert(path.to_string())),
            Request::SetData { path, .. } if watched.remove(path.as_ref()) => {
                fired += 1;
                let times = match (fired, fault) {
                    (20, Fault::LostEvent) => 0,
                    (20, Fault::DuplicateEvent) => 2,
                    _ => 1,
                };
                for _ in 0..times {
                    response::watch_event(&mut out, zxid, event::NODE_DATA_CHANGED, path)
                }
            }
            _ => {}
        }
        let mark = response::begin_reply(&mut out, xid, zxid, err);
        out.extend_from_slice(&body);
        response::end_frame(&mut out, mark);
    }
}

/// How the server speaks with this socket.
fn accepted(stream: TcpStream, tls: &Option<TlsAcceptor>) -> Box<dyn Conversation> {
    stream.set_nodelay(true).unwrap();
    match tls {
        None => Box::new(stream),
        Some(tls) => Box::new(StreamOwned::new(
            ServerConnection::new(tls.config()).unwrap(),
            stream,
        )),
    }
}

trait Conversation: Read + Write {}
impl<T: Read + Write> Conversation for T {}

fn start(fault: Fault) -> SocketAddr {
    start_with(fault, None)
}

fn start_with(fault: Fault, tls: Option<TlsAcceptor>) -> SocketAddr {
    start_on(Arc::default(), fault, tls)
}

fn start_on(store: Arc<Mutex<Store>>, fault: Fault, tls: Option<TlsAcceptor>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let store = store.clone();
            let tls = tls.clone();
            std::thread::spawn(move || serve(accepted(stream.unwrap(), &tls), &store, fault));
        }
    });
    address
}

fn run(address: SocketAddr, arguments: &[&str]) -> Output {
    let server = address.to_string();
    Command::new(env!("CARGO_BIN_EXE_falconer-loadgen"))
        .args(arguments)
        .args(["--server", &server])
        .output()
        .unwrap()
}

/// Exit status and everything printed.
fn load(fault: Fault, options: &str) -> (Option<i32>, String) {
    // Only a lost reply may run into the timeout; a slow machine must not.
    let timeout_ms = if fault == Fault::LostReply {
        1500
    } else {
        30_000
    };
    let common = format!(" -c 4 -o 5 --ops 800 --warmup 0 --reply-timeout-ms {timeout_ms}");
    let output = run(
        start(fault),
        &format!("{options}{common}").split(' ').collect::<Vec<_>>(),
    );
    let text = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8(bytes).unwrap())
        .concat();
    (output.status.code(), text)
}

fn expect_of(options: &str, fault: Fault, status: i32, words: &str) {
    let (code, text) = load(fault, options);
    assert!(
        code == Some(status) && text.contains(words),
        "{fault:?}: exit status {code:?}: {text}"
    );
}

fn expect(fault: Fault, status: i32, words: &str) {
    expect_of("mixed -k 50 --read-percent 50", fault, status, words);
}

#[test]
fn a_correct_server_passes() {
    expect(Fault::None, 0, "errors       0");
}

/// Sends SIGINT to a run once the server has executed some of its writes.
fn interrupted_run(fault: Fault) -> Output {
    let store = Arc::<Mutex<Store>>::default();
    let address = start_on(store.clone(), fault, None);
    let trigger = format!(
        "{}/interrupt-{}",
        env!("CARGO_TARGET_TMPDIR"),
        address.port()
    );
    let command = format!(
        "until rm '{trigger}' 2>/dev/null; do kill -0 $PPID || exit; sleep 0.01; done; kill -INT $PPID"
    );
    let options = [
        "mixed", "-c", "2", "-k", "20", "-w", "0s", "-d", "60s", "--at", "0s", &command,
    ];
    std::thread::scope(|scope| {
        let running = scope.spawn(|| run(address, &options));
        while !running.is_finished() {
            if store.lock().unwrap().sets >= 50 {
                std::fs::write(&trigger, "").unwrap();
                break;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        running.join().unwrap()
    })
}

#[test]
fn an_interrupted_run_still_reports_and_verifies() {
    let done = interrupted_run(Fault::None);
    let printed = String::from_utf8_lossy(&done.stdout);
    assert_eq!(
        done.status.code(),
        Some(0),
        "{printed}{}",
        String::from_utf8_lossy(&done.stderr)
    );
    assert!(
        printed.contains("interrupted") && printed.contains("nodes verified"),
        "{printed}"
    );
    let done = interrupted_run(Fault::LostWrite);
    assert_ne!(
        done.status.code(),
        Some(0),
        "what is missing at the end is reported all the same"
    );
}

#[test]
fn tls_works_and_never_falls_back_to_plaintext() {
    let file = |name: &str| format!("{}/../tests/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    let store = |name: &str| read_store(&std::fs::read(file(name)).unwrap(), "").unwrap();
    let policy = TlsPolicy {
        clients: ClientAuth::Need,
        versions: Vec::new(),
        ciphers: Vec::new(),
    };
    let acceptor = TlsAcceptor::new(&policy, &store("server.pem"), &store("ca.pem")).unwrap();
    let files = [
        "--tls-ca",
        &file("ca.pem"),
        "--tls-cert",
        &file("alice.pem"),
    ];
    let load = [
        "mixed",
        "-k",
        "50",
        "-c",
        "4",
        "-o",
        "5",
        "-s",
        "40000",
        "--ops",
        "800",
        "--warmup",
        "0",
        "--reply-timeout-ms",
        "30000",
    ];
    let output = run(
        start_with(Fault::None, Some(acceptor)),
        &[&load[..], &files].concat(),
    );
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success() && text.contains("errors       0"),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        !run(start(Fault::None), &[&load[..], &files].concat())
            .status
            .success()
    );
}

#[test]
fn sessions_log_in_by_sasl_or_the_run_ends() {
    expect_of(
        "mixed -k 50 --sasl bob:secret",
        Fault::None,
        0,
        "errors       0",
    );
    expect_of(
        "mixed -k 50 --sasl bob:guessed",
        Fault::None,
        2,
        "--sasl: the server closed the connection",
    );
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/client.toml");
    std::fs::write(file, "[sasl]\nuser = 'bob'\npassword = 'secret'\n").unwrap();
    std::fs::set_permissions(file, PermissionsExt::from_mode(0o600)).unwrap();
    expect_of(
        &format!("mixed -k 50 --client-config {file}"),
        Fault::None,
        0,
        "errors       0",
    );
}

#[test]
fn generators_start_together_and_their_reports_merge() {
    let address = start(Fault::None);
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap();
    let start_at = now().as_secs() + 4;
    let files = ["a", "b"].map(|name| {
        format!(
            "{}/joint-{}-{name}.json",
            env!("CARGO_TARGET_TMPDIR"),
            address.port()
        )
    });
    let generator = |root: &str, file: &str, start_at: u64| {
        let options = format!(
            "write -c 2 -o 1 -k 4 -w 100ms -d 300ms --root {root} --start-at {start_at} --save"
        );
        run(
            address,
            &options.split(' ').chain([file]).collect::<Vec<_>>(),
        )
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| generator("/a", &files[0], start_at));
        for output in [generator("/b", &files[1], start_at), other.join().unwrap()] {
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    });
    assert!(now().as_secs() >= start_at);
    let ops = |json: &[u8]| {
        serde_json::from_slice::<serde_json::Value>(json).unwrap()["all"]["ops"]
            .as_u64()
            .unwrap()
    };
    let merged = Command::new(env!("CARGO_BIN_EXE_falconer-loadgen"))
        .args(["merge", "--json"])
        .args(&files)
        .output()
        .unwrap();
    assert_eq!(
        ops(&merged.stdout),
        files
            .iter()
            .map(|file| ops(&std::fs::read(file).unwrap()))
            .sum::<u64>()
    );
    for (start_at, words) in [(start_at, "s ago"), (start_at * 1000, "exceeds --limit")] {
        let output = generator("/a", &files[0], start_at);
        assert!(
            output.status.code() == Some(2)
                && String::from_utf8_lossy(&output.stderr).contains(words),
            "{output:?}"
        );
    }
}

#[test]
fn a_wrong_xid_ends_the_run() {
    expect(
        Fault::WrongXid,
        1,
        "a reply was lost, duplicated or reordered",
    );
}

#[test]
fn a_missing_response_ends_the_run() {
    expect(Fault::LostReply, 1, "reply");
}

#[test]
fn a_broken_connection_ends_the_run() {
    expect(Fault::Hangup, 1, "connection");
}

#[test]
fn a_lost_write_is_reported() {
    expect(Fault::LostWrite, 1, "version");
}

#[test]
fn a_stale_read_is_reported() {
    expect(Fault::StaleRead, 1, "stale read");
}

#[test]
fn foreign_data_is_reported() {
    expect(Fault::ForeignData, 1, "is not what was written");
}

#[test]
fn error_codes_are_reported() {
    expect(Fault::Refusal, 1, "NoAuth");
}

#[test]
fn a_decreasing_zxid_ends_the_run() {
    expect(Fault::ZxidBack, 1, "zxid-went-back");
}

#[test]
fn a_lost_create_is_reported() {
    expect_of("create", Fault::None, 0, "errors       0");
    expect_of("create", Fault::LostCreate, 1, "was created but is missing");
}

const SEQUENTIAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sequential.toml");

#[test]
fn an_ephemeral_node_that_outlives_its_session_is_reported() {
    expect_of(SEQUENTIAL, Fault::None, 0, "errors       0");
    expect_of(SEQUENTIAL, Fault::LeftBehind, 1, "left-behind");
}

#[test]
fn a_duplicate_sequence_number_is_reported() {
    expect_of(SEQUENTIAL, Fault::RepeatedSequence, 1, "sequence");
}

#[test]
fn a_list_that_lacks_a_child_is_reported() {
    expect_of("listing -k 300", Fault::None, 0, "errors       0");
    expect_of("listing -k 300", Fault::ShortList, 1, "keys were created");
}

const WATCHED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/watched.toml");

#[test]
fn lost_and_duplicate_watch_events_are_reported() {
    let watched = |fault| {
        let output = run(start(fault), &[WATCHED, "--ops", "2000", "--warmup", "0"]);
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    let (code, text) = watched(Fault::None);
    assert!(
        code == Some(0) && text.contains("delivered, 0 lost, 0 duplicated"),
        "{code:?} {text}"
    );
    for (fault, words) in [
        (Fault::LostEvent, "and no event"),
        (Fault::DuplicateEvent, "unexpected or duplicate event"),
    ] {
        let (code, text) = watched(fault);
        assert!(
            code == Some(1) && text.contains(words),
            "{fault:?}: {code:?} {text}"
        );
    }
}

/// A closed loop asks nothing while the server stands still, so nothing is late but what was under
/// way.
#[test]
fn a_pause_shows_in_the_percentiles_of_an_open_loop_only() {
    let report = |options: &str| {
        let options = format!("write -k 50 -c 4 -o 5 -d 5 --warmup 0 --json {options}");
        let output = run(
            start(Fault::Pause),
            &options.split_whitespace().collect::<Vec<_>>(),
        );
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    let open = report("--rate 200 --arrivals constant");
    let closed = report("");
    let p90_us = |latencies: &serde_json::Value| latencies["p90_us"].as_f64().unwrap();
    // A fifth of the time nothing was answered: a tenth of what was due waited for half a second
    // and more.
    let late_us = p90_us(&open["all"]);
    assert!(late_us > 300_000.0, "{}", open["all"]);
    // Only the 20 requests that were in flight took that long after they were sent.
    assert!(p90_us(&open["service"]) < late_us, "{}", open["service"]);
    assert!(p90_us(&closed["all"]) < late_us, "{}", closed["all"]);
    for run in [open, closed] {
        assert!(
            run["longest_stall_ms"].as_f64().unwrap() > 900.0,
            "{}",
            run["longest_stall_ms"]
        );
    }
}

#[test]
fn create_idle_fill_and_clean_work_and_leftover_nodes_need_force() {
    let address = start(Fault::None);
    let json = |arguments: &str| {
        let output = run(
            address,
            &[&arguments.split(' ').collect::<Vec<_>>()[..], &["--json"]].concat(),
        );
        assert!(
            output.status.success(),
            "{arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    assert_eq!(json("create -c 3 -o 2 --ops 300 --warmup 0")["ops"], 300);
    assert_eq!(json("idle -c 20 -d 0.1")["errors"], 0);
    assert_eq!(json("clean")["ops"], 0, "create tidies up");
    let own = std::process::id().to_string();
    let filled = json(&format!("fill -n 2500 -c 2 -o 50 --server-pid {own}"));
    assert_eq!(filled["ops"], 2500);
    assert_eq!(filled["under_way"], 100);
    assert!(
        filled["bytes_per_node"].is_number()
            && filled["server_cpu_us_per_op"].as_f64().unwrap() > 0.0
    );
    let refused = run(address, &["read"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has 3 children"));
    assert_eq!(
        json("write -c 2 -o 2 -k 10 --ops 100 --force")["write"]["ops"],
        100
    );
    assert_eq!(json("clean")["ops"], 1, "a root that existed is kept");
}

#[test]
fn gates_and_baselines_set_the_exit_status_and_reports_are_saved() {
    let address = start(Fault::None);
    let dir = std::env::temp_dir().join(format!("falconer-loadgen-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let file = |name: &str| dir.join(name).display().to_string();
    let load = "write -k 50 -c 2 -o 2 --rate 200 -d 2 --warmup 0 -q";
    let status = |more: &[&str]| {
        let output = run(
            address,
            &[&load.split(' ').collect::<Vec<_>>()[..], more].concat(),
        );
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    let [save, csv, md, hgrm, html] = ["save", "csv", "md", "hgrm", "html"].map(file);
    let files = [
        "--save", &save, "--csv", &csv, "--md", &md, "--hgrm", &hgrm, "--html", &html,
    ];
    assert_eq!(status(&files).0, Some(0));
    for path in [&save, &csv, &md, &hgrm, &html] {
        assert!(std::fs::metadata(path).unwrap().len() > 60, "{path}");
    }
    assert!(
        std::fs::read_to_string(&html)
            .unwrap()
            .contains("Latency by percentile</h2><svg")
    );
    let (code, text) = status(&["--assert", "p50<1us,errors=0"]);
    assert!(
        code == Some(3) && text.contains("FAILED p50<1us"),
        "{code:?} {text}"
    );
    let mut report: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(&save).unwrap()).unwrap();
    report["ops_per_s"] = 1e6.into();
    std::fs::write(&save, report.to_string()).unwrap();
    let (code, text) = status(&["--baseline", &save]);
    assert!(code == Some(3) && text.contains("ops/s"), "{code:?} {text}");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn a_comparison_loads_all_sides_and_fails_if_one_is_faulty() {
    let compare = |fault: Fault| {
        let sides = [
            format!("a={}", start(Fault::None)),
            format!("b={}", start(fault)),
        ];
        let options = "--workload write -k 50 -c 2 -o 2 --ops 300 --warmup 0 --rounds 2";
        let arguments = [
            &["compare", &sides[0], &sides[1]],
            &options.split(' ').collect::<Vec<_>>()[..],
        ]
        .concat();
        let output = Command::new(env!("CARGO_BIN_EXE_falconer-loadgen"))
            .args(arguments)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    let (code, text) = compare(Fault::None);
    assert!(
        code == Some(0) && text.contains("| b / a") && text.contains("x ("),
        "{code:?} {text}"
    );
    assert_eq!(compare(Fault::LostWrite).0, Some(1));
}

#[test]
fn find_max_fails_if_no_rate_meets_the_conditions() {
    let options = |limit: &str| {
        format!("write -k 50 -c 2 -o 2 -d 0.5 --warmup 0 --rate 20 --json --find-max {limit}")
    };
    let address = start(Fault::None);
    let output = run(address, &options("p50<1us").split(' ').collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no rate met the conditions"));
}
