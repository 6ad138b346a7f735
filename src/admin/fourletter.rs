//! Four-letter commands. A connection that starts with a command instead of a handshake receives a
//! text response and is closed.
//!
//! The output matches ZooKeeper's byte for byte, including the whitelist error, because scripts and
//! dashboards parse it.

use super::dump::{self, java_address};
use super::escape::Lines;
use super::keeper;
use super::metrics::{self, java_double};
use super::sessions::MemberSessions;
use super::stats::{ConnectionStats, ServerMode, ServerStats, SessionStats, VERSION};
use super::status::ServerStatus;
use falconer_config::fourletter::{COMMANDS, PEER_STATUS, STATUS, Whitelist};
use falconer_core::keeper::{API_VERSION, KeeperProfile};
use serde::Serialize;
use std::fmt::{self, Write};

/// ZooKeeper's default trace mask. The mask is stored and reported but has no effect.
pub const TRACE_MASK: i64 = 0x132;

/// Returns the heaviest addresses, sessions and paths as JSON.
pub const TOP: [u8; 4] = *b"wtop";

/// Returns the last 15 minutes of stats as JSON.
pub const HISTORY: [u8; 4] = *b"whis";

/// Returns the sessions connected to this server as JSON.
pub const SESSIONS: [u8; 4] = *b"wses";

/// Returns the watchers of a node as JSON. Followed by a two-byte length and the path.
pub const WATCHERS: [u8; 4] = *b"wnod";

/// Keeper's commands that move the leadership to this server, and away from it. The admin thread
/// executes them.
pub const REQUEST_LEADERSHIP: [u8; 4] = *b"rqld";
pub const YIELD_LEADERSHIP: [u8; 4] = *b"ydld";

/// Commands that servers send each other for the console. Clients need the whitelist for them.
pub const OWN: [[u8; 4]; 4] = [HISTORY, SESSIONS, TOP, WATCHERS];

/// Returns the length of the argument that follows `word`. `rest` is the input received after it so
/// far; the length can grow as more arrives. Returns `None` if `word` is not a command, in which
/// case it is the length prefix of a handshake.
pub fn argument_bytes(word: [u8; 4], rest: &[u8]) -> Option<usize> {
    let bytes = match word {
        WATCHERS => {
            2 + rest
                .first_chunk()
                .map_or(0, |len| usize::from(u16::from_be_bytes(*len)))
        }
        word if word == *b"stmk" => 8,
        _ => 0,
    };
    COMMANDS
        .iter()
        .any(|(known, _)| **known == word)
        .then_some(bytes)
}

/// Encodes the argument of [`WATCHERS`]. A path taken from a URL always fits the two-byte length.
pub fn path_argument(path: &str) -> Box<[u8]> {
    let len = u16::try_from(path.len()).unwrap_or(u16::MAX);
    [&len.to_be_bytes(), path.as_bytes()].concat().into()
}

/// Decodes an argument made by [`path_argument`].
pub fn path_of(argument: &[u8]) -> &str {
    argument
        .get(2..)
        .and_then(|path| std::str::from_utf8(path).ok())
        .unwrap_or_default()
}

