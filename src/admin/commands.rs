//! ZooKeeper's AdminServer commands, with its JSON field names.
//!
//! Each response is a pure function of [`ServerStats`]. The runtime applies a command's side
//! effects before the response is built.

use super::fourletter;
use super::membership;
use super::metrics;
use super::stats::{ConnectionStats, ReplicationStats, ServerMode, ServerStats, VERSION};
use falconer_config::reported::EnsembleSettings;
use falconer_config::rights::Right::{
    self, Backup, Metrics, Operator, Paths, Reset, Restore, Status,
};
use falconer_core::timing::SizeStats;
use falconer_wire::zxid::Zxid;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// An AdminServer command.
pub struct AdminCommand {
    /// Name and aliases. Responses carry the first.
    pub names: &'static [&'static str],
    pub right: Right,
    /// The four-letter command that collects the same stats and has the same side effects.
    pub word: [u8; 4],
    fields: fn(&ServerStats) -> CommandResult,
}

/// The POST body that a command requires; see [`AdminCommand::wants`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequiredBody {
    Snapshot,
    Percentage,
}

/// ZooKeeper's default threshold for slow fsync warnings.
const SYNC_WARNING_US: u64 = 1_000_000;

type CommandResult = Result<Value, &'static str>;

const fn command(
    names: &'static [&'static str],
    right: Right,
    word: &[u8; 4],
    fields: fn(&ServerStats) -> CommandResult,
) -> AdminCommand {
    AdminCommand {
        names,
        right,
        word: *word,
        fields,
    }
}

pub static COMMANDS: [AdminCommand; 29] = [
    command(
        &["configuration", "conf", "config"],
        Status,
        b"conf",
        configuration,
    ),
    command(
        &["connection_stat_reset", "crst"],
        Reset,
        b"crst",
        no_fields,
    ),
    command(&["connections", "cons"], Status, b"cons", |stats| {
        Ok(connections(stats, true))
    }),
    command(&["dirs"], Status, b"dirs", |stats| {
        Ok(json!({ "datadir_size": stats.data_dir_bytes, "logdir_size": stats.log_dir_bytes }))
    }),
    command(&["dump"], Paths, b"dump", dump),
    command(&["environment", "env", "envi"], Status, b"envi", |stats| {
        Ok(environment(stats, true))
    }),
    command(&["get_trace_mask", "gtmk"], Status, b"gtmk", trace_mask),
    command(&["hash"], Status, b"hash", hash),
    command(
        &["initial_configuration", "icfg"],
        Status,
        b"conf",
        |stats| Ok(json!({ "initial_configuration": stats.settings.text })),
    ),
    command(&["is_read_only", "isro"], Status, b"isro", |stats| {
        Ok(json!({ "read_only": stats.mode == ServerMode::ReadOnly }))
    }),
    command(&["last_snapshot", "lsnp"], Status, b"dirs", last_snapshot),
    command(&["leader", "lead"], Status, b"srvr", leader),
    command(&["monitor", "mntr"], Metrics, b"mntr", monitor),
    // There are no cumulative observer stats to reset.
    command(
        &["observer_connection_stat_reset", "orst"],
        Status,
        b"srvr",
        no_fields,
    ),
    command(&["observers", "obsr"], Status, b"srvr", observers),
    command(&["restore", "rest"], Restore, b"ruok", |_| {
        Err("restore requires a POST request with a snapshot as its body")
    }),
    command(&["ruok"], Status, b"ruok", no_fields),
    command(&["server_stats", "srvr"], Status, b"srvr", |stats| {
        Ok(server(stats))
    }),
    command(&["set_trace_mask", "stmk"], Reset, b"stmk", trace_mask),
    command(&["shed_connections", "shed"], Operator, b"ruok", |_| {
        Err("shed_connections requires a POST request with a body such as {\"percentage\": 25}")
    }),
    command(&["snapshot", "snap"], Backup, b"ruok", |_| {
        unreachable!("snapshot is served as a download")
    }),
    command(&["stat_reset", "srst"], Reset, b"srst", no_fields),
    command(&["stats", "stat"], Status, b"stat", stats),
    command(&["system_properties", "sysp"], Status, b"envi", |stats| {
        Ok(environment(stats, false))
    }),
    command(&["voting_view"], Status, b"srvr", voting_view),
    command(&["watch_summary", "wchs"], Status, b"wchs", watch_summary),
    command(&["watches", "wchc"], Paths, b"wchc", watches_by_session),
    command(
        &["watches_by_path", "wchp"],
        Paths,
        b"wchp",
        watches_by_path,
    ),
    command(&["zabstate"], Status, b"srvr", zab_state),
];

