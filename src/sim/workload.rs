//! Generates client requests: every opcode, on few paths so that clients conflict. Each client
//! draws which request classes it uses and how often (swarm testing).

use crate::large_tree;
use crate::model::access::SUPER;
use crate::model::old_tree;
use crate::plan::WorkloadFocus;
use crate::request::{ReconfigSpec, SimNodeData, SimRequest};
use falconer_tree::replacement::PARTS;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::opcode as extension;
use falconer_wire::random::SimRng;
use falconer_wire::record::Acl;
use falconer_wire::request::opcode;
use falconer_wire::zxid::Zxid;
use std::cell::Cell;

/// Classes of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestClass {
    Create,
    Ephemeral,
    Sequential,
    Container,
    Ttl,
    Delete,
    /// The extensions that are transactions.
    IfNotExists,
    TryRemove,
    RemoveTree,
    Set,
    Get,
    Exists,
    Children,
    GetAcl,
    SetAcl,
    Multi,
    MultiRead,
    Ephemerals,
    AllChildren,
    WhoAmI,
    Sync,
    Ping,
    AddWatch,
    RemoveWatches,
    CheckWatches,
    Auth,
    Reconfig,
    Lead,
    Close,
    /// An operation on the linearizability register.
    Register,
    /// One step of a tree restore.
    Restore,
    /// A create in the wide and deep subtree.
    Grow,
}

/// All classes, with their relative weights when enabled.
const CLASSES: [(RequestClass, u32); 30] = [
    (RequestClass::Create, 12),
    (RequestClass::Ephemeral, 8),
    (RequestClass::Sequential, 8),
    (RequestClass::Container, 2),
    (RequestClass::Ttl, 2),
    (RequestClass::Delete, 12),
    (RequestClass::IfNotExists, 2),
    (RequestClass::TryRemove, 2),
    (RequestClass::RemoveTree, 2),
    (RequestClass::Set, 14),
    (RequestClass::Get, 20),
    (RequestClass::Exists, 8),
    (RequestClass::Children, 8),
    (RequestClass::GetAcl, 2),
    (RequestClass::SetAcl, 2),
    (RequestClass::Multi, 6),
    (RequestClass::MultiRead, 2),
    (RequestClass::Ephemerals, 1),
    (RequestClass::AllChildren, 1),
    (RequestClass::WhoAmI, 1),
    (RequestClass::Sync, 2),
    (RequestClass::Ping, 2),
    (RequestClass::AddWatch, 2),
    (RequestClass::RemoveWatches, 1),
    (RequestClass::CheckWatches, 1),
    (RequestClass::Auth, 1),
    (RequestClass::Reconfig, 1),
    (RequestClass::Lead, 1),
    (RequestClass::Close, 1),
    (RequestClass::Register, 6),
];

const PATHS: [&str; 14] = [
    "/a", "/b", "/c", "/a/x", "/a/y", "/a/x/p", "/b/x", "/e", "/e/x", "/k", "/k/x", "/t", "/t/x",
    "/q",
];

/// Invalid, reserved and nonexistent paths.
const ODD_PATHS: [&str; 13] = [
    "",
    "a",
    "/a/",
    "//",
    "/a//b",
    "/.",
    "/a/..",
    "/a\0b",
    "/\u{1}",
    "/zookeeper",
    "/zookeeper/config",
    "/",
    "/nowhere/x",
];

/// The request mix of one client.
#[derive(Clone, Debug)]
pub(crate) struct RequestMix {
    weights: [u32; CLASSES.len()],
    /// Percentage of requests that use one of `ODD_PATHS`.
    odd_percent: usize,
    watch_percent: usize,
    /// Number of servers, including non-members.
    pub servers: u16,
    /// The client repeatedly restores an old tree.
    restores: bool,
    /// The number of `Grow` requests so far, if the client makes any.
    grown: Option<Cell<usize>>,
}

