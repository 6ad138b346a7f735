//! The consumer's side of a change feed: turns the server's messages into events, and tracks where
//! the next connection must start.
//!
//! The start advances only together with the events that lead up to it, so a reconnect neither
//! skips nor repeats an event.

use falconer_wire::feed::{
    FeedChange, FeedChangeKind, FeedError, FeedMessage, FeedPosition, FeedStart,
};
use falconer_wire::record::Stat;
use falconer_wire::zxid::Zxid;
use std::collections::VecDeque;

/// A change of one node, with the node's data and Stat immediately after it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeUpdate {
    pub kind: FeedChangeKind,
    pub path: String,
    /// `None` for null data, and if there is no Stat.
    pub data: Option<Vec<u8>>,
    /// `None` if the node was deleted, or the consumer may no longer read it.
    pub stat: Option<Stat>,
}

/// The next item of a change feed. A feed that starts at an event's position continues with the
/// event after it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FeedEvent {
    /// All readable nodes as of `position`, parents first. It is the first event of a feed that
    /// starts with a snapshot.
    Snapshot {
        position: FeedPosition,
        nodes: Vec<NodeUpdate>,
    },
    /// The changes of one transaction. `time_ms` is the leader's clock, in milliseconds since the
    /// Unix epoch.
    Changes {
        position: FeedPosition,
        time_ms: i64,
        changes: Vec<NodeUpdate>,
    },
    /// There are no further changes up to `position`. Saving it keeps an idle consumer's checkpoint
    /// from becoming too old.
    Progress { position: FeedPosition },
    /// No server can continue the feed at the moment. The consumer keeps trying, and its next event
    /// shows that it has succeeded.
    Disconnected { reason: String },
}

impl FeedEvent {
    /// Returns the position to save once the event is processed.
    pub fn position(&self) -> Option<FeedPosition> {
        match self {
            FeedEvent::Snapshot { position, .. }
            | FeedEvent::Changes { position, .. }
            | FeedEvent::Progress { position } => Some(*position),
            FeedEvent::Disconnected { .. } => None,
        }
    }
}

/// Parses `now`, `snapshot`, a position, or a zxid in decimal or with the prefix `0x`.
pub fn parse_feed_start(text: &str) -> Result<FeedStart, String> {
    let zxid = text
        .strip_prefix("0x")
        .map_or_else(|| text.parse().map(Zxid), Zxid::from_hex);
    match (text, zxid, text.parse()) {
        ("now", ..) => Ok(FeedStart::Now),
        ("snapshot", ..) => Ok(FeedStart::Snapshot),
        (_, Ok(zxid), _) => Ok(FeedStart::Zxid(zxid)),
        (_, _, Ok(position)) => Ok(FeedStart::Position(position)),
        _ => Err("expected now, snapshot, a zxid such as 0x100000007, or a position from an earlier feed".into()),
    }
}

/// The state of a feed that outlives its connections.
pub struct FeedCursor {
    start: FeedStart,
    /// Removed from every path; empty or starting with `/`.
    chroot: String,
    /// The part of the snapshot that the current connection has received.
    snapshot: Vec<NodeUpdate>,
    events: VecDeque<FeedEvent>,
}

impl FeedCursor {
    pub fn new(start: FeedStart, chroot: &str) -> FeedCursor {
        FeedCursor {
            start,
            chroot: chroot.into(),
            snapshot: Vec::new(),
            events: VecDeque::new(),
        }
    }

    /// Returns the start for a new connection. An incomplete snapshot is discarded, because it
    /// cannot be resumed.
    pub fn restart(&mut self) -> FeedStart {
        self.snapshot = Vec::new();
        self.start
    }

