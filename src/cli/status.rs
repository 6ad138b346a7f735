//! `falconer status`: prints a table of all servers of an ensemble, followed by the problems that
//! `admin::findings` detects.

use crate::Exit;
use crate::backup::startup_progress;
use crate::error::CliError;
use crate::output::{counted, print};
use crate::terminal::LineWidth;
use crate::tls_options::TlsOptions;
use clap::Args;
use falconer_admin::findings::{
    Finding, Severity, SurveyError, SurveyedServer, is_lone_rival, verdict,
};
use falconer_admin::report::EnsembleReport;
use falconer_admin::status::{DiskUsage, LearnerStatus, ServerStatus};
use falconer_admin::stop_check::{SURVEY_PAUSE, StopCheck, StopRefusal};
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::survey::{self, BUSY_TIMEOUT, SurveyOptions};
use falconer_wire::members::decode_optional_id;
use serde_json::json;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// The default of `--timeout`.
const STATUS_TIMEOUT: Duration = Duration::from_millis(450);
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// The pause between the checks of `--wait`.
const WAIT_PAUSE: Duration = Duration::from_secs(1);

/// Show the status of all servers of an ensemble, and any problems.
///
/// REQUESTS and LOG P99, the p99 latency of log writes, cover the last minute. The exit code is 1
/// if there is any problem other than mixed versions or settings. With --json, the field `state` is "healthy",
/// "warning" or "outage".
#[derive(Args, Debug)]
pub struct StatusCommand {
    /// One server is enough; the other members are discovered. Default: 127.0.0.1:2181.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        env = "FALCONER_SERVER",
        hide_env_values = true
    )]
    server: Option<String>,
    /// Print the full status as JSON.
    #[arg(long)]
    json: bool,
    /// Only check whether a server can be stopped now without losing the quorum, and has the
    /// credentials to return. Exit with 1 if not. Default: the one in --server.
    #[arg(long, value_name = "ID", num_args = 0..=1, conflicts_with = "json")]
    can_stop: Option<Option<u16>>,
    /// Repeat --can-stop for up to this long while waiting can help, as when other voters are not
    /// ready.
    #[arg(long, value_name = "DURATION", value_parser = crate::duration::parse_duration, requires = "can_stop")]
    wait: Option<Duration>,
    /// Only check whether the servers in --server are ready, and exit with 1 if not.
    #[arg(long, conflicts_with_all = ["json", "can_stop"])]
    ready: bool,
    /// How long to wait for each server, such as 2s. Default: 450ms, and 3s more for a server that may only be busy.
    #[arg(long, value_name = "DURATION", value_parser = crate::duration::parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Exits with 0 if there are no findings other than those of a rolling change, and with 1
/// otherwise.
pub(crate) fn run(arguments: &StatusCommand) -> Exit {
    let (addresses, tls) = match arguments.tls.servers(arguments.server.as_deref()) {
        Ok(servers) => servers,
        Err(error) => {
            stderr_line!("{error}");
            return CliError::from(error).exit();
        }
    };
    let options = SurveyOptions {
        patience: arguments.timeout.unwrap_or(STATUS_TIMEOUT).min(TIMEOUT_MAX),
        tls,
    };
    let patient = SurveyOptions {
        patience: arguments.timeout.unwrap_or(BUSY_TIMEOUT).min(TIMEOUT_MAX),
        ..options.clone()
    };
    if let Some(id) = arguments.can_stop {
        let wait = arguments.wait.unwrap_or_default();
        return can_stop(id, wait, &addresses, &options, &patient);
    }
    if arguments.ready {
        return ready(&addresses, &patient);
    }

    let mut found = match arguments.timeout {
        Some(_) => survey::survey(&addresses, &options),
        None => survey::survey_patiently(&addresses, &options),
    };
    std::thread::scope(|scope| {
        for seen in found
            .servers
            .iter_mut()
            // A server that is loading its data refuses connections. One that is frozen would only
            // time out again.
            .filter(|seen| {
                seen.error
                    .as_ref()
                    .is_some_and(|error| *error != SurveyError::TimedOut)
            })
        {
            scope.spawn(|| {
                seen.error = startup_progress(&seen.address, options.tls.as_ref(), options.patience)
                    .map(SurveyError::Loading)
                    .or(seen.error.take())
            });
        }
    });
    let wrong = found.findings();
    let text = if arguments.json {
        let state = state(&wrong).0;
        let verdict = verdict(&found.servers, &wrong);
        format!(
            "{}\n",
            Escaped(
                json!({ "state": state, "verdict": verdict, "findings": wrong, "servers": found.servers_json() })
            )
        )
    } else {
        let colours = std::io::stdout().is_terminal();
        page(&found, &wrong, colours, LineWidth::of_stdout())
    };
    print(
        text,
        if wrong.iter().all(Finding::is_part_of_rolling_change) {
            Exit::Clean
        } else {
            Exit::Failed
        },
    )
}

