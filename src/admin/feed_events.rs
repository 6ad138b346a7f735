//! Renders the change feed as server-sent events. `docs/reference/change-feed.md` describes the
//! events.
//!
//! Only an event that the feed can resume after has an id, so a snapshot has none until it is
//! complete.

use super::feed_json::FeedText;
use super::response::HttpResponse;
use falconer_wire::feed::{FeedError, FeedMessage, FeedPosition, FeedStart};
use falconer_wire::zxid::Zxid;
use serde_json::json;

/// The size of an event with one small change.
const USUAL_EVENT_BYTES: usize = 512;

/// The text of the events that have not been sent yet.
pub struct FeedEvents {
    text: FeedText,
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
            text: FeedText::default(),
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

    pub fn take(&mut self) -> Vec<u8> {
        self.text.take()
    }

    /// Adds a comment, which keeps proxies from closing an idle stream and shows the consumer that
    /// the server is alive.
    pub fn keep_alive(&mut self) {
        self.text.push(":\n\n");
    }

    /// Adds the events of a message. Fails if the message ends the feed.
    pub fn add(&mut self, message: FeedMessage<'_>) -> Result<(), FeedError> {
        match message {
            FeedMessage::Error(error) => return Err(error),
            FeedMessage::Snapshot { zxid, nodes } => {
                self.begin_snapshot(zxid);
                self.event("snapshot_nodes", None, |text| text.push_nodes(&nodes));
            }
            FeedMessage::Changes { position, .. } if self.snapshot != SnapshotPhase::Over => {
                self.begin_snapshot(position.zxid);
                self.snapshot = SnapshotPhase::Over;
                self.zxid_event("snapshot_end", Some(position), position.zxid);
            }
            FeedMessage::Changes { position, groups } => {
                self.text.reserve(groups.len() * USUAL_EVENT_BYTES);
                for group in &groups {
                    self.event("changes", Some(group.position), |text| {
                        text.push_group(group)
                    });
                }
                if groups.last().is_none_or(|group| group.position != position) {
                    self.zxid_event("progress", Some(position), position.zxid);
                }
            }
        }
        Ok(())
    }

    /// Adds the event that tells the consumer not to resume. Its data is the body of the response
    /// that a reconnect would get.
    pub fn end(&mut self, refusal: &HttpResponse) {
        self.event("end", None, |text| text.push_json(&refusal.body));
    }

    fn begin_snapshot(&mut self, zxid: Zxid) {
        if self.snapshot == SnapshotPhase::Expected {
            self.snapshot = SnapshotPhase::Begun;
            self.zxid_event("snapshot_begin", None, zxid);
        }
    }

    fn zxid_event(&mut self, name: &str, id: Option<FeedPosition>, zxid: Zxid) {
        let data = json!({ "zxid": zxid.to_string() }).to_string();
        self.event(name, id, |text| text.push_json(&data));
    }

    /// `push_data` adds JSON, which escapes line breaks.
    #[inline]
    fn event(
        &mut self,
        name: &str,
        id: Option<FeedPosition>,
        push_data: impl FnOnce(&mut FeedText),
    ) {
        let text = &mut self.text;
        text.push("event: ");
        text.push(name);
        if let Some(position) = id {
            text.push("\nid: ");
            text.push_position(position);
        }
        text.push("\ndata: ");
        push_data(text);
        text.push("\n\n");
    }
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
    use crate::api::StatJson;
    use falconer_host::escape::Escaped;
    use falconer_wire::feed::{FeedChange, FeedChangeKind, FeedGroup};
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
        assert_eq!(json!(StatJson::of(&stat)), stat_value);
        let position = FeedPosition {
            cluster: 1,
            zxid: Zxid(26),
            chain: 3,
        };
        for path in ["/a", "/\"", "/\\", "/\t", "/\"é\\\n\u{7f}\u{9b}\u{2028}"] {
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
            assert_eq!(String::from_utf8(events.take()).unwrap(), expected);
        }
    }
}
