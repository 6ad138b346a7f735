//! Renders the change feed as server-sent events. `docs/reference/feed-clients.md` describes the
//! events.
//!
//! Only an event that the feed can resume after has an id, so a snapshot has none until it is
//! complete. Changes are serialized without a tree of JSON values, with their fields in sorted order.

use super::api::StatJson;
use super::response::HttpResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_host::escape::push_escaped;
use falconer_wire::feed::{
    FeedChange, FeedChangeKind, FeedError, FeedMessage, FeedPosition, FeedStart,
};
use falconer_wire::text;
use falconer_wire::zxid::Zxid;
use serde::Serialize;
use serde_json::json;
use std::fmt::Write;

/// The text of the events that have not been sent yet.
pub struct FeedEvents {
    text: String,
    /// The buffer for the data of one event.
    json: Vec<u8>,
    snapshot: SnapshotPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SnapshotPhase {
    Expected,
    Begun,
    Over,
}

impl FeedEvents {
    pub fn new(start: FeedStart) -> FeedEvents {
        FeedEvents {
            text: String::new(),
            json: Vec::new(),
            snapshot: if start == FeedStart::Snapshot {
                SnapshotPhase::Expected
            } else {
                SnapshotPhase::Over
            },
        }
    }

    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub fn take(&mut self) -> String {
        // A large transaction must not leave its buffer behind.
        self.json = Vec::new();
        std::mem::take(&mut self.text)
    }

    /// Adds a comment, which keeps proxies from closing an idle stream and shows the consumer that
    /// the server is alive.
    pub fn keep_alive(&mut self) {
        self.text += ":\n\n";
    }

    /// Adds the events of a message. Fails if the message ends the feed.
    pub fn add(&mut self, message: FeedMessage<'_>) -> Result<(), FeedError> {
        match message {
            FeedMessage::Error(error) => return Err(error),
            FeedMessage::Snapshot { zxid, nodes } => {
                self.begin_snapshot(zxid);
                let nodes = nodes.iter().map(ChangeJson::of).collect();
                self.event("snapshot_nodes", None, &NodesJson { nodes });
            }
            FeedMessage::Changes { position, .. } if self.snapshot != SnapshotPhase::Over => {
                self.begin_snapshot(position.zxid);
                self.snapshot = SnapshotPhase::Over;
                self.event(
                    "snapshot_end",
                    Some(position),
                    &json!({ "zxid": position.zxid.to_string() }),
                );
            }
            FeedMessage::Changes { position, groups } => {
                for group in &groups {
                    let data = GroupJson {
                        changes: changes_json(&group.changes),
                        time_ms: group.time_ms,
                        zxid: group.position.zxid.to_string(),
                    };
                    self.event("changes", Some(group.position), &data);
                }
                if groups.last().is_none_or(|group| group.position != position) {
                    self.event(
                        "progress",
                        Some(position),
                        &json!({ "zxid": position.zxid.to_string() }),
                    );
                }
            }
        }
        Ok(())
    }

    /// Adds the event that tells the consumer not to resume. Its data is the body of the response
    /// that a reconnect would get.
    pub fn end(&mut self, refusal: &HttpResponse) {
        push_event(&mut self.text, "end", None, &refusal.body);
    }

    fn begin_snapshot(&mut self, zxid: Zxid) {
        if self.snapshot == SnapshotPhase::Expected {
            self.snapshot = SnapshotPhase::Begun;
            self.event("snapshot_begin", None, &json!({ "zxid": zxid.to_string() }));
        }
    }

    fn event(&mut self, name: &str, id: Option<FeedPosition>, data: &impl Serialize) {
        self.json.clear();
        serde_json::to_writer(&mut self.json, data).expect("serializable value");
        let data = text::of(&self.json).expect("JSON is UTF-8");
        push_event(&mut self.text, name, id, data);
    }
}

/// `data` is JSON, which escapes line breaks.
fn push_event(text: &mut String, name: &str, id: Option<FeedPosition>, data: &str) {
    text.extend(["event: ", name, "\n"]);
    if let Some(position) = id {
        writeln!(text, "id: {position}").expect("writing to a String cannot fail");
    }
    text.push_str("data: ");
    push_escaped(text, data);
    text.push_str("\n\n");
}

#[derive(Serialize)]
struct NodesJson<'a> {
    nodes: Vec<ChangeJson<'a>>,
}

#[derive(Serialize)]
struct GroupJson<'a> {
    changes: Vec<ChangeJson<'a>>,
    time_ms: i64,
    zxid: String,
}