impl RequestMix {
    /// Draws a request mix. Each class is disabled in a quarter of the mixes and five times as
    /// frequent in an eighth.
    pub(crate) fn roll(focus: WorkloadFocus, id: u64, rng: &mut SimRng) -> RequestMix {
        if focus == WorkloadFocus::Registers && id % 2 == 1 {
            return RequestMix::only(&[
                RequestClass::Register,
                RequestClass::Sync,
                RequestClass::Get,
            ]);
        }
        let mut weights = CLASSES.map(|(class, weight)| match rng.below(8) {
            _ if focus == WorkloadFocus::Registers
                && matches!(class, RequestClass::Register | RequestClass::Sync) =>
            {
                100
            }
            // A restore would delete the register outside its checked history.
            _ if focus == WorkloadFocus::Restores && class == RequestClass::Register => 0,
            _ if focus == WorkloadFocus::Permissions
                && matches!(class, RequestClass::Auth | RequestClass::SetAcl) =>
            {
                20
            }
            0 | 1 => 0,
            2 => weight * 5,
            _ => weight,
        });
        let restores = focus == WorkloadFocus::Restores && id == 0;
        let grown = (focus == WorkloadFocus::LargeTree).then(Cell::default);
        if weights.iter().sum::<u32>() == 0 {
            weights[0] = 1;
        }
        RequestMix {
            weights,
            odd_percent: *rng.pick(&[0, 2, 10]),
            watch_percent: *rng.pick(&[0, 30, 60, 90]),
            servers: 1,
            restores,
            grown,
        }
    }

    /// Returns a mix of `classes` with equal weights.
    pub(crate) fn only(classes: &[RequestClass]) -> RequestMix {
        RequestMix {
            weights: CLASSES.map(|(class, _)| u32::from(classes.contains(&class))),
            odd_percent: 0,
            watch_percent: 20,
            servers: 1,
            restores: false,
            grown: None,
        }
    }

    /// Returns an operator's mix: reconfigurations, leadership transfers and config reads.
    pub(crate) fn of_operator(servers: u16) -> RequestMix {
        let weight = |class| match class {
            RequestClass::Reconfig | RequestClass::Lead | RequestClass::Auth => 1,
            RequestClass::Get => 20,
            _ => 0,
        };
        RequestMix {
            weights: CLASSES.map(|(class, _)| weight(class)),
            servers,
            ..RequestMix::only(&[])
        }
    }

    /// Returns a random reconfiguration, occasionally without any voter.
    fn intent(&self, rng: &mut SimRng) -> ReconfigSpec {
        let all = rng.chance(60);
        let mut joining = Vec::new();
        let mut leaving = Vec::new();
        for server in 1..=self.servers {
            match rng.below(8) {
                0..4 if all => joining.push((server, false)),
                4 => joining.push((server, true)),
                5 if !all => joining.push((server, false)),
                6 if !all => leaving.push(server),
                7 if !all && server == 1 => joining.push((ReconfigSpec::MALFORMED, true)),
                _ => {}
            }
        }
        ReconfigSpec {
            all,
            joining,
            leaving,
            version: if rng.chance(90) {
                -1
            } else {
                Zxid::new(1, 1).into()
            },
        }
    }

    pub(crate) fn pick(&self, rng: &mut SimRng) -> RequestClass {
        if self.restores && rng.chance(40) {
            return RequestClass::Restore;
        }
        if self.grown.is_some() && rng.chance(40) {
            return RequestClass::Grow;
        }
        let mut left = rng.below(self.weights.iter().sum::<u32>() as usize) as u32;
        for ((class, _), weight) in CLASSES.iter().zip(&self.weights) {
            if left < *weight {
                return *class;
            }
            left -= weight;
        }
        unreachable!("the draw is below the total weight")
    }