/// Returns the response to a command that [`argument_bytes`] recognizes. The caller has already
/// applied the side effects of `crst`, `srst` and `stmk`.
pub fn answer(
    word: [u8; 4],
    allowed: Whitelist,
    stats: &ServerStats,
    profile: &KeeperProfile,
) -> String {
    if !allowed.allows(word) {
        return format!(
            "{} is not executed because it is not in the whitelist.\n",
            String::from_utf8_lossy(&word)
        );
    }
    let mut out = Lines::default();
    match &word {
        b"ruok" => return "imok".into(),
        b"apiv" => return API_VERSION.into(),
        b"ftfl" => out = keeper::feature_flags(profile),
        &REQUEST_LEADERSHIP => return keeper::requested(false),
        &YIELD_LEADERSHIP => return keeper::yielded(false),
        b"envi" => out = environment(stats),
        b"whis" => out.line(json(&stats.points)),
        b"wses" => out.line(json(&MemberSessions::of(stats))),
        b"wtop" => out.line(json(&stats.load_report())),
        b"wnod" => out.line(json(&stats.watchers)),
        &STATUS => out.line(json(&ServerStatus::of(stats, true))),
        // The admin thread asks the peers, unless there are none.
        &PEER_STATUS => out.line("{}"),
        b"gtmk" | b"stmk" => return stats.trace_mask.to_string(),
        b"isro" if !stats.serving => return "null".into(),
        _ if !stats.serving => {
            out.line("This ZooKeeper instance is not currently serving requests")
        }
        b"isro" => {
            return if stats.mode == ServerMode::ReadOnly {
                "ro"
            } else {
                "rw"
            }
            .into();
        }
        b"srvr" | b"stat" => server(&mut out, stats, word == *b"stat"),
        b"cons" => connections(&mut out, stats, true),
        b"conf" => return settings(stats),
        b"mntr" => metrics(&mut out, stats),
        b"lgif" => out = keeper::log_positions(stats),
        b"dirs" => {
            line(&mut out, "datadir_size: ", stats.data_dir_bytes);
            line(&mut out, "logdir_size: ", stats.log_dir_bytes);
        }
        b"wchs" => {
            out.line(format_args!(
                "{} connections watching {} paths",
                stats.watches.data_connections, stats.watches.data_paths
            ));
            line(&mut out, "Total watches:", stats.watches.data_watches);
        }
        b"wchc" => out = dump::watches_by_session(&stats.lists.watches),
        b"wchp" => out = dump::watches_by_path(&stats.lists.watches),
        b"dump" => out = dump::sessions(stats),
        b"hash" => {
            if let Some(digest) = &stats.lists.digest {
                out.line(format_args!("{:x}: {}", stats.tree.zxid, *digest as i64));
            }
        }
        b"crst" => out.line("Connection stats reset."),
        b"srst" => out.line("Server stats reset."),
        _ => unreachable!("every allowed command has a response"),
    }
    out.into()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("serializable value")
}

fn server(out: &mut Lines, stats: &ServerStats, with_clients: bool) {
    line(out, "Zookeeper version: ", VERSION);
    if stats.mode == ServerMode::ReadOnly {
        out.line("READ-ONLY mode; serving only read-only clients");
    }
    if with_clients {
        out.line("Clients:");
        connections(out, stats, false);
    }
    let latency = stats.shards.responses.latency();
    out.line(format_args!(
        "Latency min/avg/max: {}/{}/{}",
        latency.min_ms,
        java_double(latency.average_ms()),
        latency.max_ms
    ));
    line(out, "Received: ", stats.shards.received);
    line(out, "Sent: ", stats.shards.sent());
    line(out, "Connections: ", stats.shards.connections);
    line(out, "Outstanding: ", stats.shards.outstanding);
    line(out, "Zxid: ", stats.tree.zxid);
    line(out, "Mode: ", stats.mode.name());
    line(out, "Node count: ", stats.tree.nodes);
}

fn line(out: &mut Lines, name: &str, value: impl fmt::Display) {
    out.line(format_args!("{name}{value}"));
}

fn connections(out: &mut Lines, stats: &ServerStats, with_sessions: bool) {
    for connection in &stats.connections {
        let session = connection
            .session
            .as_ref()
            .filter(|_| with_sessions)
            .map(session_details);
        out.line(format_args!(
            "{}{})",
            brief(connection),
            session.unwrap_or_default()
        ));
    }
    out.line("");
}

/// Formats the prefix shared by `stat` and `cons`, without the closing parenthesis. The number in
/// brackets is Java's NIO interest set: 1 means reading.
fn brief(connection: &ConnectionStats) -> String {
    let ConnectionStats {
        peer,
        reading,
        queued,
        received,
        sent,
        ..
    } = connection;
    let address = java_address(peer.ip());
    let port = peer.port();
    format!(
        " /{address}:{port}[{}](queued={queued},recved={received},sent={sent}",
        u8::from(*reading)
    )
}

fn session_details(session: &SessionStats) -> String {
    let SessionStats {
        id,
        last_op,
        established_ms,
        timeout_ms,
        last_cxid,
        last_zxid,
        last_response_ms,
        last_latency_ms,
        latency,
    } = session;
    let mut out = format!(",sid={id:#x},lop={last_op},est={established_ms},to={timeout_ms}");
    if *last_cxid >= 0 {
        write!(out, ",lcxid={last_cxid:#x}").expect("writing to a String cannot fail");
    }
    let average_ms = latency.sum_ms.checked_div(latency.count).unwrap_or(0);
    let min_ms = latency.min_ms;
    let max_ms = latency.max_ms;
    out + &format!(
        ",lzxid={last_zxid:#x},lresp={last_response_ms},llat={last_latency_ms},minlat={min_ms},\
         avglat={average_ms},maxlat={max_ms}"
    )
}

