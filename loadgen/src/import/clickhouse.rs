//! Reads ClickHouse's `system.zookeeper_log`, exported with all columns as JSONEachRow in the order
//! of `event_time`.
//!
//! A request and its response have a row each, and a multi has a further row per operation in both.

use crate::trace::{Exchange, Extension, Form, ObservedOp, OpKind, TraceOp, split_sequence};
use falconer_wire::code::Code;
use serde::{Deserialize, Deserializer, de};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::BufRead;
use std::time::UNIX_EPOCH;

/// Rows that are further out of order show an export without `ORDER BY`.
const DISORDER_US_MAX: u64 = 1_000_000;

#[derive(Deserialize)]
struct Row {
    #[serde(rename = "type")]
    kind: String,
    event_time: String,
    #[serde(deserialize_with = "integer")]
    session_id: i64,
    #[serde(deserialize_with = "integer")]
    xid: i64,
    #[serde(deserialize_with = "integer")]
    zxid: i64,
    op_num: String,
    path: String,
    data: String,
    has_watch: u8,
    is_ephemeral: u8,
    is_sequential: u8,
    version: Option<i32>,
    requests_size: usize,
    request_idx: usize,
    error: Option<String>,
    path_created: String,
    stat_version: i32,
    #[serde(rename = "stat_dataLength")]
    stat_data_length: u32,
    #[serde(rename = "stat_numChildren")]
    stat_num_children: usize,
    children: BTreeSet<String>,
    #[serde(skip)]
    us: u64,
}

/// ClickHouse quotes 64-bit integers or not, depending on its version.
fn integer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let value = Value::deserialize(deserializer)?;
    value
        .as_i64()
        .or_else(|| value.as_str()?.parse().ok())
        .ok_or_else(|| de::Error::custom("expected an integer"))
}

/// The rows of one request so far, by `request_idx`.
#[derive(Default)]
struct Rows {
    requests: BTreeMap<usize, Row>,
    responses: BTreeMap<usize, Row>,
}

impl Rows {
    fn is_complete(&self) -> bool {
        let count = self.requests.get(&0).map(|first| first.requests_size + 1);
        count == Some(self.requests.len()) && self.requests.keys().eq(self.responses.keys())
    }

    fn into_exchange(self) -> Exchange {
        let request = &self.requests[&0];
        let response = &self.responses[&0];
        let form = match request.op_num.as_str() {
            "Multi" => Form::Multi,
            "MultiRead" => Form::MultiRead,
            "Close" => Form::Close,
            _ => Form::Single,
        };
        let session = request.session_id;
        let sent_us = request.us;
        let replied_us = response.us;
        let zxid = response.zxid;
        let rows = self
            .requests
            .into_values()
            .zip(self.responses.into_values())
            .skip(usize::from(form != Form::Single));
        Exchange {
            session,
            sent_us,
            replied_us,
            is_timed: true,
            zxid,
            form,
            ops: rows
                .map(|(request, response)| operation(&request, response))
                .collect(),
        }
    }
}

/// Passes on each request with its response. Returns the number of requests that lack rows.
pub(super) fn read(
    input: impl BufRead,
    mut add: impl FnMut(Exchange) -> Result<(), String>,
) -> Result<u64, String> {
    let mut open = HashMap::<(i64, i64), Rows>::new();
    let mut latest_us = 0;
    for (line, number) in crate::input::lines(input).zip(1u64..) {
        let invalid = |why: &dyn std::fmt::Display| {
            format!("line {number} is not a complete row of system.zookeeper_log: {why}")
        };
        let line = line.map_err(|error| error.to_string())?;
        if line.trim_ascii().is_empty() {
            continue;
        }
        // Values need not be UTF-8. Replacing their bytes one for one keeps their sizes.
        let text: String = line
            .utf8_chunks()
            .flat_map(|chunk| {
                chunk
                    .valid()
                    .chars()
                    .chain(chunk.invalid().iter().map(|_| '?'))
            })
            .collect();
        let mut row: Row = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
        let time = humantime::parse_rfc3339_weak(&row.event_time)
            .map_err(|error| invalid(&format_args!("event_time: {error}")))?;
        row.us = time
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_micros() as u64;
        if row.us + DISORDER_US_MAX < latest_us {
            return Err(format!(
                "line {number} is out of order; export the table with ORDER BY event_time, and in \
                 UTC, because local time goes back when summer time ends: SELECT * REPLACE \
                 (toTimeZone(event_time, 'UTC') AS event_time)"
            ));
        }
        latest_us = latest_us.max(row.us);
        // Watch events, pings and credentials have negative xids.
        if row.xid < 0 || row.kind == "Finalize" {
            continue;
        }
        let key = (row.session_id, row.xid);
        let rows = open.entry(key).or_default();
        if row.kind == "Request" {
            &mut rows.requests
        } else {
            &mut rows.responses
        }
        .insert(row.request_idx, row);
        if rows.is_complete() {
            add(open.remove(&key).expect("it was just used").into_exchange())?;
        }
    }
    Ok(open.len() as u64)
}