impl AdminCommand {
    /// Finds a command by name or alias.
    pub fn find(name: &str) -> Option<&'static AdminCommand> {
        COMMANDS
            .iter()
            .find(|command| command.names.contains(&name))
    }

    fn name(&self) -> &'static str {
        self.names[0]
    }

    /// Returns the body that an administrator must POST to this command, if it takes one.
    pub fn wants(&self) -> Option<RequiredBody> {
        match self.name() {
            "restore" => Some(RequiredBody::Snapshot),
            "shed_connections" => Some(RequiredBody::Percentage),
            _ => None,
        }
    }

    /// Returns true if the response is a file.
    pub fn is_download(&self) -> bool {
        self.name() == "snapshot"
    }

    /// Returns the JSON response.
    pub fn respond(&self, stats: &ServerStats) -> String {
        if !stats.serving && !matches!(&self.word, b"ruok" | b"envi" | b"gtmk" | b"stmk") {
            return failed(
                self.name(),
                "This ZooKeeper instance is not currently serving requests",
            );
        }
        match (self.fields)(stats) {
            Ok(Value::Object(fields)) => page(self.name(), fields, Value::Null),
            Ok(_) => unreachable!("commands return JSON objects"),
            Err(why) => failed(self.name(), why),
        }
    }
}

/// Returns the response to `restore`. `zxid` is the transaction that replaced the tree.
pub fn restored(zxid: Zxid) -> String {
    page(
        "restore",
        Map::from_iter([("last_zxid".into(), zxid.to_string().into())]),
        Value::Null,
    )
}

/// Parses the percentage of connections that `shed_connections` should close. Returns `None` if it
/// is missing or invalid.
pub fn percentage(body: &[u8]) -> Option<usize> {
    let percentage = serde_json::from_slice::<Value>(body)
        .ok()?
        .get("percentage")?
        .as_u64()?;
    (percentage <= 100).then_some(percentage as usize)
}

/// Returns the response to `shed_connections`.
pub fn shed(percentage: usize, closed: usize) -> String {
    let fields = [
        ("percentage_requested", percentage),
        ("connections_shed", closed),
    ];
    page(
        "shed_connections",
        fields
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        Value::Null,
    )
}

/// Returns the error response for a command. `command` is the name that the client used.
pub fn failed(command: &str, why: &str) -> String {
    page(command, Map::new(), why.into())
}

pub fn unknown(name: &str) -> String {
    failed(name, &format!("Unknown command: {name}"))
}

fn page(command: &str, mut fields: Map<String, Value>, error: Value) -> String {
    fields.insert("command".into(), command.into());
    fields.insert("error".into(), error);
    crate::jackson::pretty(&fields.into()) + "\n"
}

/// Returns an HTML list of links to all commands under `base`.
pub fn index(base: &str) -> String {
    COMMANDS
        .iter()
        .map(|command| format!("<a href=\"{base}/{0}\">{0}</a>\n<br/>\n", command.name()))
        .collect()
}

// ---- response fields of each command

fn no_fields(_: &ServerStats) -> CommandResult {
    Ok(json!({}))
}