fn settings(stats: &ServerStats) -> String {
    let settings = &stats.settings;
    let mut out = Lines::default();
    for (key, port) in [
        ("clientPort=", settings.client_port),
        ("secureClientPort=", settings.secure_client_port),
    ] {
        line(&mut out, key, port.map_or(-1, i32::from));
    }
    line(&mut out, "dataDir=", &settings.data_dir);
    line(&mut out, "dataDirSize=", stats.data_dir_bytes);
    line(&mut out, "dataLogDir=", &settings.log_dir);
    line(&mut out, "dataLogSize=", stats.log_dir_bytes);
    line(&mut out, "tickTime=", settings.tick_time_ms);
    line(
        &mut out,
        "maxClientCnxns=",
        settings.connections_per_address_max,
    );
    line(
        &mut out,
        "minSessionTimeout=",
        settings.session_timeout_ms_min,
    );
    line(
        &mut out,
        "maxSessionTimeout=",
        settings.session_timeout_ms_max,
    );
    line(&mut out, "clientPortListenBacklog=", settings.backlog);
    line(&mut out, "serverId=", settings.server_id);
    if let Some(ensemble) = &settings.ensemble {
        line(&mut out, "initLimit=", ensemble.init_limit_ticks);
        line(&mut out, "syncLimit=", ensemble.sync_limit_ticks);
        line(&mut out, "electionAlg=", 3);
        // Elections use the peer port.
        line(&mut out, "electionPort=", ensemble.peer_port);
        line(&mut out, "quorumPort=", ensemble.peer_port);
        line(&mut out, "peerType=", u8::from(ensemble.is_observer));
        line(&mut out, "membership: ", "");
        for member in ensemble.membership.split('\n') {
            out.line(member);
        }
    }
    let mut text = String::from(out);
    if settings.ensemble.is_some() {
        // As in ZooKeeper, no newline follows the membership.
        text.pop();
    }
    text
}

fn metrics(out: &mut Lines, stats: &ServerStats) {
    out.metric("version", VERSION);
    out.metric("server_state", stats.mode.name());
    if let Some(replication) = &stats.replication {
        out.metric("peer_state", replication.state);
    }
    for (name, value) in &metrics::plain(stats) {
        out.metric(name, value);
    }
    for (number, waits) in (1..).zip(&stats.rate_waits) {
        out.metric(&format!("falconer_rate_{number}_waits"), waits);
    }
}

/// Formats the response to `envi`. Tools look for `zookeeper.version`; JVM-specific properties are
/// omitted.
pub(super) fn environment(stats: &ServerStats) -> Lines {
    let host = &stats.host;
    let mut out = Lines::default();
    out.line("Environment:");
    line(&mut out, "zookeeper.version=", VERSION);
    line(&mut out, "host.name=", &host.name);
    line(&mut out, "os.name=", "Linux");
    line(
        &mut out,
        "os.arch=",
        if cfg!(target_arch = "x86_64") {
            "amd64"
        } else {
            std::env::consts::ARCH
        },
    );
    line(&mut out, "os.version=", &host.os_version);
    line(&mut out, "user.name=", &host.user);
    line(&mut out, "user.home=", &host.home);
    line(&mut out, "user.dir=", &host.working_dir);
    out
}

#[cfg(test)]
mod tests {
    use super::super::metrics::OWN_PREFIX;
    use super::*;
    use crate::parts::{TreeStats, WatchStats};
    use crate::stats::{HostInfo, ServerMode};
    use falconer_config::reported::ReportedSettings;
    use falconer_core::shard::{ShardCounters, ShardReport};
    use falconer_core::timing::Latency;
    use falconer_core::timing::ResponseStats;
    use falconer_wire::zxid::Zxid;

    /// The version string in the captured responses.
    const CAPTURED: &str =
        "3.9.3-c26634f34490bb0ea7a09cc51e05ede3b4e320ee, built on 2024-10-17 23:21 UTC";