    /// Queues the events of a message. Fails if the message ends the feed.
    pub fn on_message(&mut self, message: FeedMessage<'_>) -> Result<(), FeedError> {
        match message {
            FeedMessage::Error(error) => return Err(error),
            FeedMessage::Snapshot { nodes, .. } => {
                let nodes = self.updates(&nodes);
                self.snapshot.extend(nodes);
            }
            FeedMessage::Changes { position, groups } => {
                if self.start == FeedStart::Snapshot {
                    self.events.push_back(FeedEvent::Snapshot {
                        position,
                        nodes: std::mem::take(&mut self.snapshot),
                    });
                } else {
                    for group in &groups {
                        let changes = self.updates(&group.changes);
                        self.events.push_back(FeedEvent::Changes {
                            position: group.position,
                            time_ms: group.time_ms,
                            changes,
                        });
                    }
                    if groups.last().is_none_or(|group| group.position != position) {
                        self.events.push_back(FeedEvent::Progress { position });
                    }
                }
                self.start = FeedStart::Position(position);
            }
        }
        Ok(())
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub fn next_event(&mut self) -> Option<FeedEvent> {
        self.events.pop_front()
    }

    fn updates(&self, changes: &[FeedChange<'_>]) -> Vec<NodeUpdate> {
        let update = |change: &FeedChange<'_>| {
            let path = change
                .path
                .strip_prefix(self.chroot.as_str())
                .unwrap_or(change.path);
            let path = if path.is_empty() { "/" } else { path };
            NodeUpdate {
                kind: change.kind,
                path: path.into(),
                data: change.data.map(<[u8]>::to_vec),
                stat: change.stat,
            }
        };
        changes.iter().map(update).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::feed::FeedGroup;

    fn at(zxid: u64) -> FeedPosition {
        FeedPosition {
            cluster: 1,
            zxid: Zxid(zxid),
            chain: 2,
        }
    }

    fn node(path: &str) -> FeedChange<'_> {
        FeedChange {
            kind: FeedChangeKind::Existing,
            path,
            data: None,
            stat: Some(Stat::default()),
        }
    }

    #[test]
    fn an_interrupted_snapshot_starts_again_and_is_delivered_whole() {
        let mut cursor = FeedCursor::new(FeedStart::Snapshot, "/root");
        cursor
            .on_message(FeedMessage::Snapshot {
                zxid: Zxid(4),
                nodes: vec![node("/root"), node("/root/old")],
            })
            .unwrap();
        assert_eq!(
            (cursor.restart(), cursor.next_event()),
            (FeedStart::Snapshot, None)
        );
        for path in ["/root", "/root/new"] {
            cursor
                .on_message(FeedMessage::Snapshot {
                    zxid: Zxid(5),
                    nodes: vec![node(path)],
                })
                .unwrap();
        }
        cursor
            .on_message(FeedMessage::Changes {
                position: at(5),
                groups: vec![],
            })
            .unwrap();
        let Some(FeedEvent::Snapshot { position, nodes }) = cursor.next_event() else {
            panic!("expected the snapshot")
        };
        assert_eq!(
            nodes
                .iter()
                .map(|node| node.path.as_str())
                .collect::<Vec<_>>(),
            ["/", "/new"]
        );
        assert_eq!(
            (position, cursor.restart(), cursor.next_event()),
            (at(5), FeedStart::Position(at(5)), None)
        );
    }

    #[test]
    fn a_new_connection_starts_after_the_queued_events() {
        let mut cursor = FeedCursor::new(FeedStart::Now, "");
        let group = |zxid| FeedGroup {
            position: at(zxid),
            time_ms: 0,
            changes: vec![node("/a")],
        };
        cursor
            .on_message(FeedMessage::Changes {
                position: at(7),
                groups: vec![group(6), group(7)],
            })
            .unwrap();
        cursor
            .on_message(FeedMessage::Changes {
                position: at(9),
                groups: vec![group(8)],
            })
            .unwrap();
        assert_eq!(
            cursor.on_message(FeedMessage::Error(FeedError::Unavailable)),
            Err(FeedError::Unavailable)
        );
        assert_eq!(cursor.restart(), FeedStart::Position(at(9)));
        let events: Vec<_> = std::iter::from_fn(|| cursor.next_event()).collect();
        assert_eq!(
            events
                .iter()
                .filter_map(FeedEvent::position)
                .collect::<Vec<_>>(),
            [6, 7, 8, 9].map(at)
        );
        assert_eq!(events[3], FeedEvent::Progress { position: at(9) });
    }

    #[test]
    fn feed_start_positions_are_parsed() {
        let position = at(3).to_string();
        let parsed = ["now", "snapshot", "0x1f", "31", &position]
            .map(|text| parse_feed_start(text).unwrap());
        let zxid = FeedStart::Zxid(Zxid(31));
        assert_eq!(
            parsed,
            [
                FeedStart::Now,
                FeedStart::Snapshot,
                zxid,
                zxid,
                FeedStart::Position(at(3))
            ]
        );
        for text in ["", "0x", "-1", "1f", "yesterday", &position[1..]] {
            assert!(parse_feed_start(text).is_err(), "{text}");
        }
    }
}
