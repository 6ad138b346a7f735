//! Shell completions and man pages, generated from the same definitions as `--help`.

use crate::Exit;
use crate::help::overview::definition;
use crate::output::print;
use clap::{Arg, Args, Command};
use clap_complete::Shell;
use falconer_runtime::logging::stderr_line;
use std::path::PathBuf;

/// Print a shell completion script.
#[derive(Args, Debug)]
pub struct Completions {
    /// Shell to generate the script for.
    shell: Shell,
}

/// Generate the man pages.
#[derive(Args, Debug)]
pub struct Man {
    /// Output directory. Receives falconer.1 and one page per command.
    directory: PathBuf,
}

pub(crate) fn completions(arguments: &Completions) -> Exit {
    let mut text = Vec::new();
    clap_complete::generate(arguments.shell, &mut definition(), "falconer", &mut text);
    print(text, Exit::Clean)
}

/// Uses the usage line as the synopsis, because the generated synopsis omits the `--` before a
/// child command.
fn with_dashes(mut command: Command) -> Command {
    if command.get_positionals().any(Arg::is_last_set) {
        let usage = command.render_usage().to_string();
        command = command.override_usage(usage.trim_start_matches("Usage: ").to_owned());
    }
    command.mut_subcommands(with_dashes)
}

pub(crate) fn man(arguments: &Man) -> Exit {
    let directory = &arguments.directory;
    // Otherwise `build` adds a `help` command, with a subcommand and a page for every other
    // command.
    let mut program = definition().disable_help_subcommand(true);
    // Computes the full command names that the usage lines start with.
    program.build();
    match std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(with_dashes(program), directory))
    {
        Ok(()) => Exit::Clean,
        Err(error) => {
            stderr_line!(
                "cannot write the man pages to {}: {error}",
                directory.display()
            );
            Exit::Failed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_synopsis_shows_the_dashes_before_a_program() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            man(&Man {
                directory: dir.path().into()
            }),
            Exit::Clean
        );
        let page = std::fs::read_to_string(dir.path().join("falconer-lock.1"))
            .unwrap()
            .replace('\\', "");
        assert!(
            page.contains("falconer lock") && page.contains("<PATH> -- <COMMAND>..."),
            "{page}"
        );
    }

    #[test]
    fn help_subcommands_get_no_man_pages() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            man(&Man {
                directory: dir.path().into()
            }),
            Exit::Clean
        );
        let pages: Vec<String> = dir
            .path()
            .read_dir()
            .unwrap()
            .map(|page| page.unwrap().file_name().into_string().unwrap())
            .collect();
        assert!(
            pages.iter().any(|page| page == "falconer-certs-add.1")
                && pages.iter().all(|page| !page.contains("-help")),
            "{pages:?}"
        );
    }
}
