//! Finds the flags that a command accepts but cannot use. Earlier releases accepted them, so they cause a warning and not an error.

use clap::ArgMatches;
use clap::parser::ValueSource;

/// Flags, by id, that have no effect on these commands under a condition. The command "" is a plain run.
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
}

const REPORTING: &[&str] = &["", "merge", "fill", "clean"];
const RULES: [Rule; 7] = [
    Rule { commands: &["", "compare"], flags: &["arrivals", "spin"], condition: Condition::Without(&["rate", "find_max"]) },
    Rule { commands: &["", "compare"], flags: &["duration"], condition: Condition::With("ops") },
    Rule { commands: REPORTING, flags: &["tolerance"], condition: Condition::Without(&["baseline"]) },
    Rule { commands: REPORTING, flags: &["quiet"], condition: Condition::With("json") },
    Rule { commands: &["compare"], flags: &["servers", "server_pids"], condition: Condition::Always },
    Rule { commands: &["scale"], flags: &["arrivals", "spin"], condition: Condition::Always },
    Rule {
        commands: &["clean"],
        flags: &["server_pids", "metrics", "disk", "force", "session_timeout_ms", "limit"],
        condition: Condition::Always,
    },
];

/// Returns a warning for each flag without an effect. `matches` is the result of parsing with `program`.
pub fn warnings(program: &clap::Command, matches: &ArgMatches) -> Vec<String> {
    let (name, matches) = matches.subcommand().unwrap_or(("", matches));
    let command = program.find_subcommand(name).unwrap_or(program);
    let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let flag =
        |id: &&str| format!("--{}", command.get_arguments().find(|arg| arg.get_id() == id).and_then(clap::Arg::get_long).unwrap_or(id));
    let mut warnings = Vec::new();
    for rule in RULES.iter().filter(|rule| rule.commands.contains(&name)) {
        let reason = match &rule.condition {
            Condition::Always => format!("on `{name}`"),
            Condition::Without(ids) if !ids.iter().any(is_given) => {
                format!("without {}", ids.iter().map(flag).collect::<Vec<_>>().join(" or "))
            }
            Condition::With(id) if is_given(id) => format!("with {}", flag(id)),
            _ => continue,
        };
        warnings.extend(rule.flags.iter().copied().filter(is_given).map(|id| format!("{} has no effect {reason}", flag(&id))));
    }
    warnings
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
            ("read --spin --ops 5 -d 1", "--spin has no effect without --rate or --find-max; --duration has no effect with --ops"),
            ("compare a=127.0.0.1:1 b=127.0.0.1:2 --server 127.0.0.1:3", "--server has no effect on `compare`"),
            ("scale --arrivals constant", "--arrivals has no effect on `scale`"),
            ("tune --goal p99<1s --spin", ""),
            ("merge a b -q --json", "--quiet has no effect with --json"),
            ("fill --tolerance 5", "--tolerance has no effect without --baseline"),
            ("clean --force", "--force has no effect on `clean`"),
        ] {
            let matches = Arguments::command().get_matches_from(["x"].into_iter().chain(line.split(' ')));
            assert_eq!(warnings(&Arguments::command(), &matches).join("; "), expected);
        }
    }
}