/// A refusal that a busy server may have caused is checked again with the `patient` options.
fn can_stop(
    id: Option<u16>,
    wait: Duration,
    addresses: &[String],
    options: &SurveyOptions,
    patient: &SurveyOptions,
) -> Exit {
    let id = match (id, addresses) {
        (Some(id), _) => Ok(id),
        (None, [address]) => survey::status(address, patient)
            .map(|status| status.id)
            .map_err(|error| {
                let cause = survey::describe_error(&error);
                StopRefusal::lasting(format!("{address} is not responding: {cause}."))
            }),
        (None, _) => {
            let error = CliError::Usage(
                "--can-stop needs a server id if --server names several servers".into(),
            );
            stderr_line!("{error}");
            return error.exit();
        }
    };
    let check = |id| {
        let mut check = StopCheck::default();
        let mut options = options;
        loop {
            let found = survey::survey(addresses, options);
            let may_wait =
                options.patience < patient.patience && !survey::maybe_busy(&found).is_empty();
            match check.on_survey(&found, id, Instant::now()) {
                Some(Err(_)) if may_wait => options = patient,
                Some(answer) => return answer,
                None => std::thread::sleep(SURVEY_PAUSE),
            }
        }
    };
    match id.and_then(|id| check_for(wait, || check(id))) {
        Ok(why) => print(format!("{}\n", Escaped(why)), Exit::Clean),
        Err(refusal) => print(format!("{}\n", Escaped(refusal.why)), Exit::Failed),
    }
}

/// Repeats `check` for up to `wait` while its refusal is temporary, and reports each new reason.
fn check_for(
    wait: Duration,
    check: impl Fn() -> Result<String, StopRefusal>,
) -> Result<String, StopRefusal> {
    let started = Instant::now();
    let mut reported = String::new();
    loop {
        let why = match check() {
            Err(refusal) if refusal.is_temporary && started.elapsed() < wait => refusal.why,
            answer => return answer,
        };
        if why != reported {
            stderr_line!("{why} Waiting up to {}.", humantime::format_duration(wait));
            reported = why;
        }
        std::thread::sleep(WAIT_PAUSE.min(wait.saturating_sub(started.elapsed())));
    }
}

fn ready(addresses: &[String], options: &SurveyOptions) -> Exit {
    let mut text = String::new();
    let mut exit = Exit::Clean;
    for address in addresses {
        let problem = match survey::status(address, options) {
            Ok(status) if is_lone_rival(&status) => Some(format!(
                "not ready, because there are separate ensembles: {}",
                status.obstacle
            )),
            Ok(status) if status.serving && status.mode != "read-only" => None,
            Ok(status) if status.obstacle.is_empty() => Some("not ready".into()),
            Ok(status) => Some(format!("not ready: {}", status.obstacle)),
            Err(error) => Some(format!(
                "not responding: {}",
                survey::describe_error(&error)
            )),
        };
        exit = if problem.is_some() {
            Exit::Failed
        } else {
            exit
        };
        writeln!(
            text,
            "{address} is {}.",
            Escaped(problem.as_deref().unwrap_or("ready"))
        )
        .expect("a string");
    }
    print(text, exit)
}

const BOLD: &str = "\x1b[1m";
const RED: &str = "\x1b[31m";
const YELLOW: &str = "\x1b[33m";
const FAINT: &str = "\x1b[2m";
const PLAIN: &str = "\x1b[0m";

/// Returns the overall state for scripts, and its style. `findings` has the most severe first.
fn state(findings: &[Finding]) -> (&'static str, &'static str) {
    match findings.first().map(|finding| finding.severity) {
        None => ("healthy", ""),
        Some(Severity::Warning) => ("warning", YELLOW),
        Some(Severity::Broken) => ("outage", RED),
    }
}

