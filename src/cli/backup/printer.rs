//! Output of `history`, `diff` and `inspect`, as text or JSON.

use super::moment::utc;
use crate::error::CliError;
use crate::output::{CommandOutput, NodeDataJson, hex_lines};
use falconer_host::escape::Escaped;
use falconer_wire::acl_text::entry_text;
use falconer_wire::zxid::Zxid;
use serde::Serialize;
use std::io::Write;

/// Longer data is abbreviated unless `--full` is given.
const SHOWN_CHARS: usize = 120;

const RED: &str = "\x1b[31m";
const GREEN: &str = "\x1b[32m";
const BOLD: &str = "\x1b[1m";
const FAINT: &str = "\x1b[2m";
const PLAIN: &str = "\x1b[0m";

/// Time and author of a change.
#[derive(Serialize, Clone, Debug)]
pub(super) struct ChangeOrigin {
    pub time: String,
    pub zxid: String,
    pub session: String,
    /// The session's client, if it was logged; see [`super::steps::client_name`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// How the session ended, if that is the change: `closed` or `expired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<&'static str>,
}

impl ChangeOrigin {
    pub(super) fn of(zxid: Zxid, time_ms: i64, session: i64) -> ChangeOrigin {
        let session = if session == 0 {
            "server".into()
        } else {
            format!("{session:#x}")
        };
        ChangeOrigin {
            time: utc(time_ms),
            zxid: format!("{zxid:#x}"),
            session,
            client: None,
            cause: None,
        }
    }
}

/// The data or the ACL of a node.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum NodeValue<'a> {
    Data(NodeDataJson<'a>),
    Acl { acl: String },
}

impl<'a> NodeValue<'a> {
    pub(super) fn of(data: Option<&'a [u8]>) -> NodeValue<'a> {
        NodeValue::Data(NodeDataJson::of(data))
    }

    /// Formats an ACL from entries of permissions, scheme and id.
    pub(super) fn acl<'e>(
        entries: impl IntoIterator<Item = (u32, &'e str, &'e str)>,
    ) -> NodeValue<'a> {
        let entries = entries
            .into_iter()
            .map(|(permissions, scheme, id)| entry_text(permissions, scheme, id));
        NodeValue::Acl {
            acl: entries.collect::<Vec<_>>().join(","),
        }
    }
}

/// One change.
#[derive(Serialize)]
pub(super) struct ChangeEvent<'a> {
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ChangeOrigin>,
    pub change: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub path: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<NodeValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<NodeValue<'a>>,
}

/// Writes events to standard output.
pub(super) struct ChangePrinter {
    pub out: CommandOutput,
    /// Disables abbreviation of data.
    full: bool,
}

impl ChangePrinter {
    pub(super) fn new(json: bool, full: bool) -> ChangePrinter {
        ChangePrinter {
            out: CommandOutput::new(json, false),
            full,
        }
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.out.terminal {
            format!("{style}{}{PLAIN}", Escaped(text))
        } else {
            Escaped(text).to_string()
        }
    }

    pub(super) fn print(&mut self, event: &ChangeEvent<'_>) -> Result<(), CliError> {
        if self.out.json {
            return self.out.record(event);
        }
        let ChangeEvent {
            origin,
            change,
            path,
            old,
            new,
        } = event;
        let change = match origin.as_ref().and_then(|origin| origin.cause) {
            Some(cause) => format!("{change} ({cause})"),
            None => Escaped(change).to_string(),
        };
        let begin = |ChangeOrigin {
                         time,
                         zxid,
                         session,
                         client,
                         ..
                     }: &ChangeOrigin| {
            let client = client
                .as_ref()
                .map_or(String::new(), |client| format!("  {client}"));
            self.paint(FAINT, &format!("{time}  {zxid}  {session}{client}")) + "  "
        };
        let mut line = origin.as_ref().map_or(String::new(), begin);
        line += &if path.is_empty() {
            format!("{change}\n")
        } else {
            format!("{}  {change}\n", self.paint(BOLD, path))
        };
        for (mark, colour, data) in [('-', RED, old), ('+', GREEN, new)] {
            let text = data
                .as_ref()
                .map(|data| self.shown(data))
                .unwrap_or_default();
            line += &text
                .lines()
                .map(|text| self.paint(colour, &format!("  {mark} {text}")) + "\n")
                .collect::<String>();
        }
        Ok(self.out.write_all(line.as_bytes())?)
    }

    /// Formats a value: as hex if it has control characters, otherwise abbreviated to one line
    /// unless `full` is set.
    fn shown(&self, held: &NodeValue<'_>) -> String {
        let (text, what) = match held {
            NodeValue::Data(NodeDataJson::Text(text)) => (text.unwrap_or_default(), ""),
            NodeValue::Data(NodeDataJson::Binary(text)) => (text.as_str(), "base64 "),
            NodeValue::Acl { acl } => (acl.as_str(), ""),
        };
        let is_plain = text
            .chars()
            .all(|c| !c.is_control() || matches!(c, '\n' | '\t'));
        if !is_plain {
            return hex_lines(text.as_bytes());
        }
        if self.full || (text.chars().count() <= SHOWN_CHARS && !text.contains('\n')) {
            return format!("{what}{text}");
        }
        let first: String = text
            .lines()
            .next()
            .unwrap_or_default()
            .chars()
            .take(SHOWN_CHARS)
            .collect();
        format!(
            "{what}{first} ... ({} bytes, --full shows them)",
            text.len()
        )
    }
}