    /// Returns a random request of `class`, or `None` if the class is not a single request.
    /// `recent` holds paths that the client created.
    pub(crate) fn ask(
        &self,
        class: RequestClass,
        rng: &mut SimRng,
        recent: &[String],
    ) -> Option<SimRequest> {
        use CreateMode::*;
        let path = self.path(rng, recent);
        let watch = rng.chance(self.watch_percent);
        let version = if rng.chance(70) {
            -1
        } else {
            rng.below(3) as i32
        };
        Some(match class {
            RequestClass::Create => create(
                rng,
                *rng.clone().pick(&[opcode::CREATE, opcode::CREATE2]),
                path,
                Persistent,
                0,
            ),
            RequestClass::Ephemeral => create(rng, opcode::CREATE, path, Ephemeral, 0),
            RequestClass::Sequential => {
                let prefix = *rng.pick(&["/q/", "/a/s-", "/b/s-", "/q/lock-"]);
                let mode = *rng.pick(&[PersistentSequential, EphemeralSequential]);
                create(
                    rng,
                    *rng.clone().pick(&[opcode::CREATE, opcode::CREATE2]),
                    prefix.into(),
                    mode,
                    0,
                )
            }
            RequestClass::Container => {
                let mode = *rng.pick(&[Container, Container, Container, Persistent]);
                create(rng, opcode::CREATE_CONTAINER, path, mode, 0)
            }
            RequestClass::Ttl => {
                let (mode, ttl_ms) = *rng.pick(&[
                    (Ttl, 200),
                    (Ttl, 5_000),
                    (TtlSequential, 1_000),
                    (Ttl, 0),
                    (Persistent, 10),
                    (Unknown(7), 10),
                ]);
                create(rng, opcode::CREATE_TTL, path, mode, ttl_ms)
            }
            RequestClass::Delete => SimRequest::Delete { path, version },
            RequestClass::IfNotExists => {
                let mode = *rng.pick(&[Persistent, Persistent, Ephemeral, PersistentSequential]);
                create(rng, extension::CREATE_IF_NOT_EXISTS, path, mode, 0)
            }
            RequestClass::TryRemove => SimRequest::TryRemove { path, version },
            RequestClass::RemoveTree => SimRequest::RemoveRecursive {
                path,
                nodes_max: *rng.pick(&[1, 2, 4, 1000, -1]),
            },
            RequestClass::Set => SimRequest::SetData {
                path,
                data: data(rng),
                version,
            },
            RequestClass::Get => SimRequest::GetData { path, watch },
            RequestClass::Exists => SimRequest::Exists { path, watch },
            RequestClass::Children => {
                if rng.chance(50) {
                    SimRequest::GetChildren { path, watch }
                } else {
                    SimRequest::GetChildren2 { path, watch }
                }
            }
            RequestClass::GetAcl => SimRequest::GetAcl { path },
            // Keep the root's ACL, or no more nodes could be created.
            RequestClass::SetAcl if path == "/" => SimRequest::GetAcl { path },
            RequestClass::SetAcl => SimRequest::SetAcl {
                path,
                acl: acl(rng),
                version,
            },
            RequestClass::Multi => SimRequest::Multi(
                (0..rng.below(5))
                    .map(|_| self.in_multi(rng, recent))
                    .collect(),
            ),
            RequestClass::MultiRead => SimRequest::MultiRead(
                (0..rng.below(4))
                    .map(|_| self.in_multi_read(rng, recent))
                    .collect(),
            ),
            RequestClass::Ephemerals => SimRequest::GetEphemerals {
                prefix: rng
                    .pick(&["", "/", "/a", "/e", " ", " /\u{1}", "\u{a0}"])
                    .to_string(),
            },
            RequestClass::AllChildren => SimRequest::GetAllChildrenNumber { path },
            RequestClass::WhoAmI => SimRequest::WhoAmI,
            RequestClass::Sync => SimRequest::Sync { path },
            RequestClass::Ping => SimRequest::Ping,
            RequestClass::AddWatch => SimRequest::AddWatch {
                path,
                mode: *rng.pick(&[0, 1, 1, 0, 2]),
            },
            RequestClass::RemoveWatches => SimRequest::RemoveWatches {
                path,
                kind: rng.below(7) as i32,
            },
            RequestClass::CheckWatches => SimRequest::CheckWatches {
                path,
                kind: rng.below(7) as i32,
            },
            RequestClass::Auth => SimRequest::Auth {
                credentials: rng
                    .pick(&[&b"bob:secret"[..], b"eve:x", b"bare", SUPER])
                    .to_vec(),
            },
            RequestClass::Reconfig => SimRequest::Reconfig(self.intent(rng)),
            RequestClass::Lead => SimRequest::Lead {
                server: 1 + rng.below(usize::from(self.servers)) as u16,
            },
            RequestClass::Close => SimRequest::CloseSession,
            RequestClass::Restore => restore(rng),
            RequestClass::Grow => large_tree::grow(
                self.grown
                    .as_ref()
                    .map(|grown| grown.replace(grown.get() + 1))?,
                rng,
            ),
            RequestClass::Register => return None,
        })
    }

