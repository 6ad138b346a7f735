//! A server whose tree and clients are large in chosen dimensions.

use falconer_core::acl::AuthConfig;
use falconer_core::feed::FeedHub;
use falconer_core::keeper::KeeperProfile;
use falconer_core::prepare::PrepareConfig;
use falconer_core::sequencer::SequencerConfig;
use falconer_core::shard::ShardConfig;
use falconer_core::shard::bounds::ShardLimits;
use falconer_solo::{SoloClient, SoloConfig, SoloServer};
use falconer_wire::feed::opcode::FEED;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::opcode;
use std::sync::Arc;

/// What a sender controls.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Dimension {
    Name,
    Depth,
    Children,
    Value,
    Acl,
    Identity,
    Repetition,
}

/// The dimensions that are large.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape(Dimension, Dimension);

impl Shape {
    /// Returns each dimension alone and with each other one.
    pub(super) fn all() -> impl Iterator<Item = Shape> {
        use Dimension::*;
        const ALL: [Dimension; 7] = [Name, Depth, Children, Value, Acl, Identity, Repetition];
        (0..ALL.len()).flat_map(|first| {
            ALL[first..]
                .iter()
                .map(move |second| Shape(ALL[first], *second))
        })
    }

    pub(super) fn is_pair(self) -> bool {
        self.0 != self.1
    }

    pub(super) fn size(self, dimension: Dimension) -> usize {
        let large = match dimension {
            Dimension::Name | Dimension::Value => 40_000,
            Dimension::Depth => 200,
            Dimension::Children | Dimension::Acl => 900,
            Dimension::Identity => 60_000,
            Dimension::Repetition => 5000,
        };
        if dimension == self.0 || dimension == self.1 {
            large
        } else {
            1
        }
    }
}

pub(super) fn int(number: i32) -> Vec<u8> {
    number.to_be_bytes().into()
}

pub(super) fn text(text: impl AsRef<[u8]>) -> Vec<u8> {
    [&int(text.as_ref().len() as i32), text.as_ref()].concat()
}

pub(super) fn frame(op: i32, record: &[u8]) -> Vec<u8> {
    text([&int(1), &int(op), record].concat())
}

/// Returns the ancestors of `path` below the root, and then `path`.
pub(super) fn levels(path: &str) -> Vec<String> {
    let ends = path.match_indices('/').skip(1).map(|(at, _)| at);
    ends.chain([path.len()])
        .map(|end| path[..end].into())
        .collect()
}

/// The record that starts a recursive feed, from now or with a snapshot.
pub(super) fn feed_record(path: &str, with_snapshot: bool) -> Vec<u8> {
    [text(path), vec![1, with_snapshot.into()], vec![0; 32]].concat()
}

pub(super) struct World {
    pub(super) server: SoloServer,
    pub(super) shape: Shape,
    /// A node with children, which have the large values and ACLs.
    pub(super) parent: String,
    /// Has a feed and a recursive watch of the whole tree, if the features are on.
    pub(super) bystander: SoloClient,
}

impl World {
    /// `has_features`: enables the audit log, the feed, watch replay, linearizable reads and TTL
    /// nodes, and sets a quota on each level.
    pub(super) fn new(shape: Shape, has_features: bool, bounds: ShardLimits) -> World {
        let auth = AuthConfig {
            digest_enabled: true,
            ..AuthConfig::default()
        };
        let shard_config = ShardConfig {
            auth: auth.clone(),
            bounds,
            audit: has_features.then(|| "zk".into()),
            linearizable_reads: has_features,
            session_timeout_ms_max: i32::MAX,
            watch_replay: has_features,
            keeper: KeeperProfile {
                has_ttl_nodes: has_features,
                ..KeeperProfile::default()
            },
            ..ShardConfig::default()
        };
        let prepare = PrepareConfig {
            auth,
            extended_types_enabled: has_features,
            enforce_quota: has_features,
            ..PrepareConfig::default()
        };
        let node = SequencerConfig {
            prepare,
            ..SequencerConfig::alone(shard_config.server, 1)
        };
        let hub = Arc::new(FeedHub::new(falconer_core::feed::FeedConfig {
            always_buffer: has_features,
            ..Default::default()
        }));
        hub.limit_copies(1 << 20);
        let mut server = SoloServer::start(SoloConfig {
            feed: hub,
            ..SoloConfig::new(shard_config, node)
        });
        let bystander = server.accept(0, [1; 16]);
        server.shake_hands(bystander, 0, &[0; 16], 3_600_000);
        let mut world = World {
            server,
            shape,
            parent: String::new(),
            bystander,
        };
        let builder = world.connect();
        let depth = shape.size(Dimension::Depth);
        for level in 1..=depth {
            world.parent += &format!(
                "/{}",
                "n".repeat(if level == depth {
                    shape.size(Dimension::Name)
                } else {
                    1
                })
            );
            world.exchange(
                builder,
                &frame(
                    opcode::CREATE,
                    &[text(&world.parent), text(""), world.acl(1), int(0)].concat(),
                ),
            );
        }
        if has_features {
            world.limit_each_level(builder, &world.parent.clone());
        }
        let create = |number| {
            frame(
                opcode::CREATE,
                &world.create_record(&format!("{}/{number}", world.parent), 0),
            )
        };
        let creates: Vec<u8> = (0..shape.size(Dimension::Children))
            .flat_map(create)
            .collect();
        world.exchange(builder, &creates);
        assert_eq!(
            world.server.shards[0]
                .state()
                .find(&world.parent)
                .unwrap()
                .num_children() as usize,
            shape.size(Dimension::Children)
        );
        if has_features {
            world.exchange(
                bystander,
                &[
                    frame(FEED, &feed_record("/", false)),
                    frame(opcode::ADD_WATCH, &[text("/"), int(1)].concat()),
                ]
                .concat(),
            );
        }
        world
    }