    macro_rules! captured {
        ($word:literal) => {
            include_str!(concat!("../../tests/golden/fourletter/", $word, ".txt"))
                .replace(CAPTURED, VERSION)
        };
    }

    fn connection(
        port: u16,
        reading: bool,
        packets: (u64, u64),
        session: Option<SessionStats>,
    ) -> ConnectionStats {
        let peer = ([127, 0, 0, 1], port).into();
        ConnectionStats {
            peer,
            is_secure: false,
            reading,
            queued: 0,
            received: packets.0,
            sent: packets.1,
            watches: 0,
            session,
        }
    }

    fn session(
        id: i64,
        last_op: &'static str,
        established_ms: i64,
        last_response_ms: u64,
        latency: Latency,
    ) -> SessionStats {
        let last_latency_ms = u64::from(last_op == "CREA");
        SessionStats {
            id,
            last_op,
            established_ms,
            timeout_ms: 30_000,
            last_cxid: 3,
            last_zxid: 5,
            last_response_ms,
            last_latency_ms,
            latency,
        }
    }

    /// Stats of the captured ZooKeeper server at the time of `srvr`.
    fn stats() -> ServerStats {
        let first = Latency {
            min_ms: 0,
            max_ms: 5,
            sum_ms: 13,
            count: 4,
        };
        let second = Latency {
            min_ms: 0,
            max_ms: 1,
            sum_ms: 2,
            count: 4,
        };
        let mut responses = ResponseStats::default();
        for ms in [0, 4, 4, 5, 0, 0, 1, 1] {
            responses.late(ms);
        }
        ServerStats {
            serving: true,
            certificate: None,
            audit_lost: None,
            shards: ShardReport {
                responses,
                received: 13,
                sent_besides: 4,
                connections: 3,
                counters: ShardCounters {
                    bytes_received: 370,
                    connection_requests: 2,
                    ..ShardCounters::default()
                },
                ..ShardReport::default()
            },
            connections: vec![
                connection(39322, false, (1, 0), None),
                connection(
                    39282,
                    true,
                    (4, 4),
                    Some(session(
                        0x100003a5b150000,
                        "CREA",
                        1795548562534,
                        3824541,
                        first,
                    )),
                ),
                connection(
                    39296,
                    true,
                    (4, 4),
                    Some(session(
                        0x100003a5b150001,
                        "ADDW",
                        1795548562544,
                        3824545,
                        second,
                    )),
                ),
            ],
            tree: TreeStats {
                zxid: Zxid(5),
                nodes: 8,
                ephemerals: 2,
                data_bytes: 60,
                sessions: 2,
                ..TreeStats::default()
            },
            watches: WatchStats {
                count: 3,
                data_watches: 2,
                data_connections: 1,
                data_paths: 2,
                ..WatchStats::default()
            },
            trace_mask: TRACE_MASK,
            uptime_ms: 193,
            open_files: 43,
            open_files_max: 20_000,
            data_dir_bytes: 67_109_358,
            log_dir_bytes: 67_109_358,
            settings: ReportedSettings {
                client_port: Some(50917),
                secure_client_port: None,
                data_dir: "/golden/data/version-2".into(),
                log_dir: "/golden/data/version-2".into(),
                tick_time_ms: 2000,
                connections_per_address_max: 60,
                session_timeout_ms_min: 4000,
                session_timeout_ms_max: 40_000,
                backlog: 50,
                server_id: 0,
                enforces_quotas: false,
                ensemble: None,
                text: String::new(),
            },
            ..ServerStats::default()
        }
    }

    fn ask(word: &str, stats: &ServerStats) -> String {
        answer(
            word.as_bytes().try_into().unwrap(),
            Whitelist::All,
            stats,
            &KeeperProfile::default(),
        )
    }