    fn path(&self, rng: &mut SimRng, recent: &[String]) -> String {
        match rng.below(100) {
            roll if roll < self.odd_percent => rng.pick(&ODD_PATHS).to_string(),
            roll if roll < 25 && !recent.is_empty() => rng.pick(recent).clone(),
            _ => rng.pick(&PATHS).to_string(),
        }
    }

    fn in_multi(&self, rng: &mut SimRng, recent: &[String]) -> SimRequest {
        let class = *rng.pick(&[
            RequestClass::Create,
            RequestClass::Create,
            RequestClass::Ephemeral,
            RequestClass::Set,
            RequestClass::Delete,
            RequestClass::Sequential,
            RequestClass::Ttl,
            RequestClass::IfNotExists,
            RequestClass::TryRemove,
            RequestClass::RemoveTree,
        ]);
        if rng.chance(15) {
            return SimRequest::Check {
                path: self.path(rng, recent),
                version: rng.below(3) as i32 - 1,
            };
        }
        self.ask(class, rng, recent)
            .expect("each of these classes is a single request")
    }

    fn in_multi_read(&self, rng: &mut SimRng, recent: &[String]) -> SimRequest {
        let path = self.path(rng, recent);
        let watch = rng.chance(20);
        if rng.chance(50) {
            SimRequest::GetData { path, watch }
        } else {
            SimRequest::GetChildren { path, watch }
        }
    }
}

/// Returns a random restore step, regardless of whether the earlier steps were done.
fn restore(rng: &mut SimRng) -> SimRequest {
    let records = old_tree::records();
    let cut = 100;
    let (path, data, mode) = match rng.below(4) {
        0 => (PARTS.to_owned(), &[][..], CreateMode::Persistent),
        1 => (format!("{PARTS}/1"), &records[..cut], CreateMode::Ephemeral),
        2 => (format!("{PARTS}/2"), &records[cut..], CreateMode::Ephemeral),
        _ => return SimRequest::Replace,
    };
    SimRequest::Create {
        op: opcode::CREATE,
        path,
        data: Some(data.to_vec()),
        acl: open(),
        mode,
        ttl_ms: 0,
    }
}

fn create(rng: &mut SimRng, op: i32, path: String, mode: CreateMode, ttl_ms: i64) -> SimRequest {
    let acl = if rng.chance(90) { open() } else { acl(rng) };
    let mode = match rng.chance(1) {
        true if op == opcode::CREATE_TTL => CreateMode::Unknown(9),
        // Inside a multi, ZooKeeper fails to decode an unknown mode. That of createTTL is validated
        // later.
        true => CreateMode::Container,
        false => mode,
    };
    SimRequest::Create {
        op,
        path,
        data: data(rng),
        acl,
        mode,
        ttl_ms,
    }
}

fn data(rng: &mut SimRng) -> SimNodeData {
    let len = match rng.below(50) {
        0..5 => return None,
        5 => 0,
        6 => 2000,
        _ => rng.below(40),
    };
    let mut bytes = rng.roll().to_be_bytes().to_vec();
    bytes.resize(len, 7);
    Some(bytes)
}

pub(crate) fn open() -> Vec<Acl> {
    vec![entry(31, "world", "anyone")]
}

fn entry(perms: i32, scheme: &str, id: &str) -> Acl {
    Acl {
        perms,
        scheme: scheme.into(),
        id: id.into(),
    }
}

fn acl(rng: &mut SimRng) -> Vec<Acl> {
    match rng.below(10) {
        0 => vec![],
        1 => vec![entry(31, "world", "everybody")],
        2 => vec![entry(1, "world", "anyone")],
        3 => vec![entry(31, "auth", "")],
        4 => vec![
            entry(31, "auth", ""),
            entry(1, "world", "anyone"),
            entry(1, "world", "anyone"),
        ],
        5 => vec![entry(31, "ip", "127.0.0.0/8")],
        6 => vec![entry(1, "ip", "10.0.0.1"), entry(16, "world", "anyone")],
        7 => vec![entry(31, "digest", "bob:"), entry(1, "world", "anyone")],
        8 => vec![entry(30, "world", "anyone"), entry(1, "digest", "bob:hash")],
        _ => open(),
    }
}
