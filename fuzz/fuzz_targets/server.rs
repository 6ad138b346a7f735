//! Runs a whole server against a hostile client. The input scripts what that client sends on
//! several connections, with its timing and fragmentation. The server must not panic and must stay
//! within its limits (`server::check_bounds`). A bystander client on each shard must see no effect
//! on its connection, requests, watches or ephemeral nodes.
#![no_main]

use falconer_fuzz::input::Input;
use falconer_fuzz::server::{self, SHARDS};
use falconer_solo::{SoloClient, SoloServer};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::{ChildFilter, ChildrenPageRequest, ExtensionRequest};
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{AclList, CreateRequest, MultiOps, OPEN_ACL, Request};
use falconer_wire::response::ReplyHeader;
use libfuzzer_sys::fuzz_target;
use std::borrow::Cow;

const OPCODES: &[i32] = &[
    500, 501, 502, 503, 504, 505, 506, 2000, 1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 16, 17,
    18, 19, 21, 22, 100, 101, 103, 104, 105, 106, 107, -11, -10, -12, 0, 20,
];
const PATHS: &[&str] = &[
    "/",
    "/a",
    "/a/b",
    "/c",
    "/c/s-",
    "/quiet",
    "/quiet/n",
    "/quiet/e",
    "/calm",
    "/calm/n",
    "/zookeeper/config",
    "/a/",
    "bad",
    "",
];
/// Maximum number of steps in one script.
const STEPS_MAX: usize = 400;
/// Digest credentials that protect the bystanders' nodes.
const SECRET: &[u8] = b"bystander:4dZ9-kk2Lq-77";

/// A well-behaved client with two ACL-protected nodes: one that it updates, and an ephemeral one.
struct Bystander {
    client: SoloClient,
    changing: String,
    ephemeral: String,
    value: u32,
    xid: i32,
}

impl Bystander {
    fn new(server: &mut SoloServer, shard: usize, base: &str) -> Bystander {
        let client = server::session(server, shard, [0xb5; 16]);
        let changing = format!("{base}/n");
        let ephemeral = format!("{base}/e");
        let mut bystander = Bystander {
            client,
            changing,
            ephemeral,
            value: 0,
            xid: 0,
        };
        server.send(
            client,
            -4,
            &Request::Auth {
                scheme: "digest".into(),
                credentials: Some(SECRET),
            },
        );
        let mut acl = vec![0, 0, 0, 1, 0, 0, 0, 31];
        for text in ["auth", ""] {
            falconer_wire::jute::write_string(&mut acl, text);
        }
        let acl = AclList::from_encoded(&acl).expect("a list of one");
        let persistent = CreateMode::Persistent;
        let ephemeral = CreateMode::Ephemeral;
        for (path, mode) in [
            (base, persistent),
            (&bystander.changing, persistent),
            (&bystander.ephemeral, ephemeral),
        ] {
            server.send(
                client,
                1,
                &Request::Create(CreateRequest {
                    path: path.into(),
                    data: Some(&[0; 4]),
                    acl,
                    mode,
                }),
            );
        }
        server.settle();
        assert!(bystander.frames(server).iter().all(|f| f.0.err == Code::OK));
        bystander
    }

    fn frames(&mut self, server: &mut SoloServer) -> Vec<(ReplyHeader, Vec<u8>)> {
        assert!(
            !server.is_closed(self.client),
            "the bystander's connection was closed"
        );
        let bytes = server.take_received(self.client);
        let mut rest = &bytes[..];
        let mut frames = Vec::new();
        while let Some((len, tail)) = rest.split_first_chunk::<4>() {
            let (frame, tail) = tail.split_at(u32::from_be_bytes(*len) as usize);
            let mut reader = JuteReader::new(frame);
            frames.push((
                ReplyHeader::decode(&mut reader).expect("a header"),
                reader.rest().to_vec(),
            ));
            rest = tail;
        }
        frames
    }