fn configuration(stats: &ServerStats) -> CommandResult {
    let settings = &stats.settings;
    let mut fields = json!({
        "client_port": settings.client_port.map_or(-1, i32::from),
        "data_dir": settings.data_dir,
        "data_log_dir": settings.log_dir,
        "tick_time": settings.tick_time_ms,
        "max_client_cnxns": settings.connections_per_address_max,
        "min_session_timeout": settings.session_timeout_ms_min,
        "max_session_timeout": settings.session_timeout_ms_max,
        "server_id": settings.server_id,
        "client_port_listen_backlog": settings.backlog,
    });
    if let Some(ensemble) = &settings.ensemble {
        let EnsembleSettings {
            init_limit_ticks,
            sync_limit_ticks,
            peer_port,
            is_observer,
            ..
        } = *ensemble;
        let more = json!({
            "init_limit": init_limit_ticks,
            "sync_limit": sync_limit_ticks,
            "election_alg": 3,
            "election_port": peer_port,
            "quorum_port": peer_port,
            "peer_type": u8::from(is_observer),
        });
        add(&mut fields, more);
    }
    Ok(fields)
}

fn add(fields: &mut Value, more: Value) {
    let (Value::Object(fields), Value::Object(more)) = (fields, more) else {
        unreachable!("both values are JSON objects")
    };
    fields.extend(more);
}

fn connections(stats: &ServerStats, all: bool) -> Value {
    let listed = |is_secure| -> Vec<Value> {
        let those = stats
            .connections
            .iter()
            .filter(|connection| connection.is_secure == is_secure);
        those
            .map(|connection| one_connection(connection, all))
            .collect()
    };
    json!({ "connections": listed(false), "secure_connections": listed(true) })
}

fn one_connection(connection: &ConnectionStats, all: bool) -> Value {
    let mut fields = json!({
        "remote_socket_address": connection.peer.to_string(),
        "interest_ops": u8::from(connection.reading),
        "outstanding_requests": connection.queued,
        "packets_received": connection.received,
        "packets_sent": connection.sent,
    });
    if let Some(session) = connection.session.as_ref().filter(|_| all) {
        let latency = session.latency;
        let more = json!({
            "session_id": session.id,
            "last_operation": session.last_op,
            "established": session.established_ms,
            "session_timeout": session.timeout_ms,
            "last_cxid": session.last_cxid,
            "last_zxid": session.last_zxid,
            "last_response_time": session.last_response_ms,
            "last_latency": session.last_latency_ms,
            "min_latency": latency.min_ms,
            "avg_latency": latency.sum_ms.checked_div(latency.count).unwrap_or(0),
            "max_latency": latency.max_ms,
        });
        add(&mut fields, more);
    }
    fields
}

fn dump(stats: &ServerStats) -> CommandResult {
    let mut expiries: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (session, at_ms) in &stats.lists.session_expiries {
        expiries.entry(*at_ms).or_default().push(*session);
    }
    let ephemerals: BTreeMap<i64, &Vec<String>> = stats
        .lists
        .ephemerals
        .iter()
        .map(|(session, paths)| (*session, paths))
        .collect();
    Ok(
        json!({ "expiry_time_to_session_ids": expiries, "session_id_to_ephemeral_paths": ephemerals }),
    )
}

/// Returns the environment. With `all` false, omits the server version and host name, which are not
/// JVM system properties.
fn environment(stats: &ServerStats, all: bool) -> Value {
    let lines = String::from(fourletter::environment(stats));
    let pairs = lines.lines().filter_map(|line| line.split_once('='));
    let shown =
        pairs.filter(|(name, _)| all || !matches!(*name, "zookeeper.version" | "host.name"));
    shown
        .map(|(name, value)| (name.to_owned(), Value::from(value)))
        .collect::<Map<_, _>>()
        .into()
}

fn trace_mask(stats: &ServerStats) -> CommandResult {
    Ok(json!({ "tracemask": stats.trace_mask }))
}

fn hash(stats: &ServerStats) -> CommandResult {
    // Version 0, because this is not ZooKeeper's digest algorithm (version 2).
    let one = |digest: u128| json!({ "zxid": stats.tree.zxid, "digest": digest as i64, "digest_version": 0 });
    Ok(json!({ "digests": stats.lists.digest.map(one).into_iter().collect::<Vec<_>>() }))
}

