//! `falconer --help`: lists the commands in groups by purpose.

use crate::Arguments;
use clap::{Command, CommandFactory};

/// Groups in display order. Commands that are in no group are listed under "More".
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Servers",
        &[
            "serve",
            "ensemble",
            "status",
            "members",
            "top",
            "sessions",
            "log-level",
            "doctor",
            "recover",
            "import",
            "export",
            "takeover",
            "mirror",
            "certs",
            "tls",
        ],
    ),
    (
        "Backups and history",
        &["backup", "verify", "restore", "history", "diff", "inspect"],
    ),
    (
        "Reading nodes",
        &[
            "ls", "tree", "find", "grep", "du", "count", "get", "stat", "watch",
        ],
    ),
    (
        "Changing nodes",
        &["create", "set", "delete", "cp", "dump", "load"],
    ),
    (
        "Locks, elections and queues",
        &["lock", "elect", "member", "queue"],
    ),
    (
        "ACLs, quotas and sessions",
        &[
            "getacl",
            "setacl",
            "digest",
            "setquota",
            "listquota",
            "delquota",
            "whoami",
            "sync",
            "ephemerals",
            "shell",
        ],
    ),
];

/// Returns the command line definition for the parser, the man pages and the completions.
pub(crate) fn definition() -> Command {
    let program = Arguments::command();
    let header = *program.get_styles().get_header();
    let others = visible(&program).filter(|command| {
        !GROUPS
            .iter()
            .any(|(_, names)| names.contains(&command.get_name()))
    });
    let mut groups: Vec<(&str, Vec<&Command>)> = Vec::new();
    for (title, names) in GROUPS {
        groups.push((
            title,
            names
                .iter()
                .filter_map(|name| program.find_subcommand(name))
                .collect(),
        ));
    }
    groups.push(("More", others.collect()));
    let mut text = String::new();
    for (title, commands) in groups {
        text += &format!("{header}{title}:{header:#}\n");
        for command in commands {
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            text += &format!("  {:<12}{about}\n", command.get_name());
        }
        text += "\n";
    }
    text += "To benchmark a server, use the separate program falconer-loadgen.\n\n";
    let usage = "{about-with-newline}\n{usage-heading} {usage}\n\nWithout a command: serve.\n\n";
    program.help_template(format!(
        "{usage}{text}{header}Options, most of them for serve:{header:#}\n{{options}}"
    ))
}

fn visible(program: &Command) -> impl Iterator<Item = &Command> {
    program
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_shown_and_fits_the_line() {
        definition().debug_assert();
        let program = Arguments::command();
        assert!(
            GROUPS
                .iter()
                .flat_map(|(_, names)| *names)
                .all(|name| program.find_subcommand(name).is_some())
        );
        let text = definition().term_width(80).render_help().to_string();
        assert!(
            visible(&program)
                .all(|command| text.contains(&format!("\n  {:<12}", command.get_name()))),
            "{text}"
        );
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
    }
}
