//! The text format of `dump` and `load`: one JSON object per node.
//!
//! The first line announces an end mark, and the last line carries it, so that a truncated dump is
//! detected. Dumps of releases before 0.8.0 and handwritten ones have neither.
//!
//! A line states its node's sequence counter only if the children do not imply it. Dumps of release
//! 0.1.0 never state it.

use super::SubtreeEntry;
use super::json_stream::JsonStream;
use super::order::{child_counts, parent_positions};
use super::sequence::{STEPS_MAX, suffix};
use crate::error::CliError;
use crate::output::NodeDataJson;
use crate::path;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use falconer_tree::owner::{NodeOwner, TTL_MS_MAX};
use falconer_wire::acl_text::{self, EncodedAcl};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// JSON form of a [`SubtreeEntry`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a path")]
struct EntryJson {
    path: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acl: Option<String>,
    /// Replaces `acl` if the text would be read as another ACL, as for an id with a comma.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    acl_entries: Option<Vec<AclEntryJson>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    container: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_sequence: Option<u32>,
    /// Announces that a line has `end_mark`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    expect_end_mark: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    end_mark: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AclEntryJson {
    perms: u32,
    scheme: String,
    id: String,
}

/// Whether a dump has all the nodes of its subtree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completeness {
    Complete,
    /// The announced end mark is missing.
    Partial,
}

/// Writes one line for each entry.
pub(crate) fn write(
    entries: &[SubtreeEntry],
    completeness: Completeness,
    out: &mut impl Write,
) -> io::Result<()> {
    for (at, entry) in entries.iter().enumerate() {
        let line = EntryJson {
            expect_end_mark: at == 0,
            end_mark: at + 1 == entries.len() && completeness == Completeness::Complete,
            ..to_json(entry)
        };
        writeln!(out, "{}", serde_json::to_string(&line)?)?;
    }
    Ok(())
}

fn to_json(entry: &SubtreeEntry) -> EntryJson {
    let (data, data_base64) = match NodeDataJson::of(entry.data.as_deref()) {
        NodeDataJson::Text(text) => (text.map(Into::into), None),
        NodeDataJson::Binary(text) => (None, Some(text)),
    };
    let (acl, acl_entries) = entry.acl.as_ref().map_or((None, None), acl_to_json);
    EntryJson {
        path: entry.path.clone(),
        data,
        data_base64,
        acl,
        acl_entries,
        container: entry.owner == NodeOwner::Container,
        ttl_ms: if let NodeOwner::Ttl(ttl_ms) = entry.owner {
            Some(ttl_ms)
        } else {
            None
        },
        next_sequence: entry.next_sequence,
        expect_end_mark: false,
        end_mark: false,
    }
}

/// Returns the ACL either as text or as entries.
fn acl_to_json(acl: &EncodedAcl) -> (Option<String>, Option<Vec<AclEntryJson>>) {
    let text = acl_text::text(&acl.list()).join(",");
    if acl_text::encoded(&text).as_ref() == Ok(acl) {
        return (Some(text), None);
    }
    let list = acl.list();
    let entries = list.iter().map(|entry| AclEntryJson {
        perms: entry.perms,
        scheme: entry.scheme.into(),
        id: entry.id.into(),
    });
    (None, Some(entries.collect()))
}

/// Calls `take` for each node of a dump. Accepts any white space between the objects, and any
/// order.
pub(crate) fn read(
    input: impl Read,
    mut take: impl FnMut(SubtreeEntry) -> Result<(), CliError>,
) -> Result<Completeness, CliError> {
    let mut objects = JsonStream::new(input);
    let mut announcements = 0;
    let mut end_marks = 0;
    while let Some(object) = objects.next::<EntryJson>()? {
        announcements += usize::from(object.expect_end_mark);
        end_marks += usize::from(object.end_mark);
        take(entry(object).map_err(|why| objects.error(why))?)?;
    }
    Ok(if end_marks < announcements {
        Completeness::Partial
    } else {
        Completeness::Complete
    })
}

fn entry(line: EntryJson) -> Result<SubtreeEntry, String> {
    let data = match (line.data, line.data_base64) {
        (Some(_), Some(_)) => return Err("data and data_base64 cannot both be set".into()),
        (text, None) => text.map(String::into_bytes),
        (None, Some(text)) => Some(
            STANDARD
                .decode(text)
                .map_err(|error| format!("data_base64: {error}"))?,
        ),
    };
    let owner = match (line.container, line.ttl_ms) {
        (true, Some(_)) => return Err("a container cannot have ttl_ms".into()),
        (true, None) => NodeOwner::Container,
        (false, None) => NodeOwner::None,
        (false, Some(ttl_ms @ 1..=TTL_MS_MAX)) => NodeOwner::Ttl(ttl_ms),
        (false, Some(_)) => return Err(format!("ttl_ms must be between 1 and {TTL_MS_MAX}")),
    };
    let acl = match (line.acl, line.acl_entries) {
        (Some(_), Some(_)) => return Err("acl and acl_entries cannot both be set".into()),
        (text, None) => text.as_deref().map(acl_text::encoded).transpose()?,
        (None, Some(entries)) => {
            let entries: Vec<_> = entries
                .iter()
                .map(|entry| (entry.perms, &*entry.scheme, &*entry.id))
                .collect();
            Some(EncodedAcl::write(&entries))
        }
    };
    Ok(SubtreeEntry {
        data: data.map(Into::into),
        acl: acl.filter(|acl| !acl.list().is_open()),
        owner,
        next_sequence: line.next_sequence,
        ..SubtreeEntry::at(path::node(&line.path)?)
    })
}