#[derive(Serialize)]
struct ChangeJson<'a> {
    data: Option<String>,
    kind: &'static str,
    path: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<NodeJson>,
    stat: Option<StatJson>,
}

impl<'a> ChangeJson<'a> {
    fn of(change: &FeedChange<'a>) -> ChangeJson<'a> {
        let NodeJson { data, stat } = NodeJson::of(change);
        ChangeJson {
            data,
            kind: change.kind.name(),
            path: change.path,
            previous: None,
            stat,
        }
    }
}

#[derive(Serialize)]
struct NodeJson {
    data: Option<String>,
    stat: Option<StatJson>,
}

impl NodeJson {
    fn of(change: &FeedChange<'_>) -> NodeJson {
        NodeJson {
            data: change.data.map(|data| BASE64_STANDARD.encode(data)),
            stat: change.stat.as_ref().map(StatJson::of),
        }
    }
}

/// Renders a group, in which an `Existing` change is the previous value for the change after it.
fn changes_json<'a>(changes: &[FeedChange<'a>]) -> Vec<ChangeJson<'a>> {
    let with_previous = |changes: &[FeedChange<'a>]| {
        let mut change = ChangeJson::of(&changes[changes.len() - 1]);
        if let [previous, _] = changes {
            change.previous = Some(NodeJson::of(previous));
        }
        change
    };
    changes
        .chunk_by(|change, _| change.kind == FeedChangeKind::Existing)
        .map(with_previous)
        .collect()
}

/// Returns the response for a feed that ended with `error`: 410 if its position is lost, and 503 if
/// the consumer should retry.
pub fn refusal(error: FeedError) -> HttpResponse {
    let reason = match error {
        FeedError::TooOld { .. } => "too_old",
        FeedError::Restored { .. } => "restored",
        FeedError::OtherEnsemble => "other_ensemble",
        FeedError::NotInHistory { .. } => "not_in_history",
        FeedError::SnapshotStalled | FeedError::Unavailable => {
            return HttpResponse::refusal(503, &format!("Try again: {error}."));
        }
    };
    let body = json!({
        "error": format!("Cannot continue the feed: {error}. Start again with from=snapshot."),
        "reason": reason,
    });
    HttpResponse {
        status: 410,
        ..HttpResponse::json(body.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_host::escape::Escaped;
    use falconer_wire::feed::FeedGroup;
    use falconer_wire::record::Stat;

    #[test]
    fn an_event_is_the_escaped_text_of_its_json_value() {
        let stat = Stat {
            czxid: 1,
            mzxid: 2,
            ctime: 3,
            mtime: 4,
            version: 5,
            cversion: 6,
            aversion: 7,
            ephemeral_owner: -2,
            data_length: 8,
            num_children: 9,
            pzxid: 10,
        };
        let stat_value = json!({
            "czxid": 1, "mzxid": 2, "ctime": 3, "mtime": 4, "version": 5, "cversion": 6,
            "aversion": 7, "ephemeral_owner": "0xfffffffffffffffe", "data_length": 8,
            "num_children": 9, "pzxid": 10,
        });
        let position = FeedPosition {
            cluster: 1,
            zxid: Zxid(26),
            chain: 3,
        };
        for path in ["/a", "/\"é\\\n\u{7f}\u{9b}\u{2028}"] {
            let change = |kind, data, stat| FeedChange {
                kind,
                path,
                data,
                stat,
            };
            let changes = vec![
                change(FeedChangeKind::Existing, Some(&b"old"[..]), Some(stat)),
                change(FeedChangeKind::DataChanged, Some(&b"\xff"[..]), Some(stat)),
                change(FeedChangeKind::Deleted, None, None),
            ];
            let groups = vec![FeedGroup {
                position,
                time_ms: 11,
                changes,
            }];
            let mut events = FeedEvents::new(FeedStart::Now);
            events
                .add(FeedMessage::Changes { position, groups })
                .unwrap();

            let previous = json!({ "data": "b2xk", "stat": stat_value });
            let value = json!({ "zxid": "0x1a", "time_ms": 11, "changes": [
                { "kind": "data_changed", "path": path, "data": "/w==", "stat": stat_value, "previous": previous },
                { "kind": "deleted", "path": path, "data": null, "stat": null },
            ] });
            let expected = format!(
                "event: changes\nid: {position}\ndata: {}\n\n",
                Escaped(value)
            );
            assert_eq!(events.take(), expected);
        }
    }
}
