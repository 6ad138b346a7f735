//! Finds the flags that a command parses but cannot use. Each is an error, because the run would
//! not be the one that the user has asked for.

use crate::group::own_rate;
use crate::spec::WorkloadSpec;
use crate::trace::TraceFile;
use clap::ArgMatches;
use clap::parser::ValueSource;

/// Flags, by id, that have no effect on these commands under a condition. The command "" is a plain
/// run.
struct Rule {
    commands: &'static [&'static str],
    flags: &'static [&'static str],
    condition: Condition,
}

enum Condition {
    Always,
    /// None of these flags is given.
    Without(&'static [&'static str]),
    With(&'static str),
    /// Every workload is a trace, or none is.
    Trace(bool),
    /// The workload is a trace, and this flag is given.
    TraceWith(&'static str),
    /// No operation waits for its time.
    Unpaced,
}

const REPORTING: &[&str] = &["", "replay", "merge", "fill", "clean"];
const RESTARTED_ONLY: &[&str] = &[
    "servers",
    "metrics",
    "auth",
    "sasl",
    "acl",
    "force",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "tls_password",
    "client_config",
];
const LOADING: &[&str] = &["", "replay", "compare", "tune", "scale"];
/// The flags that shape what a trace has recorded.
pub(crate) const NOT_FOR_TRACES: &[&str] = &[
    "connections",
    "size",
    "keys",
    "population",
    "consumers",
    "depth",
    "idle_watchers",
    "read_percent",
    "arrivals",
    "seed",
    "skip_final_check",
];
/// The flags whose values `tune` and `scale` choose themselves, or have no use for.
pub(crate) const NOT_FOR_RATINGS: &[&str] = &[
    "ops",
    "rate",
    "at",
    "find_max",
    "repeat",
    "keep",
    "speed",
    "server_pids",
    "disk",
];
const RULES: &[Rule] = &[
    Rule {
        commands: &["", "replay", "compare"],
        flags: &["duration"],
        condition: Condition::TraceWith("find_max"),
    },
    Rule {
        commands: &["tune", "scale"],
        flags: &["duration"],
        condition: Condition::Trace(true),
    },
    Rule {
        commands: LOADING,
        flags: NOT_FOR_TRACES,
        condition: Condition::Trace(true),
    },
    Rule {
        commands: LOADING,
        flags: &["speed", "copies", "pipeline"],
        condition: Condition::Trace(false),
    },
    Rule {
        commands: LOADING,
        flags: &["launch"],
        condition: Condition::Without(&["generators"]),
    },
    Rule {
        commands: &["tune", "scale"],
        flags: &["falconer", "dir"],
        condition: Condition::With("restart"),
    },
    Rule {
        commands: &["tune", "scale"],
        flags: NOT_FOR_RATINGS,
        condition: Condition::Always,
    },
    Rule {
        commands: &["tune", "scale"],
        flags: RESTARTED_ONLY,
        condition: Condition::Without(&["restart"]),
    },
    Rule {
        commands: &["", "replay", "compare"],
        flags: &["spin", "arrivals"],
        condition: Condition::Unpaced,
    },
    Rule {
        commands: &["", "replay", "compare"],
        flags: &["duration"],
        condition: Condition::With("ops"),
    },
    Rule {
        commands: &["", "replay", "compare"],
        flags: &["budget"],
        condition: Condition::Without(&["find_max"]),
    },
    Rule {
        commands: REPORTING,
        flags: &["tolerance"],
        condition: Condition::Without(&["baseline"]),
    },
    Rule {
        commands: REPORTING,
        flags: &["quiet"],
        condition: Condition::With("json"),
    },
    Rule {
        commands: &["compare"],
        flags: &["servers", "server_pids"],
        condition: Condition::Always,
    },
    Rule {
        commands: &["scale"],
        flags: &["arrivals", "spin", "budget"],
        condition: Condition::Always,
    },
    Rule {
        commands: &["clean"],
        flags: &[
            "server_pids",
            "metrics",
            "disk",
            "force",
            "session_timeout_ms",
            "limit",
        ],
        condition: Condition::Always,
    },
];

/// Returns a message for each flag without an effect. `matches` is the result of parsing with
/// `program`.
pub(crate) fn unused(program: &clap::Command, matches: &ArgMatches) -> Vec<String> {
    let (name, matches) = matches.subcommand().unwrap_or(("", matches));
    let command = program.find_subcommand(name).unwrap_or(program);
    let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let flag = |id: &&str| {
        format!(
            "--{}",
            command
                .get_arguments()
                .find(|arg| arg.get_id() == id)
                .and_then(clap::Arg::get_long)
                .unwrap_or(id)
        )
    };
    let words = |id| matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    let traces: Vec<bool> = words("workload")
        .chain(words("workloads"))
        .map(|word| TraceFile::is_compressed(word.as_ref()))
        .collect();
    let has_trace = name == "replay" || traces.contains(&true);
    let has_own_rate = |word: &std::ffi::OsStr| {
        WorkloadSpec::find(&word.to_string_lossy())
            .is_ok_and(|(_, spec)| own_rate(&spec.group).is_some())
    };
    let is_paced = || {
        has_trace
            || ["rate", "find_max"].iter().any(is_given)
            || words("workload").any(has_own_rate)
    };
    let mut messages = Vec::new();
    for rule in RULES.iter().filter(|rule| rule.commands.contains(&name)) {
        let reason = match &rule.condition {
            Condition::Always => format!("on `{name}`"),
            Condition::Without(ids) if !ids.iter().any(is_given) => {
                format!(
                    "without {}",
                    ids.iter().map(flag).collect::<Vec<_>>().join(" or ")
                )
            }
            Condition::With(id) if is_given(id) => format!("with {}", flag(id)),
            Condition::Trace(true) if has_trace && !traces.contains(&false) => "on a trace".into(),
            Condition::TraceWith(id) if has_trace && is_given(id) => {
                format!("on a trace with {}", flag(id))
            }
            Condition::Trace(false) if !has_trace => "without a trace".into(),
            Condition::Unpaced if !is_paced() => "without --rate or --find-max".into(),
            Condition::Unpaced if words("speed").any(|speed| speed == "max") => {
                "with --speed max".into()
            }
            _ => continue,
        };
        messages.extend(
            rule.flags
                .iter()
                .copied()
                .filter(is_given)
                .map(|id| format!("{} has no effect {reason}", flag(&id))),
        );
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Arguments;
    use clap::CommandFactory;

    /// Clap panics if a rule names a flag that its command lacks.
    #[test]
    fn each_command_reports_the_flags_that_it_cannot_use() {
        for (line, expected) in [
            ("read --spin --rate 5 --tolerance 5 --baseline x", ""),
            (
                "read --spin --ops 5 -d 1",
                "--spin has no effect without --rate or --find-max; --duration has no effect with --ops",
            ),
            (
                "compare a=127.0.0.1:1 b=127.0.0.1:2 --server 127.0.0.1:3",
                "--server has no effect on `compare`",
            ),
            (
                "scale --arrivals constant",
                "--arrivals has no effect on `scale`",
            ),
            ("tune --goal p99<1s --spin", ""),
            ("fleet --arrivals constant", ""),
            ("merge a b -q --json", "--quiet has no effect with --json"),
            (
                "fill --tolerance 5",
                "--tolerance has no effect without --baseline",
            ),
            (
                "read --copies 2 --launch x",
                "--copies has no effect without a trace; --launch has no effect without --generators",
            ),
            (
                "replay TRACE --copies 2 --spin -o 1 --generators a --launch x",
                "",
            ),
            (
                "replay TRACE -c 2 --speed max --spin",
                "--connections has no effect on a trace; --spin has no effect with --speed max",
            ),
            (
                "compare a=127.0.0.1:1 b=127.0.0.1:2 --workload TRACE --seed 2",
                "--seed has no effect on a trace",
            ),
            ("scale read TRACE -c 2 --copies 2", ""),
            (
                "scale --server 127.0.0.1:1 --ensemble 3",
                "--server has no effect without --restart",
            ),
            (
                "tune --goal p99<1s --server 127.0.0.1:1 --restart x --dir y",
                "--dir has no effect with --restart",
            ),
            ("clean --force", "--force has no effect on `clean`"),
        ] {
            let trace = concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/../benches/traces/curator.trace"
            );
            let words = line
                .split(' ')
                .map(|word| if word == "TRACE" { trace } else { word });
            let matches = Arguments::command().get_matches_from(["x"].into_iter().chain(words));
            assert_eq!(unused(&Arguments::command(), &matches).join("; "), expected);
        }
    }
}