    /// Creates nodes without data that every client may change.
    pub(super) fn create_all(&mut self, client: SoloClient, paths: &[String]) {
        let create = |path| {
            let record = [text(path), text(""), self.acl(1), int(0)].concat();
            frame(opcode::CREATE, &record)
        };
        let creates: Vec<u8> = paths.iter().flat_map(create).collect();
        assert_eq!(self.exchange(client, &creates).0, vec![0; paths.len()]);
    }

    /// Sets a quota on `path` and on each of its ancestors.
    pub(super) fn limit_each_level(&mut self, client: SoloClient, path: &str) {
        let mut paths = Vec::new();
        for top in levels(path) {
            let home = format!("/zookeeper/quota{top}");
            paths.extend(
                ["", "/zookeeper_limits", "/zookeeper_stats"].map(|name| home.clone() + name),
            );
        }
        self.create_all(client, &paths);
        let quota = self.server.shards[0].state().quota(path);
        assert_eq!(quota.map(|quota| quota.top), Some(path));
    }

    /// Opens a session, with a large identity if the shape has one.
    pub(super) fn connect(&mut self) -> SoloClient {
        let client = self.server.accept(0, [1; 16]);
        assert_ne!(self.server.shake_hands(client, 0, &[0; 16], 3_600_000), 0);
        self.exchange(client, &frame(opcode::AUTH, &self.auth_record()));
        client
    }

    pub(super) fn auth_record(&self) -> Vec<u8> {
        [
            int(0),
            text("digest"),
            text("u".repeat(self.shape.size(Dimension::Identity)) + ":x"),
        ]
        .concat()
    }

    /// Returns an ACL whose last entry permits everything to every client.
    pub(super) fn acl(&self, entries: usize) -> Vec<u8> {
        let others = (1..entries)
            .flat_map(|number| [int(31), text("digest"), text(format!("{number}:x"))].concat());
        [
            int(entries as i32),
            others.collect(),
            int(31),
            text("world"),
            text("anyone"),
        ]
        .concat()
    }

    pub(super) fn value(&self) -> Vec<u8> {
        text(vec![7; self.shape.size(Dimension::Value)])
    }

    pub(super) fn create_record(&self, path: &str, mode: i32) -> Vec<u8> {
        [
            text(path),
            self.value(),
            self.acl(self.shape.size(Dimension::Acl)),
            int(mode),
        ]
        .concat()
    }

    /// Sends frames and runs the server until it has answered them. Returns the error code of each
    /// response, and the number of bytes that all clients have received.
    pub(super) fn exchange(&mut self, client: SoloClient, frames: &[u8]) -> (Vec<i32>, usize) {
        const LAST_XID: i32 = i32::MAX;
        let last = text(
            [
                int(LAST_XID),
                int(opcode::GET_ALL_CHILDREN_NUMBER),
                text("/"),
            ]
            .concat(),
        );
        let mut chunks = frames.chunks(64 << 10).chain([&last[..]]);
        let mut input = Vec::new();
        let mut codes = Vec::new();
        let mut bytes = 0;
        let mut is_answered = false;
        while !self.server.is_closed(client) {
            let shard = &mut self.server.shards[0];
            if shard
                .conns()
                .any(|conn| conn.id == client.conn && !conn.paused)
                && let Some(chunk) = chunks.next()
            {
                shard.receive(client.conn, chunk);
            }
            self.server.wait(10);
            self.server.shards[0].take_compact_audit_lines();
            let received = self.server.take_received(client);
            let step_bytes = received.len() + self.server.take_received(self.bystander).len();
            if is_answered && step_bytes == 0 {
                break;
            }
            bytes += step_bytes;
            input.extend(received);
            let mut reader = JuteReader::new(&input);
            let mut used = 0;
            while let Ok(Some(response)) = reader.buffer() {
                let field =
                    |at: usize| i32::from_be_bytes(response[at..at + 4].try_into().unwrap());
                is_answered |= field(0) == LAST_XID;
                codes.extend((field(0) == 1).then(|| field(12)));
                used = input.len() - reader.rest().len();
            }
            input.drain(..used);
        }
        (codes, bytes)
    }
}
