//! Keeps Apache Curator clients connected across the switch.
//!
//! By default, Curator watches `/zookeeper/config` and replaces its connect string with the client
//! addresses listed there, if there are any. A client that has read only the old servers' addresses
//! never finds the new ones. The proxy therefore adds the new servers to that list, and `check`
//! reports the clients that bypass the proxy.

use super::old::client_address;
use super::status::ShadowInspection;
use falconer_runtime::survey::{SurveyOptions, four_letters};
use falconer_tree::path::CONFIG;
use falconer_wire::jute::{self, JuteReader};
use falconer_wire::members::{Member, Members};
use falconer_wire::record::Stat;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// `wchp` is sent only to servers with at most this many watches, because it blocks their writes
/// while it lists them.
const WATCHES_MAX: u64 = 100_000;
/// Size of a response's xid, zxid and error code.
const HEADER_BYTES: usize = 16;
/// Number of session ids that a warning lists.
const SESSIONS_SHOWN: usize = 5;

/// Returns the membership in `text` if Curator would take its connect string from it.
fn tracked_membership(text: &str) -> Option<Members> {
    Members::parse(text).ok().filter(|members| {
        members
            .servers()
            .iter()
            .any(|server| server.client_port.is_some())
    })
}

/// Adds the `new` servers to a getData response for `/zookeeper/config`, as observers with unused
/// ids. The old servers stay in the list, so that the shadows can still be stopped. Returns `None`
/// if the response needs no change.
pub(super) fn with_new_servers(response: &[u8], new: &[Member]) -> Option<Vec<u8>> {
    let (header, body) = response.split_at_checked(HEADER_BYTES)?;
    let mut reader = JuteReader::new(body);
    let text = reader.utf8().ok()?;
    let stat = Stat::decode(&mut reader).ok()?;
    let old = tracked_membership(text)?;
    let unused = (1..=254).rev().filter(|id| old.get(*id).is_none());
    let added = new
        .iter()
        .filter(|server| server.client_port.is_some())
        .zip(unused);
    let lines: String = added
        .map(|(server, id)| {
            format!(
                "{}\n",
                Member {
                    id,
                    observer: true,
                    others: Vec::new(),
                    ..server.clone()
                }
            )
        })
        .collect();
    let (servers, version) = text.split_at(text.rfind("version=").unwrap_or(0));
    let text = [servers, &lines, version].concat();
    let mut extended = header.to_vec();
    jute::write_string(&mut extended, &text);
    Stat {
        data_length: text.len() as i32,
        ..stat
    }
    .encode(&mut extended);
    Some(extended)
}

/// Returns a warning if clients may lose their sessions because they know only the old servers.
/// `listed` is the old `/zookeeper/config`.
pub(super) fn warning(
    listed: &str,
    old: &Members,
    inspections: &[ShadowInspection],
) -> Option<String> {
    tracked_membership(listed)?;
    let relayed: BTreeSet<i64> = inspections
        .iter()
        .flat_map(|inspection| inspection.relayed.iter().copied())
        .collect();
    let watching: Option<Vec<Vec<i64>>> = old.servers().iter().map(config_watchers).collect();
    let (subject, hint) = match watching {
        Some(watching) => {
            let direct: Vec<i64> = watching
                .into_iter()
                .flatten()
                .filter(|session| !relayed.contains(session))
                .collect();
            let shown: Vec<String> = direct
                .iter()
                .take(SESSIONS_SHOWN)
                .map(|session| format!("{session:#x}"))
                .collect();
            let subject = format!(
                "{} sessions (such as {}) watch {CONFIG}, as Curator does by default,",
                direct.len(),
                shown.join(", ")
            );
            ((!direct.is_empty()).then_some(subject)?, "")
        }
        None => {
            let direct = inspections
                .first()?
                .sessions
                .checked_sub(relayed.len())
                .filter(|direct| *direct > 0)?;
            let hint = ". To identify such clients, add wchs and wchp to the old servers' \
                        4lw.commands.whitelist";
            (
                format!("{direct} sessions may belong to Curator clients"),
                hint,
            )
        }
    };
    Some(format!(
        "{subject} and are not proxied to the old leader. Curator replaces its connect string with \
         the old servers' client addresses in {CONFIG}, so it would lose its session in the \
         switch: restart these clients with only the new servers' addresses, or with \
         ensembleTracker(false){hint}"
    ))
}

/// Returns the sessions that watch `/zookeeper/config` on one server, or `None` if it does not
/// tell.
fn config_watchers(server: &Member) -> Option<Vec<i64>> {
    let address = client_address(server)?;
    let options = SurveyOptions {
        patience: COMMAND_TIMEOUT,
        tls: None,
    };
    let run =
        |word: &[u8]| four_letters(&address, word, Instant::now() + COMMAND_TIMEOUT, &options);
    let summary = match run(b"wchs") {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            return Some(Vec::new());
        }
        summary => summary.ok()?,
    };
    summary
        .split_once("Total watches:")?
        .1
        .trim()
        .parse::<u64>()
        .ok()
        .filter(|watches| *watches <= WATCHES_MAX)?;
    parse_watchers(&run(b"wchp").ok()?)
}

/// Parses the output of `wchp`: each path, followed by one indented line per session.
fn parse_watchers(output: &str) -> Option<Vec<i64>> {
    if !(output.starts_with('/') || output.trim().is_empty()) {
        return None;
    }
    let sessions = output
        .lines()
        .skip_while(|line| *line != CONFIG)
        .skip(1)
        .map_while(|line| line.strip_prefix("\t0x"));
    sessions
        .map(|digits| Some(u64::from_str_radix(digits, 16).ok()? as i64))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(text: &str) -> Vec<u8> {
        let mut frame = vec![7; HEADER_BYTES];
        jute::write_string(&mut frame, text);
        Stat {
            data_length: text.len() as i32,
            version: -1,
            ..Stat::default()
        }
        .encode(&mut frame);
        frame
    }

    #[test]
    fn new_servers_are_added_only_to_a_list_that_curator_uses() {
        let new = Members::parse("server.1=new1:1:2;2181\nserver.2=new2:1:2").unwrap();
        let old = "server.254=zk1:1:2:participant;0.0.0.0:2181\n";
        let extended = format!("{old}server.253=new1:1:2:observer;0.0.0.0:2181\nversion=10");
        assert_eq!(
            with_new_servers(&response(&format!("{old}version=10")), new.servers()),
            Some(response(&extended))
        );
        assert_eq!(
            with_new_servers(
                &response("server.1=zk1:1:2:participant\nversion=0"),
                new.servers()
            ),
            None
        );
        assert_eq!(with_new_servers(&[7; HEADER_BYTES], new.servers()), None);
    }

    #[test]
    fn only_watchers_of_the_config_node_count() {
        assert_eq!(
            parse_watchers(
                "/a\n\t0x1\n/zookeeper/config\n\t0x2\n\t0xffffffffffffffff\n/b\n\t0x3\n\n"
            ),
            Some(vec![2, -1])
        );
        assert_eq!(parse_watchers("\n"), Some(Vec::new()));
        assert_eq!(
            parse_watchers("wchp is not executed because it is not in the whitelist.\n"),
            None
        );
    }
}
