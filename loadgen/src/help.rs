//! Groups the options in `--help` and in the man pages.

use clap::Command;

/// Each heading, and the ids of its options. The others come first, under "Options".
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Servers",
        &[
            "servers",
            "root",
            "force",
            "session_timeout_ms",
            "reply_timeout_ms",
            "limit",
        ],
    ),
    (
        "Security",
        &[
            "tls_ca",
            "tls_cert",
            "tls_key",
            "tls_password",
            "client_config",
            "auth",
            "sasl",
            "acl",
        ],
    ),
    ("Server statistics", &["server_pids", "metrics", "disk"]),
    (
        "Workload",
        &[
            "connections",
            "outstanding",
            "size",
            "keys",
            "population",
            "consumers",
            "depth",
            "idle_watchers",
            "read_percent",
            "seed",
            "nodes",
            "clickhouse",
        ],
    ),
    ("Traces", &["speed", "copies", "pipeline"]),
    (
        "Run",
        &[
            "duration",
            "ops",
            "warmup",
            "rate",
            "arrivals",
            "reconnect",
            "at",
            "find_max",
            "budget",
            "repeat",
            "keep",
            "skip_final_check",
        ],
    ),
    (
        "Generators",
        &["threads", "spin", "generators", "launch", "start_at"],
    ),
    (
        "Report",
        &[
            "quiet",
            "json",
            "save",
            "csv",
            "md",
            "hgrm",
            "html",
            "gates",
            "baseline",
            "tolerance",
        ],
    ),
];
/// A command with fewer options needs no groups.
const GROUPED_OPTIONS_MIN: usize = 15;

/// Adds the headings to a command and to its subcommands.
pub(crate) fn with_headings(command: Command) -> Command {
    let mut command = command.mut_subcommands(with_headings);
    if command.get_arguments().count() < GROUPED_OPTIONS_MIN {
        return command;
    }
    for (heading, ids) in GROUPS {
        for id in ids {
            // A changed option moves to the end, which orders the headings.
            if command.get_arguments().any(|arg| arg.get_id() == id) {
                command = command.mut_arg(id, |arg| arg.help_heading(heading));
            }
        }
    }
    command
}