/// Returns the kind of an operation, and the extension that it was sent as.
fn kind_of(op_num: &str) -> Option<(OpKind, Option<Extension>)> {
    // The log names neither the filter of a list nor the parts that it asked for.
    let list_with_data = Extension::ListWithData {
        filter: 0,
        stats: true,
        data: true,
    };
    Some(match op_num {
        "Create" => (OpKind::Create, None),
        "Create2" | "CreateTTL" | "CreateContainer" => (OpKind::Create2, None),
        "Remove" => (OpKind::Delete, None),
        "Set" => (OpKind::Set, None),
        "Check" => (OpKind::Check, None),
        "Exists" => (OpKind::Exists, None),
        "Get" => (OpKind::Get, None),
        "SimpleList" | "ListRecursive" => (OpKind::List, None),
        "List" => (OpKind::List2, None),
        "GetACL" => (OpKind::GetAcl, None),
        "SetACL" => (OpKind::SetAcl, None),
        "Sync" => (OpKind::Sync, None),
        "FilteredList" => (OpKind::List2, Some(Extension::FilteredList { filter: 0 })),
        "FilteredListWithStatsAndData" => (OpKind::List2, Some(list_with_data)),
        "CheckNotExists" => (OpKind::NoEffect, Some(Extension::CheckNotExists)),
        "CreateIfNotExists" => (OpKind::Create, Some(Extension::CreateIfNotExists)),
        "CheckStat" => (OpKind::Check, Some(Extension::CheckStat)),
        "TryRemove" => (OpKind::Delete, Some(Extension::TryRemove)),
        "RemoveRecursive" => (OpKind::Delete, Some(Extension::RemoveRecursive)),
        _ => return None,
    })
}

fn operation(request: &Row, response: Row) -> Option<ObservedOp> {
    let (kind, sent_as) = kind_of(&request.op_num)?;
    let code = match response.error.as_deref()? {
        "ZOK" => Code::OK,
        "ZRUNTIMEINCONSISTENCY" => Code::RUNTIME_INCONSISTENCY,
        "ZNONODE" => Code::NO_NODE,
        "ZBADVERSION" => Code::BAD_VERSION,
        "ZNOCHILDRENFOREPHEMERALS" => Code::NO_CHILDREN_FOR_EPHEMERALS,
        "ZNODEEXISTS" => Code::NODE_EXISTS,
        "ZNOTEMPTY" => Code::NOT_EMPTY,
        _ => Code::SYSTEM_ERROR,
    };
    let mut seen = ObservedOp::from(TraceOp {
        size: if matches!(kind, OpKind::Get | OpKind::Exists) {
            response.stat_data_length
        } else {
            request.data.len() as u32
        },
        watch: request.has_watch != 0,
        ephemeral: request.is_ephemeral != 0,
        sequential: request.is_sequential != 0,
        if_version: request.version.filter(|version| *version != -1),
        code: code.0,
        sent_as,
        ..TraceOp::new(kind, &request.path)
    });
    if sent_as == Some(Extension::CheckStat) {
        // Any field of the Stat may fail the check, which a replay reproduces with the version.
        seen.op.if_version = Some(0);
    }
    match kind {
        _ if code != Code::OK => {}
        OpKind::Get | OpKind::Exists | OpKind::Set => seen.version = Some(response.stat_version),
        OpKind::List if request.op_num == "ListRecursive" => seen.is_substitute = true,
        OpKind::List | OpKind::List2 => {
            seen.is_partial_list =
                sent_as.is_some() && response.children.len() != response.stat_num_children;
            seen.is_substitute = seen.is_partial_list;
            seen.names = Some(response.children);
        }
        // With a `<root>`, ClickHouse logs the created path without it.
        _ if seen.op.sequential => {
            if let Some((_, digits)) = split_sequence(&response.path_created) {
                seen.set_created_path(&format!("{}{digits}", request.path));
            }
        }
        _ => {}
    }
    Some(seen)
}