    /// Sends a ping, a read with a watch, a write, a read, and an exists for the ephemeral node.
    /// The responses must arrive in that order, with the watch event before the write's response.
    fn check(&mut self, server: &mut SoloServer) {
        let before = self.value.to_be_bytes();
        let after = (self.value + 1).to_be_bytes();
        let version = self.value as i32;
        self.value += 1;
        self.xid += 4;
        let [read, write, again, alive] = [self.xid, self.xid + 1, self.xid + 2, self.xid + 3];
        let path = || self.changing.as_str().into();
        server.send(self.client, -2, &Request::Ping);
        server.send(
            self.client,
            read,
            &Request::GetData {
                path: path(),
                watch: true,
            },
        );
        server.send(
            self.client,
            write,
            &Request::SetData {
                path: path(),
                data: Some(&after),
                version,
            },
        );
        server.send(
            self.client,
            again,
            &Request::GetData {
                path: path(),
                watch: false,
            },
        );
        server.send(
            self.client,
            alive,
            &Request::Exists {
                path: self.ephemeral.as_str().into(),
                watch: false,
            },
        );
        server.settle();
        let frames = self.frames(server);
        let heads: Vec<_> = frames.iter().map(|f| (f.0.xid, f.0.err)).collect();
        assert_eq!(
            heads,
            [-2, read, -1, write, again, alive].map(|xid| (xid, Code::OK))
        );
        assert_eq!(
            JuteReader::new(&frames[1].1).buffer(),
            Ok(Some(&before[..]))
        );
        assert_eq!(JuteReader::new(&frames[4].1).buffer(), Ok(Some(&after[..])));
    }
}

/// Generates a well-formed request. Requests use few paths, so that they often conflict.
fn plausible(input: &mut Input<'_>, frame: &mut Vec<u8>) {
    let path: Cow<'_, str> = input.pick(PATHS).into();
    let flag = input.u8();
    let number = i32::from(input.u8() as i8);
    let len = usize::from(input.u8());
    let data = (flag & 2 != 0).then(|| input.bytes(len));
    let watch = flag & 1 != 0;
    let create = CreateRequest {
        path: path.clone(),
        data,
        acl: OPEN_ACL,
        mode: number.rem_euclid(8).into(),
    };
    let request = match flag >> 2 & 31 {
        0..=4 => Request::Create(create),
        5 => Request::Create2(create),
        6 => Request::CreateContainer(CreateRequest {
            mode: CreateMode::Container,
            ..create
        }),
        7 => Request::CreateTtl(
            CreateRequest {
                mode: (5 + (number & 1)).into(),
                ..create
            },
            i64::from(number) * 100,
        ),
        8..=10 => Request::Delete {
            path,
            version: number.min(2),
        },
        11 | 12 => Request::SetData {
            path,
            data,
            version: number.clamp(-1, 2),
        },
        13 => Request::GetData { path, watch },
        14 => Request::GetChildren2 { path, watch },
        15 => Request::Exists { path, watch },
        16 => Request::Sync { path },
        17 => Request::AddWatch {
            path,
            mode: number & 3,
        },
        18 => Request::RemoveWatches {
            path,
            kind: number & 7,
        },
        19 => Request::SetAcl {
            path,
            acl: OPEN_ACL,
            version: -1,
        },
        20 => Request::CloseSession,
        21 => Request::GetEphemerals { prefix: path },
        22 => Request::Auth {
            scheme: "digest".into(),
            credentials: Some(input.bytes(len)),
        },
        23 => Request::WhoAmI,
        24 => Request::GetAllChildrenNumber { path },
        25 => Request::GetAcl { path },
        26 => Request::GetChildren { path, watch },
        27 => Request::Ping,
        28 => Request::Extension(extension(input.u8(), path, create, number, watch)),
        _ => return multi(input, frame),
    };
    request.encode_frame(i32::from(input.u8()), frame);
}

/// Generates a request from Falconer's protocol extensions.
fn extension<'a>(
    which: u8,
    path: Cow<'a, str>,
    create: CreateRequest<'a>,
    number: i32,
    watch: bool,
) -> ExtensionRequest<'a> {
    let version = number.clamp(-1, 2);
    let filter = [
        ChildFilter::All,
        ChildFilter::Persistent,
        ChildFilter::Ephemeral,
    ][number.rem_euclid(3) as usize];
    match which % 8 {
        0 | 1 => ExtensionRequest::RemoveRecursive {
            path,
            nodes_max: number.rem_euclid(8) as u32,
        },
        2 => ExtensionRequest::CreateIfNotExists(create),
        3 => ExtensionRequest::TryRemove { path, version },
        4 => ExtensionRequest::FilteredList {
            path,
            watch,
            filter,
        },
        5 => ExtensionRequest::ListWithStatsAndData {
            path,
            watch,
            filter,
            stats: number & 1 != 0,
            data: number & 2 != 0,
        },
        6 => ExtensionRequest::CheckNotExists { path, version },
        _ => ExtensionRequest::ChildrenPage(ChildrenPageRequest {
            path,
            after: "a".into(),
            names_max: number,
            bytes_max: 0,
            watch,
        }),
    }
}