    #[test]
    fn responses_match_those_captured_from_zookeeper() {
        assert_eq!(ask("ruok", &stats()), captured!("ruok"));
        assert_eq!(ask("isro", &stats()), captured!("isro"));
        assert_eq!(ask("srvr", &stats()), captured!("srvr"));
        assert_eq!(ask("cons", &stats()), captured!("cons"));
        assert_eq!(ask("dirs", &stats()), captured!("dirs"));
        assert_eq!(ask("wchs", &stats()), captured!("wchs"));
        assert_eq!(
            (ask("crst", &stats()), ask("srst", &stats())),
            (captured!("crst"), captured!("srst"))
        );
        assert_eq!(ask("gtmk", &stats()), captured!("gtmk"));
        let mut masked = stats();
        masked.trace_mask = 10;
        masked.serving = false;
        assert_eq!(ask("stmk", &masked), captured!("stmk"));
        assert_eq!(ask("hash", &stats()), captured!("hash"));
        // Falconer reports its backlog; ZooKeeper leaves it to the JDK and reports -1.
        assert_eq!(
            ask("conf", &stats()),
            captured!("conf").replace("Backlog=-1", "Backlog=50")
        );
        let refused = answer(
            *b"ruok",
            Whitelist::default(),
            &stats(),
            &KeeperProfile::default(),
        );
        assert_eq!(refused, captured!("refused"));
    }

    #[test]
    fn watch_and_session_listings_match_those_captured_from_zookeeper() {
        let first = 0x100003a5b150000;
        let second = 0x100003a5b150001;
        let mut stats = stats();
        stats.lists.watches = vec![(second, "/a/e1".into()), (second, "/a".into())];
        assert_eq!(
            (ask("wchc", &stats), ask("wchp", &stats)),
            (captured!("wchc"), captured!("wchp"))
        );
        // Both captured sessions are in the expiry bucket that ends at 19:29:54.
        let end_ms = 1_795_548_594_000;
        stats.lists.session_expiries = vec![(first, end_ms - 2000), (second, end_ms - 1)];
        stats.lists.ephemerals = vec![(first, vec!["/a/e2".into(), "/a/e1".into()])];
        stats.lists.sessionless = vec![(([127, 0, 0, 1], 39396).into(), 1_795_548_576_500)];
        stats.lists.expiry_step_ms = 2000;
        // ZooKeeper expires connections separately from sessions; Falconer expires them together.
        let captured = captured!("dump").replace("19:29:58", "19:29:54");
        assert_eq!(ask("dump", &stats), captured);
        stats.lists.digest = Some(u128::MAX);
        stats.tree.zxid = Zxid(0x1a);
        assert_eq!(ask("hash", &stats), "1a: -1\n");
    }

    #[test]
    fn stat_is_srvr_with_clients() {
        let mut stats = stats();
        stats.connections = [
            (39282, true, (4, 4)),
            (39316, false, (1, 0)),
            (39296, true, (4, 4)),
        ]
        .map(|(port, reading, packets)| connection(port, reading, packets, None))
        .into();
        stats.shards.received = 14;
        stats.shards.sent_besides = 5;
        assert_eq!(ask("stat", &stats), captured!("stat"));
    }

    /// Substrings of metric names whose values the fixture lacks or that depend on ZooKeeper's
    /// internals.
    const MEASURED: [&str; 8] = [
        "latency",
        "fsynctime",
        "snapshottime",
        "dbinittime",
        "response_size",
        "response_bytes",
        "cache_misses",
        "_node_",
    ];

    #[test]
    fn metrics_without_the_falconer_prefix_match_zookeepers() {
        let mut stats = stats();
        stats.shards.received = 18;
        stats.shards.sent_besides = 9;
        let captured = captured!("mntr");
        let theirs: Vec<&str> = captured.lines().collect();
        let ours = ask("mntr", &stats);
        let names: Vec<&str> = theirs
            .iter()
            .map(|line| line.split('\t').next().unwrap())
            .collect();
        for line in ours
            .lines()
            .filter(|line| !line.starts_with(&format!("zk_{OWN_PREFIX}")))
        {
            let name = line.split('\t').next().unwrap();
            assert!(
                theirs.contains(&line)
                    || (MEASURED.iter().any(|part| name.contains(part)) && names.contains(&name)),
                "{line}"
            );
        }
        assert_eq!(
            captured.find(OWN_PREFIX),
            None,
            "ZooKeeper does not use this prefix"
        );
        assert_eq!(ours.lines().take(2).collect::<Vec<_>>(), theirs[..2]);
    }

    #[test]
    fn the_keys_of_mntr_are_always_the_same() {
        let keys = |stats: &ServerStats| -> Vec<String> {
            ask("mntr", stats)
                .lines()
                .map(|line| line.split('\t').next().unwrap().to_owned())
                .collect()
        };
        let mut other = stats();
        other.mode = ServerMode::Leader;
        other.settings = ReportedSettings::default();
        other.host = HostInfo::default();
        other.shards.counters = ShardCounters::default();
        other.shards.responses = ResponseStats::default();
        other.watches.count = 0;
        other.shards.counters.watches_refused = 7;
        assert_eq!(keys(&stats()), keys(&other));
    }