/// Returns for each entry the lowest counter that is consistent with the number and the names of
/// its children. Ten digits that are too large for a counter, such as a Unix time, are not taken
/// for a suffix. The entries are in walk order.
fn implied_counters(entries: &[SubtreeEntry]) -> Vec<u32> {
    let mut counters = child_counts(entries);
    for (entry, parent) in entries.iter().zip(parent_positions(entries)) {
        let number = suffix(&entry.path).filter(|number| *number < STEPS_MAX);
        if let Some((parent, number)) = parent.zip(number) {
            counters[parent] = counters[parent].max(number + 1);
        }
    }
    counters
}

pub(crate) fn omit_implied_counters(entries: &mut [SubtreeEntry]) {
    for (implied, entry) in implied_counters(entries).into_iter().zip(entries) {
        entry.next_sequence.take_if(|counter| *counter == implied);
    }
}

pub(crate) fn fill_implied_counters(entries: &mut [SubtreeEntry]) {
    for (implied, entry) in implied_counters(entries).into_iter().zip(entries) {
        entry.next_sequence.get_or_insert(implied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(bytes: &[u8]) -> Result<(Vec<SubtreeEntry>, Completeness), String> {
        let mut entries = Vec::new();
        let read = read(bytes, |entry| {
            entries.push(entry);
            Ok(())
        });
        Ok((entries, read.map_err(|error| error.to_string())?))
    }

    fn any_acl() -> impl Strategy<Value = EncodedAcl> {
        let permissions = prop_oneof![4 => 0..32_u32, 1 => any::<u32>()];
        let id = "(CN=|O=|[,:=\\\\ ]|r|cdrwa|world:anyone|x509:|é){0,8}";
        prop::collection::vec((permissions, "x509|sasl|digest|ip", id), 1..4).prop_map(|entries| {
            let entries: Vec<_> = entries
                .iter()
                .map(|(perms, scheme, id)| (*perms, &**scheme, &**id))
                .collect();
            EncodedAcl::write(&entries)
        })
    }

    fn any_entry() -> impl Strategy<Value = SubtreeEntry> {
        let data = prop_oneof![
            prop::collection::vec(any::<u8>(), 0..8),
            prop::collection::vec(any::<char>(), 0..8)
                .prop_map(|text| String::from_iter(text).into_bytes()),
        ];
        let owner = prop_oneof![
            Just(NodeOwner::None),
            Just(NodeOwner::Container),
            (1..=TTL_MS_MAX).prop_map(NodeOwner::Ttl),
        ];
        let path = "(/[a-c\"é {}]{1,3}){1,3}";
        (
            path,
            prop::option::of(data),
            prop::option::of(any_acl()),
            owner,
            any::<Option<u32>>(),
        )
            .prop_map(|(path, data, acl, owner, next_sequence)| SubtreeEntry {
                data: data.map(Into::into),
                acl,
                owner,
                next_sequence,
                ..SubtreeEntry::at(path)
            })
    }

    fn dump_of(entries: &[SubtreeEntry]) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(entries, Completeness::Complete, &mut bytes).unwrap();
        bytes
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_nodes_come_back_exactly(entries in prop::collection::vec(any_entry(), 1..20)) {
            prop_assert_eq!(parse(&dump_of(&entries)), Ok((entries, Completeness::Complete)));
        }

        #[test]
        fn no_prefix_is_a_complete_dump(entries in prop::collection::vec(any_entry(), 1..4)) {
            let dump = dump_of(&entries);
            // The final newline is optional.
            for length in 1..dump.len() - 1 {
                let prefix = parse(&dump[..length]);
                prop_assert!(!matches!(prefix, Ok((_, Completeness::Complete))), "{length}");
            }
        }
    }

    #[test]
    fn errors_name_the_line() {
        for bad in [
            "{}",
            r#"{"path":"a"}"#,
            r#"{"path":"/a","date":""}"#,
            r#"{"path":"/a","data":"","data_base64":""}"#,
            r#"{"path":"/a","data_base64":"?"}"#,
            r#"{"path":"/a","container":true,"ttl_ms":1}"#,
            r#"{"path":"/a","ttl_ms":0}"#,
            r#"{"path":"/a","next_sequence":-1}"#,
        ] {
            let error = parse(format!("{{\"path\":\"/\"}}\n\n{bad}\n").as_bytes()).err();
            assert!(
                error
                    .as_ref()
                    .is_some_and(|error| error.starts_with("line 3: ")),
                "{bad}: {error:?}"
            );
        }
    }

    #[test]
    fn children_imply_a_counter() {
        let mut entries = [
            "/",
            "/q",
            "/q/item-0000000041",
            "/q/1795548562",
            "/é",
            "/é/éééééa",
        ]
        .map(|path| SubtreeEntry::at(path.into()));
        fill_implied_counters(&mut entries);
        assert_eq!(
            entries.each_ref().map(|entry| entry.next_sequence.unwrap()),
            [2, 42, 0, 0, 1, 0]
        );
        entries[1].next_sequence = Some(2);
        omit_implied_counters(&mut entries);
        assert_eq!(
            entries.map(|entry| entry.next_sequence),
            [None, Some(2), None, None, None, None]
        );
    }
}