fn page(report: &EnsembleReport, wrong: &[Finding], colours: bool, width: LineWidth) -> String {
    let servers = &report.servers;
    let wrap = |text: &str, indent| width.wrap(&Escaped(text).to_string(), indent);
    let paint = |style: &str, text: &str| {
        if colours {
            format!("{style}{text}{PLAIN}")
        } else {
            text.to_owned()
        }
    };
    let mut out = format!(
        "{}\n",
        paint(
            &format!("{BOLD}{}", state(wrong).1),
            &wrap(&verdict(servers, wrong), 0)
        )
    );
    let leader = servers
        .iter()
        .filter_map(|seen| seen.status.as_ref())
        .find(|status| status.leads() && status.leads_for_ms > 0);
    if let Some(leader) = leader {
        let preferred = report
            .preferred_leader()
            .map_or(String::new(), |note| format!("; {note}"));
        let leadership = format!(
            "Server {} has been the leader for {}, epoch {}{preferred}.",
            leader.id,
            span(leader.leads_for_ms),
            leader.epoch
        );
        writeln!(out, "{}", wrap(&leadership, 0)).expect("a string");
    }
    if let Some(status) = leader.or_else(|| servers.iter().find_map(|seen| seen.status.as_ref())) {
        let ServerStatus {
            nodes,
            data_bytes,
            sessions,
            zxid,
            version,
            ..
        } = status;
        let nodes = counted(*nodes, "node");
        let sessions = counted(*sessions, "session");
        let backends: BTreeSet<&str> = servers
            .iter()
            .filter_map(|seen| Some(seen.status.as_ref()?.io_backend.as_str()))
            .filter(|name| !name.is_empty())
            .collect();
        let backends = match Vec::from_iter(backends).join(" and ") {
            names if names.is_empty() => names,
            names => format!(", using {names}"),
        };
        let sums = if is_from_srvr(status) {
            format!("{nodes}, zxid {zxid:#x}, version {version}")
        } else {
            format!(
                "{nodes} with {}, {sessions}, zxid {zxid:#x}{backends}, version {version}",
                bytes(*data_bytes)
            )
        };
        writeln!(out, "{}", paint(FAINT, &wrap(&sums, 0))).expect("a string");
    }
    // A consumer may resume on any server, so the shortest history counts.
    let histories_s = servers
        .iter()
        .filter_map(|seen| seen.status.as_ref()?.feed_history_s);
    if let Some(reach_s) = histories_s.min() {
        let history = format!("The change feed's history reaches back {reach_s} s.");
        writeln!(out, "{}", paint(FAINT, &wrap(&history, 0))).expect("a string");
    }
    let head = [
        "SERVER",
        "ADDRESS",
        "ROLE",
        "PRIORITY",
        "BEHIND",
        "CLIENTS",
        "REQUESTS",
        "LOG P99",
        "DISK FREE",
        "MEMORY",
        "CERTIFICATE",
        "UP FOR",
    ];
    let lists_server_0 = servers
        .iter()
        .filter_map(|seen| seen.status.as_ref())
        .any(|status| status.membership.starts_with("server.0="));
    let rows = std::iter::once(head.map(str::to_owned)).chain(
        servers
            .iter()
            .map(|seen| row(seen, leader, report.priority(seen.id), lists_server_0)),
    );
    let has_certificate = servers
        .iter()
        .filter_map(|seen| seen.status.as_ref())
        .any(|status| status.certificate.is_some());
    let is_shown = |column: usize| match head[column] {
        "CERTIFICATE" => has_certificate,
        "PRIORITY" => report.has_priorities(),
        _ => true,
    };
    let shown = |row: [String; 12]| {
        row.into_iter()
            .enumerate()
            .filter_map(|(column, cell)| is_shown(column).then_some(cell))
            .collect()
    };
    let rows: Vec<Vec<String>> = rows.map(shown).collect();
    for table in width.tables(&rows) {
        writeln!(out, "\n{}", paint(FAINT, &table[0])).expect("a string");
        for line in &table[1..] {
            writeln!(out, "{line}").expect("a string");
        }
    }
    for Finding {
        severity,
        what,
        advice,
    } in wrong
    {
        let colour = if *severity == Severity::Broken {
            RED
        } else {
            YELLOW
        };
        write!(
            out,
            "\n{} {}\n  {}\n",
            paint(colour, "!"),
            wrap(what, 2),
            paint(FAINT, &wrap(advice, 2))
        )
        .expect("a string");
    }
    out
}

/// Whether the status is that of an Apache ZooKeeper server, which reports few of the fields.
fn is_from_srvr(status: &ServerStatus) -> bool {
    status.id == 0 && status.now_ms == 0
}