fn last_snapshot(stats: &ServerStats) -> CommandResult {
    let (zxid, at_s) = stats.last_snapshot.map_or(("-1".into(), -1), |snapshot| {
        (format!("{:x}", snapshot.zxid), snapshot.at_ms / 1000)
    });
    Ok(json!({ "zxid": zxid, "timestamp": at_s }))
}

const STANDALONE_ERROR: &str = "server is not initialized";

/// Returns the replication state, ensemble settings and membership, or `None` for a standalone
/// server.
fn member(
    stats: &ServerStats,
) -> Option<(
    &ReplicationStats,
    &EnsembleSettings,
    Vec<membership::ListedServer>,
)> {
    let ensemble = stats.settings.ensemble.as_ref()?;
    Some((
        stats.replication.as_ref()?,
        ensemble,
        membership::servers(&ensemble.membership),
    ))
}

fn leader(stats: &ServerStats) -> CommandResult {
    let (replication, _, servers) = member(stats).ok_or(STANDALONE_ERROR)?;
    let leader = servers
        .iter()
        .find(|server| Some(server.id) == replication.leader);
    let host = leader
        .and_then(|server| server.peer_address.rsplit_once(':'))
        .map_or("", |(host, _)| host);
    Ok(json!({
        "is_leader": replication.mode == ServerMode::Leader,
        "leader_id": replication.leader,
        "leader_ip": host,
    }))
}

fn observers(stats: &ServerStats) -> CommandResult {
    let learners = stats
        .replication
        .as_ref()
        .map_or(&[][..], |replication| &replication.learners);
    let observers = learners.iter().filter(|learner| !learner.is_voter);
    let listed: Vec<Value> = observers
        .clone()
        .map(|one| json!({ "server_id": one.server, "behind_txns": one.behind_txns }))
        .collect();
    Ok(
        json!({ "synced_observers": observers.filter(|one| one.synced).count(), "observers": listed }),
    )
}

fn voting_view(stats: &ServerStats) -> CommandResult {
    let text = member(stats).map_or("", |(_, ensemble, _)| ensemble.membership.as_str());
    let voters = membership::members(text).filter(|server| !server.observer).map(|server| {
        let others = server.others.iter().map(|other| (&other.host, other.election_port));
        let elections = std::iter::once((&server.host, server.election_port)).chain(others);
        let shown = json!({
            "server_addresses": server.places().map(|(host, port)| membership::address(host, port)).collect::<Vec<_>>(),
            "election_addresses": elections.map(|(host, port)| membership::address(host, port)).collect::<Vec<_>>(),
            "client_address": membership::client_address(&server).unwrap_or_default(),
            "learner_type": "participant",
        });
        (server.id.to_string(), shown)
    });
    Ok(json!({ "current_config": voters.collect::<Map<_, _>>() }))
}

fn zab_state(stats: &ServerStats) -> CommandResult {
    let (replication, ensemble, servers) = member(stats).ok_or(STANDALONE_ERROR)?;
    let own = servers
        .into_iter()
        .find(|server| server.id == stats.settings.server_id)
        .ok_or(STANDALONE_ERROR)?;
    Ok(json!({
        "myid": own.id,
        "is_leader": replication.mode == ServerMode::Leader,
        "quorum_address": addresses(&own.peer_address),
        "election_address": addresses(&own.election_address),
        "client_address": own.client_address.unwrap_or_default(),
        "voting": !ensemble.is_observer,
        "last_zxid": stats.tree.zxid.to_string(),
        "zab_epoch": stats.tree.zxid.epoch(),
        "zab_counter": stats.tree.zxid.counter(),
        "zabstate": replication.state.rsplit(" - ").next(),
    }))
}

/// Formats an address as ZooKeeper's `MultipleAddresses`, with a single entry.
fn addresses(address: &str) -> Value {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    json!({
        "empty": false,
        "all_addresses": [address],
        "wildcard_addresses": [format!("0.0.0.0:{port}")],
        "all_ports": [port.parse::<u16>().unwrap_or(0)],
        "all_host_strings": [host],
        "reachable_address": address,
        "all_reachable_addresses": [address],
        "all_reachable_addresses_or_all": [address],
        "reachable_or_one": address,
        "one": address,
    })
}