/// Generates a multi of writes on the same few paths.
fn multi(input: &mut Input<'_>, frame: &mut Vec<u8>) {
    let mut ops = Vec::new();
    let count = input.u8() % 6;
    let paths: Vec<&str> = (0..count).map(|_| input.pick(PATHS)).collect();
    for path in &paths {
        let version = i32::from(input.u8() as i8).clamp(-1, 2);
        ops.push(match input.u8() % 8 {
            0 | 1 => Request::Create(CreateRequest {
                path: (*path).into(),
                data: None,
                acl: OPEN_ACL,
                mode: version.rem_euclid(4).into(),
            }),
            2 => Request::Delete {
                path: (*path).into(),
                version,
            },
            3 => Request::SetData {
                path: (*path).into(),
                data: Some(b"m"),
                version,
            },
            4 => Request::Extension(ExtensionRequest::RemoveRecursive {
                path: (*path).into(),
                nodes_max: 9,
            }),
            5 => Request::Extension(ExtensionRequest::CheckNotExists {
                path: (*path).into(),
                version,
            }),
            6 => Request::Extension(ExtensionRequest::TryRemove {
                path: (*path).into(),
                version,
            }),
            _ => Request::Check {
                path: (*path).into(),
                version,
            },
        });
    }
    let raw = MultiOps::encode_ops(&ops);
    Request::Multi(MultiOps::from_encoded(&raw).expect("a multi of writes")).encode_frame(9, frame);
}

/// Generates a frame with a known opcode and an arbitrary body.
fn half_known(input: &mut Input<'_>, frame: &mut Vec<u8>) {
    let op = input.pick(OPCODES);
    let len = usize::from(input.u8());
    let body = input.bytes(len);
    frame.extend_from_slice(&(8 + body.len() as i32).to_be_bytes());
    frame.extend_from_slice(&[0, 0, 0, 5]);
    frame.extend_from_slice(&op.to_be_bytes());
    frame.extend_from_slice(body);
}

struct Hostile {
    clients: [SoloClient; 3],
    sessions: [i64; 3],
}

impl Hostile {
    fn step(
        &mut self,
        server: &mut SoloServer,
        bystanders: &mut [Bystander],
        input: &mut Input<'_>,
    ) {
        let choice = input.u8();
        let who = usize::from(choice >> 6) % 3;
        let client = self.clients[who];
        let mut frame = Vec::new();
        match choice & 15 {
            0..=5 => plausible(input, &mut frame),
            6 | 7 => half_known(input, &mut frame),
            8 => {
                let len = usize::from(input.u8());
                frame.extend_from_slice(input.bytes(len));
            }
            9 => server.settle(),
            10 => {
                server.wait(u64::from(input.u8()) * 20);
                for bystander in bystanders.iter_mut() {
                    bystander.check(server);
                }
            }
            11 => {
                for bystander in bystanders.iter_mut() {
                    bystander.check(server);
                }
            }
            12 => {
                server.hang_up(client);
                self.clients[who] =
                    server.accept(usize::from(input.u8()) % SHARDS, [1 + who as u8; 16]);
            }
            13 => {
                let [session, password] = [
                    self.sessions[usize::from(input.u8()) % 3],
                    i64::from(input.u8()),
                ];
                let session = if password & 1 == 0 { session } else { 0 };
                let entropy = [1 + who as u8; 16];
                if let Some((fresh, session)) = server::connect(
                    server,
                    usize::from(input.u8()) % SHARDS,
                    session,
                    entropy,
                    entropy,
                ) {
                    self.clients[who] = fresh;
                    self.sessions[who] = session;
                }
            }
            14 => server.listen(client, false),
            _ => server.listen(client, true),
        }
        let split = usize::from(choice >> 4 & 3) * frame.len() / 4;
        for piece in [&frame[..split], &frame[split..]] {
            server.receive(client, piece);
            server.act();
            server::check_bounds(server);
        }
    }
}

fuzz_target!(|data: &[u8]| {
    let mut server = server::start(1, false);
    let mut bystanders =
        [(0, "/quiet"), (1, "/calm")].map(|(shard, base)| Bystander::new(&mut server, shard, base));
    let connected = [0, 1, 0].map(|shard| {
        server::connect(&mut server, shard, 0, [0; 16], [shard as u8 + 1; 16])
            .expect("a new session")
    });
    let mut hostile = Hostile {
        clients: connected.map(|c| c.0),
        sessions: connected.map(|c| c.1),
    };
    let mut input = Input(data);
    for _ in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        hostile.step(&mut server, &mut bystanders, &mut input);
    }
    bystanders
        .iter_mut()
        .for_each(|bystander| bystander.check(&mut server));
});