    #[test]
    fn envi_uses_zookeepers_keys() {
        let captured = captured!("envi");
        let names: Vec<&str> = captured
            .lines()
            .map(|line| line.split('=').next().unwrap())
            .collect();
        let ours = ask("envi", &stats());
        assert!(
            ours.lines()
                .all(|line| names.contains(&line.split('=').next().unwrap())),
            "{ours}"
        );
        assert!(ours.starts_with(&format!("Environment:\nzookeeper.version={VERSION}\n")));
    }

    #[test]
    fn averages_are_written_as_java_does() {
        let average = |sum_ms, count| {
            java_double(
                Latency {
                    min_ms: 0,
                    max_ms: 0,
                    sum_ms,
                    count,
                }
                .average_ms(),
            )
        };
        assert_eq!(
            [
                average(0, 0),
                average(0, 7),
                average(4, 3),
                average(5, 2),
                average(20, 2)
            ],
            ["0.0", "0.0", "1.3333", "2.5", "10.0"]
        );
    }

    #[test]
    fn per_core_latencies_are_merged() {
        let mut all = Latency::default();
        all.merge(Latency {
            min_ms: 2,
            max_ms: 4,
            sum_ms: 6,
            count: 2,
        });
        all.merge(Latency::default());
        all.merge(Latency {
            min_ms: 1,
            max_ms: 1,
            sum_ms: 1,
            count: 1,
        });
        assert_eq!(
            all,
            Latency {
                min_ms: 1,
                max_ms: 4,
                sum_ms: 7,
                count: 3
            }
        );
    }

    #[test]
    fn commands_report_a_server_that_is_not_serving() {
        let mut stats = stats();
        stats.serving = false;
        assert_eq!(
            (ask("ruok", &stats).as_str(), ask("isro", &stats).as_str()),
            ("imok", "null")
        );
        assert_eq!(
            ask("mntr", &stats),
            "This ZooKeeper instance is not currently serving requests\n"
        );
        stats.serving = true;
        stats.mode = ServerMode::ReadOnly;
        assert_eq!(ask("isro", &stats), "ro");
        assert!(
            ask("srvr", &stats)
                .contains("UTC\nREAD-ONLY mode; serving only read-only clients\nLatency")
        );
    }

    #[test]
    fn addresses_are_written_as_java_does() {
        for (ours, theirs) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "[0:0:0:0:0:0:0:1]"),
            ("::ffff:10.0.0.7", "10.0.0.7"),
            ("fe80::a0b", "[fe80:0:0:0:0:0:0:a0b]"),
        ] {
            assert_eq!(java_address(ours.parse().unwrap()), theirs);
        }
    }

    #[test]
    fn commands_and_whitelists_are_parsed() {
        let bytes = |word| argument_bytes(word, b"\0\x02/appendix");
        assert_eq!(
            (bytes(*b"stmk"), bytes(*b"ruok"), bytes(STATUS)),
            (Some(8), Some(0), Some(0))
        );
        assert_eq!(
            (bytes(WATCHERS), argument_bytes(WATCHERS, b"\0")),
            (Some(4), Some(2))
        );
        assert_eq!(path_of(&path_argument("/a/é")), "/a/é");
        for other in [*b"abcd", [0, 0, 0, 45], [0xff, 0xf4, 0xff, 0xfd]] {
            assert_eq!(bytes(other), None);
        }
        let list = Whitelist::parse(" stat, ruok ,dump,").unwrap();
        assert_eq!(list.to_string(), "dump, ruok, stat");
        assert!(list.allows(*b"stat") && list.allows(*b"dump") && !list.allows(*b"cons"));
        assert!(Whitelist::parse("*").unwrap().allows(*b"cons") && Whitelist::All.allows(*b"hash"));
        assert!(list.allows(*b"srvr") && Whitelist::Some(0).allows(STATUS));
        assert_eq!(
            (Whitelist::parse("stats"), Whitelist::parse("")),
            (None, Some(Whitelist::Some(0)))
        );
    }
}