/// Returns the `mntr` metrics, with numeric values as JSON numbers.
fn monitor(stats: &ServerStats) -> CommandResult {
    let number = |text: String| serde_json::from_str(&text).unwrap_or(Value::from(text));
    let mut fields: Map<String, Value> = metrics::plain(stats)
        .into_iter()
        .map(|(name, value)| (name, number(value)))
        .collect();
    fields.insert("version".into(), VERSION.into());
    fields.insert("server_state".into(), stats.mode.name().into());
    if let Some(replication) = &stats.replication {
        fields.insert("peer_state".into(), replication.state.into());
    }
    Ok(fields.into())
}

/// Formats buffer sizes; -1 means that none has been recorded.
fn sizes(sizes: SizeStats) -> Value {
    let shown = |bytes: u64| if bytes == 0 { -1 } else { bytes as i64 };
    json!({
        "last_buffer_size": shown(sizes.last),
        "min_buffer_size": shown(sizes.min),
        "max_buffer_size": shown(sizes.max),
    })
}

fn server(stats: &ServerStats) -> Value {
    let syncs = &stats.totals.log.syncs;
    let responses = sizes(stats.shards.response_sizes);
    let [fast_syncs] = syncs.counts_up_to([SYNC_WARNING_US]);
    let mut fields = json!({
        "version": VERSION,
        "read_only": stats.mode == ServerMode::ReadOnly,
        "node_count": stats.tree.nodes,
        "server_stats": {
            "server_state": stats.mode.name(),
            "packets_received": stats.shards.received,
            "packets_sent": stats.shards.sent(),
            "num_alive_client_connections": stats.shards.connections,
            "outstanding_requests": stats.shards.outstanding,
            "last_processed_zxid": stats.tree.zxid,
            "min_latency": stats.shards.responses.latency().min_ms,
            "avg_latency": stats.shards.responses.latency().average_ms(),
            "max_latency": stats.shards.responses.latency().max_ms,
            "data_dir_size": stats.data_dir_bytes,
            "log_dir_size": stats.log_dir_bytes,
            "uptime": stats.uptime_ms,
            "provider_null": false,
            "auth_failed_count": stats.shards.counters.auth_failures,
            "fsync_threshold_exceed_count": syncs.count() - fast_syncs,
            "client_response_stats": responses,
        },
        "client_response": responses,
    });
    if stats.mode == ServerMode::Leader {
        add(
            &mut fields,
            json!({ "proposal_stats": sizes(stats.totals.log.sizes) }),
        );
    }
    fields
}

fn stats(stats: &ServerStats) -> CommandResult {
    let mut fields = server(stats);
    add(&mut fields, connections(stats, false));
    Ok(fields)
}

fn watch_summary(stats: &ServerStats) -> CommandResult {
    let connections = stats.watches.data_connections;
    let paths = stats.watches.data_paths;
    Ok(
        json!({ "num_connections": connections, "num_paths": paths, "num_total_watches": stats.watches.data_watches }),
    )
}

fn watches_by_session(stats: &ServerStats) -> CommandResult {
    let mut sessions: BTreeMap<i64, BTreeSet<&str>> = BTreeMap::new();
    for (session, path) in &stats.lists.watches {
        sessions.entry(*session).or_default().insert(path);
    }
    Ok(json!({ "session_id_to_watched_paths": sessions }))
}