fn row(
    seen: &SurveyedServer,
    leader: Option<&ServerStatus>,
    priority: Option<u32>,
    lists_server_0: bool,
) -> [String; 12] {
    let id = if seen.id == 0 && !lists_server_0 {
        "-".into()
    } else {
        seen.id.to_string()
    };
    let none = || "-".to_owned();
    let Some(status) = &seen.status else {
        let mut row = [(); 12].map(|()| none());
        row[0] = id;
        row[1] = seen.address.clone();
        row[2] = if seen.is_unknown() {
            "unknown"
        } else {
            "no answer"
        }
        .into();
        return row;
    };
    let learner = leader.and_then(|leader| leader.learner(seen.id));
    let recent = &status.recent;
    let per_second = recent.reads_per_s + recent.writes_per_s;
    [
        id,
        seen.address.clone(),
        if status.serving {
            status.mode.clone()
        } else {
            "not serving".into()
        },
        priority.map_or_else(none, |priority| priority.to_string()),
        learner.map_or_else(none, behind),
        status.connections.to_string(),
        if is_from_srvr(status) {
            none()
        } else {
            format!("{per_second:.0}/s")
        },
        if recent.sync_p99_us > 0 {
            format!("{:.1} ms", recent.sync_p99_us as f64 / 1000.0)
        } else {
            none()
        },
        status.fullest_disk().map_or_else(none, free),
        if status.memory.used_bytes > 0 {
            bytes(status.memory.used_bytes)
        } else {
            none()
        },
        match (status.symptoms.certificate_life, status.certificate) {
            (Some(life), _) => life.time_left(),
            (None, Some(certificate)) => counted(certificate.days_left, "day"),
            (None, None) => none(),
        },
        if status.uptime_ms > 0 {
            span(status.uptime_ms)
        } else {
            none()
        },
    ]
}

/// Formats the replication lag of a server.
pub(crate) fn behind(learner: &LearnerStatus) -> String {
    let lag = if learner.behind_txns > 0 {
        counted(learner.behind_txns, "txn")
    } else {
        "in sync".into()
    };
    if let Some(relay) = decode_optional_id(learner.fed_by) {
        format!("{lag}, by {relay}")
    } else {
        lag
    }
}

/// Formats the free space of a disk.
pub(crate) fn free(disk: &DiskUsage) -> String {
    format!("{} ({} %)", bytes(disk.free_bytes), disk.free_percent())
}

/// Formats a size in KiB, MiB or GiB.
fn bytes(count: u64) -> String {
    match count {
        0..0x10_0000 => format!("{} KiB", count >> 10),
        0x10_0000..0x4000_0000 => format!("{} MiB", count >> 20),
        _ => format!("{:.1} GiB", count as f64 / f64::from(1 << 30)),
    }
}

fn span(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..60 => format!("{s} s"),
        s @ 60..3600 => format!("{} min", s / 60),
        s @ 3600..86_400 => format!("{} h {} min", s / 3600, s % 3600 / 60),
        s => format!("{} d {} h", s / 86_400, s % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_aligned_and_lists_missing_servers() {
        let status = ServerStatus {
            id: 1,
            serving: true,
            mode: "leader".into(),
            leads_for_ms: 61_000,
            epoch: 4,
            sessions: 1,
            ..ServerStatus::default()
        };
        let gone = SurveyedServer {
            id: 2,
            address: "zk2.example.com:2181".into(),
            status: None,
            error: Some(SurveyError::Refused),
        };
        let servers = [
            SurveyedServer {
                id: 1,
                address: "zk1:2181".into(),
                status: Some(status),
                error: None,
            },
            gone,
        ];
        let report = EnsembleReport {
            servers: servers.into(),
            ..EnsembleReport::default()
        };
        let text = page(&report, &report.findings(), false, LineWidth::UNLIMITED);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "Server 1 has been the leader for 1 min, epoch 4.");
        assert!(
            lines[2].starts_with("0 nodes with 0 KiB, 1 session, zxid 0x0"),
            "{text}"
        );
        let column = lines[4].find("ROLE").unwrap();
        assert_eq!(
            (&lines[5][column..column + 6], &lines[6][column..]),
            (
                "leader",
                "no answer  -       -        -         -        -          -       -"
            )
        );
        assert!(
            text.contains(
                "! Server 2 (zk2.example.com:2181) is not responding: connection refused."
            ),
            "{text}"
        );
    }
}
