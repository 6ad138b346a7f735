//! `config` and `reconfig`: zkCli-compatible equivalents of `members`.

use super::members::{change, clients, read, show};
use super::{ClientConnection, CommandOutput, RunCommand};
use crate::error::CliError;
use clap::Args;
use falconer_client::config::properties::java_properties;
use falconer_client::config::text_file;
use falconer_wire::members::Members as List;
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

/// Time allowed for new voters to catch up.
const WAIT: Duration = Duration::from_secs(600);

/// Print the membership in ZooKeeper's format; see also `members`.
#[derive(Args, Debug)]
#[command(hide = true)]
pub struct ConfigArgs {
    /// Print only the version and the client addresses.
    #[arg(short)]
    clients: bool,
}

impl RunCommand for ConfigArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let list = read(connection)?;
        if out.json {
            return show(&list, connection, out);
        }
        if self.clients {
            let addresses: Vec<String> = list.servers().iter().filter_map(clients).collect();
            return Ok(writeln!(out, "{:x} {}", list.version, addresses.join(","))?);
        }
        out.lines(list)
    }
}

/// Change the membership of the ensemble; see also `members`.
#[derive(Args, Debug)]
#[command(hide = true)]
#[group(id = "change", required = true, multiple = true, args = ["add", "remove", "members", "file"])]
pub struct ReconfigArgs {
    /// Servers to add or update: server.N=HOST:PORT:PORT;CLIENTPORT,...
    #[arg(long, value_name = "SERVERS")]
    add: Option<String>,
    /// IDs of the servers to remove: N,...
    #[arg(long, value_name = "IDS")]
    remove: Option<String>,
    /// Replace the whole membership with these servers.
    #[arg(long, value_name = "SERVERS", conflicts_with_all = ["add", "remove", "file"])]
    members: Option<String>,
    /// Replace the whole membership with the server.N=... lines in this file.
    #[arg(long, conflicts_with_all = ["add", "remove"])]
    file: Option<PathBuf>,
    /// Fail unless the membership has this version, as printed by `config`.
    #[arg(short, value_parser = version)]
    version: Option<u64>,
}

fn version(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| "expected a hexadecimal version".into())
}

impl RunCommand for ReconfigArgs {
    fn run(
        &self,
        connection: &mut ClientConnection,
        out: &mut CommandOutput,
    ) -> Result<(), CliError> {
        let now = read(connection)?;
        if self.version.is_some_and(|version| version != now.version) {
            return Err(CliError::Failed(format!(
                "nothing was changed: the current membership version is {:x}",
                now.version
            )));
        }
        change(&now, &self.next(&now)?, WAIT, connection)?;
        ConfigArgs { clients: false }.run(connection, out)
    }
}

impl ReconfigArgs {
    /// Returns the requested membership.
    fn next(&self, now: &List) -> Result<List, CliError> {
        let next = match (&self.members, &self.file) {
            (Some(members), _) => List::parse(members),
            (_, Some(file)) => {
                let text =
                    text_file::read(file).map_err(|error| CliError::Usage(error.to_string()))?;
                let lines: Vec<String> = java_properties(&text)
                    .iter()
                    .map(|(key, value)| format!("{key}={value}"))
                    .collect();
                List::parse(&lines.join("\n"))
            }
            _ => now.changed(self.add.as_deref(), self.remove.as_deref()),
        };
        next.map_err(|bad| CliError::Usage(bad.to_string()))
    }
}

/// Long options that zkCli and Unix `find` spell with one dash, by command.
const ONE_DASH: [(&str, &[&str]); 2] = [
    ("reconfig", &["-add", "-remove", "-members", "-file"]),
    ("find", &["-name", "-empty"]),
];

/// Rewrites the single-dash long options of `reconfig` and `find` to use two dashes.
pub(crate) fn with_two_dashes(
    line: impl Iterator<Item = OsString>,
) -> impl Iterator<Item = OsString> {
    let mut options: &[&str] = &[];
    line.enumerate().map(move |(at, word)| {
        // The command is the first word in the shell, and the second after the program name.
        if let Some((_, known)) = ONE_DASH
            .iter()
            .find(|(command, _)| at < 2 && word == *command)
        {
            options = known;
        }
        if options.iter().any(|known| word == *known) {
            format!("-{}", word.to_string_lossy()).into()
        } else {
            word
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zkcli_options_produce_the_new_membership() {
        let now = List::parse("server.1=a:1:2;9\nserver.2=b:1:2;9").unwrap();
        let none = || ReconfigArgs {
            add: None,
            remove: None,
            members: None,
            file: None,
            version: None,
        };
        let ids = |asked: ReconfigArgs| {
            asked.next(&now).map(|list| {
                list.servers()
                    .iter()
                    .map(|server| server.id)
                    .collect::<Vec<_>>()
            })
        };
        let three = "server.3=c:1:2;9";
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(
            ids(ReconfigArgs {
                add: text(three),
                remove: text("1"),
                ..none()
            })
            .unwrap(),
            [2, 3]
        );
        assert_eq!(
            ids(ReconfigArgs {
                members: text(three),
                ..none()
            })
            .unwrap(),
            [3]
        );
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg.dynamic");
        std::fs::write(&file, format!("# ours\n{three}\nserver.4=d:1:2;9\n")).unwrap();
        assert_eq!(
            ids(ReconfigArgs {
                file: Some(file),
                ..none()
            })
            .unwrap(),
            [3, 4]
        );
        assert_eq!(
            ids(ReconfigArgs {
                add: text("3=c"),
                ..none()
            })
            .unwrap_err()
            .exit() as u8,
            2
        );
    }

    #[test]
    fn only_known_single_dash_options_are_rewritten() {
        let read = |line: &str| {
            with_two_dashes(line.split(' ').map(Into::into))
                .collect::<Vec<_>>()
                .join(" ".as_ref())
        };
        assert_eq!(
            read("falconer reconfig -v 1 -add 3=c -remove 1"),
            "falconer reconfig -v 1 --add 3=c --remove 1"
        );
        assert_eq!(read("reconfig -file new"), "reconfig --file new");
        assert_eq!(
            read("falconer find / -name a* -s"),
            "falconer find / --name a* -s"
        );
        let foreign = "falconer lock /l -- zkCli.sh reconfig -add 3=c";
        assert_eq!(read(foreign), foreign);
    }
}