fn watches_by_path(stats: &ServerStats) -> CommandResult {
    let mut paths: BTreeMap<&str, BTreeSet<i64>> = BTreeMap::new();
    for (session, path) in &stats.lists.watches {
        paths.entry(path).or_default().insert(*session);
    }
    Ok(json!({ "path_to_session_ids": paths }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::SessionStats;
    use falconer_config::reported::ReportedSettings;
    use falconer_core::timing::Latency;

    /// A leader with one client, like the ZooKeeper server that produced the captured responses.
    fn leader() -> ServerStats {
        let ensemble = EnsembleSettings {
            membership: "server.1=127.0.0.1:24001:24002:participant;127.0.0.1:23999".into(),
            ..Default::default()
        };
        let replication = ReplicationStats {
            mode: ServerMode::Leader,
            state: "leading - broadcast",
            leader: Some(1),
            epoch: 1,
            ..ReplicationStats::default()
        };
        let session = SessionStats {
            id: 5,
            last_op: "NA",
            established_ms: 1,
            timeout_ms: 5000,
            last_cxid: -1,
            last_zxid: -1,
            last_response_ms: 0,
            last_latency_ms: 0,
            latency: Latency::default(),
        };
        let peer = ([127, 0, 0, 1], 9).into();
        let session = Some(session);
        let client = ConnectionStats {
            peer,
            is_secure: false,
            reading: true,
            queued: 0,
            received: 1,
            sent: 1,
            watches: 1,
            session,
        };
        let mut stats = ServerStats {
            serving: true,
            mode: ServerMode::Leader,
            replication: Some(replication),
            connections: vec![
                client.clone(),
                ConnectionStats {
                    is_secure: true,
                    ..client
                },
            ],
            settings: ReportedSettings {
                server_id: 1,
                ensemble: Some(ensemble),
                ..ReportedSettings::default()
            },
            ..ServerStats::default()
        };
        stats.shards.response_sizes = SizeStats {
            last: 84,
            min: 22,
            max: 84,
        };
        stats.lists.watches = vec![(5, "/a".into())];
        stats.lists.ephemerals = vec![(5, vec!["/e".into()])];
        stats.lists.session_expiries = vec![(5, 1000)];
        stats
    }

    /// Collects the key path of every value. Keys that are data (session ids, paths, times) become
    /// `*`.
    fn fields(value: &Value, name: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(values) => {
                for (key, value) in values {
                    let is_name = key.starts_with(|first: char| first.is_ascii_lowercase());
                    fields(
                        value,
                        &format!("{name}.{}", if is_name { key } else { "*" }),
                        found,
                    );
                }
            }
            Value::Array(values) => {
                for value in values {
                    fields(value, name, found);
                }
            }
            _ => drop(found.insert(name.to_owned())),
        }
    }

    #[test]
    fn responses_have_all_of_zookeepers_fields() {
        let captured: Map<String, Value> =
            serde_json::from_str(include_str!("../../tests/golden/admin.json")).unwrap();
        let stats = leader();
        for (name, theirs) in &captured {
            let ours: Value =
                serde_json::from_str(&AdminCommand::find(name).expect(name).respond(&stats))
                    .unwrap();
            let [mut wanted, mut there] = [BTreeSet::new(), BTreeSet::new()];
            fields(theirs, "", &mut wanted);
            fields(&ours, "", &mut there);
            // Only ZooKeeper's Netty server has these fields.
            wanted.retain(|field| !field.contains("non_mtls"));
            let missing: Vec<&String> = wanted.difference(&there).collect();
            assert!(missing.is_empty(), "{name}: {missing:?}");
        }
        assert_eq!(
            captured.len() + 3,
            COMMANDS.len(),
            "snapshot, restore and shed_connections have no captured response"
        );
    }

    #[test]
    fn tls_connections_are_listed_separately() {
        let connections = connections(&leader(), true);
        let count = |name: &str| connections[name].as_array().unwrap().len();
        assert_eq!((count("connections"), count("secure_connections")), (1, 1));
    }

    #[test]
    fn voting_view_lists_every_address() {
        let mut stats = ServerStats {
            replication: Some(ReplicationStats::default()),
            ..ServerStats::default()
        };
        let membership =
            "server.1=a:1:2|[::1]:3:4:participant;0.0.0.0:9\nserver.2=b:1:2:observer\nversion=0"
                .into();
        stats.settings.ensemble = Some(EnsembleSettings {
            membership,
            ..EnsembleSettings::default()
        });
        let voter = json!({
            "server_addresses": ["a:1", "[::1]:3"],
            "election_addresses": ["a:2", "[::1]:4"],
            "client_address": "0.0.0.0:9",
            "learner_type": "participant",
        });
        assert_eq!(
            voting_view(&stats),
            Ok(json!({ "current_config": { "1": voter } }))
        );
    }
}
