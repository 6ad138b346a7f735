//! Renders the change feed as server-sent events. `docs/reference/feed-clients.md` describes the
//! events.
//!
//! Only an event that the feed can resume after has an id, so a snapshot has none until it is
//! complete.

use super::api::stat_json;
use super::response::HttpResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_host::escape::Escaped;
use falconer_wire::feed::{
    FeedChange, FeedChangeKind, FeedError, FeedMessage, FeedPosition, FeedStart,
};
use falconer_wire::zxid::Zxid;
use serde_json::{Value, json};

/// The text of the events that have not been sent yet.
pub struct FeedEvents {
    text: String,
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
                self.event(
                    "snapshot_nodes",
                    None,
                    &json!({ "nodes": nodes.iter().map(change_json).collect::<Vec<_>>() }),
                );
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
                    let zxid = group.position.zxid.to_string();
                    let changes = changes_json(&group.changes);
                    self.event(
                        "changes",
                        Some(group.position),
                        &json!({ "zxid": zxid, "time_ms": group.time_ms, "changes": changes }),
                    );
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
        self.event("end", None, &refusal.body);
    }

    fn begin_snapshot(&mut self, zxid: Zxid) {
        if self.snapshot == SnapshotPhase::Expected {
            self.snapshot = SnapshotPhase::Begun;
            self.event("snapshot_begin", None, &json!({ "zxid": zxid.to_string() }));
        }
    }

    /// `data` is JSON, which escapes line breaks.
    fn event(&mut self, name: &str, id: Option<FeedPosition>, data: &dyn std::fmt::Display) {
        let id = id
            .map(|position| format!("id: {position}\n"))
            .unwrap_or_default();
        self.text += &format!("event: {name}\n{id}data: {}\n\n", Escaped(data));
    }
}

fn node_json(change: &FeedChange<'_>) -> Value {
    json!({ "data": change.data.map(|data| BASE64_STANDARD.encode(data)), "stat": change.stat.as_ref().map(stat_json) })
}

fn change_json(change: &FeedChange<'_>) -> Value {
    let data = change.data.map(|data| BASE64_STANDARD.encode(data));
    json!({
        "kind": change.kind.name(),
        "path": change.path,
        "data": data,
        "stat": change.stat.as_ref().map(stat_json),
    })
}

/// Renders a group, in which an `Existing` change is the previous value for the change after it.
fn changes_json(changes: &[FeedChange<'_>]) -> Vec<Value> {
    let with_previous = |changes: &[FeedChange<'_>]| {
        let mut change = change_json(&changes[changes.len() - 1]);
        if let [previous, _] = changes {
            change["previous"] = node_json(previous);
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
