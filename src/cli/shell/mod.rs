//! `falconer shell`: runs commands in one session, with completion and history. When reading from a
//! file or pipe, it stops at the first error, unless it imitates zkCli. Client commands share their
//! implementation with the command line.

mod builtins;
mod completion;
mod error;
mod history;
mod script;
mod words;
mod zkcli;

use crate::access::ClientSettings;
use crate::client::{CommandWithOptions, OutputFormat, explain};
use crate::commands::{RunCommand, with_two_dashes};
use crate::connection::{ClientConnection, ConnectOptions, SessionEvent};
use crate::error::CliError;
use crate::output::CommandOutput;
use crate::terminal::interrupt;
use crate::{Exit, watch};
use builtins::ShellBuiltin;
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use completion::ShellCompleter;
use error::ShellError;
use falconer_host::escape::{Escaped, escape_message};
use falconer_runtime::logging::stderr_line;
use history::ShellHistory;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor, ExternalPrinter};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::cell::RefCell;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

const SUCCESS: u8 = Exit::Clean as u8;

/// Open an interactive shell that keeps one session.
#[derive(Args, Debug)]
pub struct Shell {
    #[command(flatten)]
    connect: ConnectOptions,
    /// Accept only zkCli's commands, and treat a script as it does: continue after errors, ask for
    /// no confirmation, exit with the last command's status, and print `ls`, `get` and `create` in
    /// its format.
    #[arg(long)]
    zkcli: bool,
    /// The one command to run, which zkCli.sh passes on from its own arguments.
    #[arg(last = true, hide = true, requires = "zkcli")]
    command: Vec<String>,
}

/// Commands available in the shell.
#[derive(Parser, Debug)]
#[command(
    name = "",
    no_binary_name = true,
    override_usage = "COMMAND [OPTIONS]",
    max_term_width = 100
)]
struct ShellLine {
    #[command(subcommand)]
    command: ShellCommand,
}

#[derive(Subcommand, Debug)]
enum ShellCommand {
    #[command(flatten)]
    Client(CommandWithOptions<OutputFormat>),
    #[command(flatten)]
    Builtin(ShellBuiltin),
}

/// Whether the shell continues after a command.
#[derive(PartialEq, Eq)]
enum ShellFlow {
    Continue,
    Quit,
}

/// The current session, if any. Shared with tab completion.
type ShellConnection = Rc<RefCell<Option<ClientConnection>>>;
/// Prints a line above the prompt.
type ShellPrinter = Arc<Mutex<dyn FnMut(String) + Send>>;

struct ShellState {
    /// The settings of the command line, and the same with the effects of `connect` and `addauth`.
    given_access: ClientSettings,
    access: ClientSettings,
    timeout_s: u32,
    is_interactive: bool,
    open: ShellConnection,
    out: CommandOutput,
    printer: ShellPrinter,
    /// True if watch events are printed (`printwatches`).
    print_watches: Arc<AtomicBool>,
    history: ShellHistory,
    /// Commands have zkCli's grammar, also on a terminal.
    is_zkcli: bool,
    /// `close` or a rejected `addauth` has ended the session. zkCli opens another one only with
    /// `connect`.
    is_closed: bool,
}

/// Runs until the end of the input, and returns the exit code.
pub(crate) fn run(shell: &Shell) -> u8 {
    let printer: ShellPrinter = Arc::new(Mutex::new(|line: String| {
        drop(writeln!(io::stdout(), "{line}"))
    }));
    let access = match shell.connect.access() {
        Ok(access) => access,
        Err(error) => {
            stderr_line!("{error}");
            return error.exit() as u8;
        }
    };
    let is_interactive = shell.command.is_empty() && io::stdin().is_terminal();
    let mut running = ShellState {
        given_access: access.clone(),
        access,
        is_interactive,
        timeout_s: shell.connect.timeout_s(),
        open: ShellConnection::default(),
        out: CommandOutput::new(false, true),
        printer,
        print_watches: Arc::new(AtomicBool::new(true)),
        history: ShellHistory::default(),
        is_zkcli: shell.zkcli,
        is_closed: false,
    };
    running.out.zkcli = shell.zkcli && !is_interactive;
    let done = if is_interactive {
        let done = running.run_interactive();
        done.map(|()| SUCCESS).map_err(ShellError::from)
    } else if shell.command.is_empty() {
        running.run_script()
    } else {
        let done = running.execute_words(shell.command.clone());
        done.map(|_| SUCCESS)
    };
    if let Some(connection) = running.open.take() {
        connection.close();
    }
    match done {
        Ok(code) => code,
        Err(error) if error.is_closed_pipe() => SUCCESS,
        Err(error) => {
            stderr_line!("{error}");
            error.exit_code(shell.zkcli)
        }
    }
}

impl ShellState {
    fn run_interactive(&mut self) -> Result<(), CliError> {
        self.connect()?;
        let hint = if self.is_zkcli {
            "Type Tab to list and complete commands and paths, Ctrl-D to exit."
        } else {
            "Type `help` for commands, Tab to complete commands and paths, Ctrl-D to exit."
        };
        writeln!(self.out, "Connected to {}. {hint}", self.access.server)?;
        self.out.flush()?;
        let config = Config::builder()
            .completion_type(CompletionType::List)
            .history_ignore_dups(true)
            .map_err(other)?
            .build();
        let mut editor: Editor<ShellCompleter, FileHistory> =
            Editor::with_config(config).map_err(other)?;
        editor.set_helper(Some(ShellCompleter::new(self.open.clone(), self.is_zkcli)));
        if let Ok(mut printer) = editor.create_external_printer() {
            // If the terminal cannot be written to, the event is dropped.
            self.printer = Arc::new(Mutex::new(move |line: String| {
                drop(printer.print(line + "\n"))
            }));
            self.listen();
        }
        // Ctrl-C cancels the command but keeps the session. If the command does not react, a second
        // Ctrl-C exits.
        interrupt::survive_sigint();
        flag::register_conditional_shutdown(SIGINT, 130, self.out.stop.clone())?;
        flag::register(SIGINT, self.out.stop.clone())?;
        let history = history_file();
        if let Some(file) = &history {
            // An unreadable history is no reason to refuse a session.
            let _ = editor.load_history(file);
        }
        loop {
            match editor.readline(&format!("{}> ", self.access.server)) {
                Ok(text) => {
                    let commands = commands(&text);
                    for command in commands
                        .iter()
                        .filter(|command| !command.trim().is_empty() && !has_password(command))
                    {
                        editor.add_history_entry(command).map_err(other)?;
                        if let Some(file) = &history {
                            // Ignore failures, such as a read-only home directory.
                            let _ = editor.append_history(file);
                        }
                    }
                    if self.execute_all(&commands)? == ShellFlow::Quit {
                        return Ok(());
                    }
                }
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(other(error)),
            }
        }
    }

    /// Runs the commands in order, continuing after errors. Ctrl-C cancels the rest.
    fn execute_all(&mut self, commands: &[String]) -> Result<ShellFlow, CliError> {
        // A SIGINT at the prompt is not meant for the next command.
        interrupt::take_signal();
        for command in commands {
            match self.execute(command) {
                Ok(ShellFlow::Quit) => return Ok(ShellFlow::Quit),
                Ok(ShellFlow::Continue) => {}
                Err(error) => drop(writeln!(io::stderr(), "{}", escape_message(error))),
            }
            if interrupt::take_signal() == Some(SIGTERM) {
                return Err(CliError::Signal(SIGTERM));
            }
            if self.out.stop.swap(false, Ordering::Relaxed) {
                break;
            }
        }
        Ok(ShellFlow::Continue)
    }

    fn execute(&mut self, line: &str) -> Result<ShellFlow, ShellError> {
        let words = if self.is_zkcli {
            words::split_as_zkcli(line).ok_or("a quote is not closed, or its word continues")
        } else {
            words::split(line).ok_or("unterminated quote")
        };
        let words = words.map_err(|why| CliError::Usage(why.into()))?;
        if words.is_empty() {
            return Ok(ShellFlow::Continue);
        }
        self.history.push(line);
        self.execute_words(words)
    }

    fn execute_words(&mut self, mut words: Vec<String>) -> Result<ShellFlow, ShellError> {
        let has_password = has_password(&words[..words.len().min(2)].join(" "));
        if self.is_zkcli {
            words = zkcli::translate(words)?;
        }
        let typed =
            match ShellLine::try_parse_from(with_two_dashes(words.into_iter().map(Into::into))) {
                Ok(line) => line.command,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
                    ) =>
                {
                    self.out.lines(error)?;
                    self.out.flush()?;
                    return Ok(ShellFlow::Continue);
                }
                // clap's message would quote the credentials.
                Err(_) if has_password => {
                    let usage = "usage: addauth SCHEME CREDENTIALS";
                    return Err(CliError::Usage(usage.into()).into());
                }
                Err(error) => {
                    let message = error.to_string();
                    let message = message.trim_start_matches("error: ").trim_end();
                    return Err(CliError::Usage(message.into()).into());
                }
            };
        match typed {
            ShellCommand::Builtin(command) => self.execute_builtin(command),
            ShellCommand::Client(CommandWithOptions { command, options }) => {
                self.out.json = options.json;
                self.connect()?;
                let mut open = self.open.borrow_mut();
                let connection = open.as_mut().expect("it was just opened");
                let done = explain(command.run(connection, &mut self.out), connection);
                // The listener has printed the events, and nothing else would release them.
                while connection.next_event(Some(Instant::now())).is_some() {}
                drop(open);
                done.and(self.out.flush().map_err(CliError::from))?;
                Ok(ShellFlow::Continue)
            }
        }
    }

    /// Opens a session unless a live one exists.
    fn connect(&mut self) -> Result<(), CliError> {
        if self.is_zkcli && self.is_closed {
            return Err(CliError::Failed("Not connected; use `connect`".into()));
        }
        self.check_script_session()?;
        if self.open.borrow().is_some() && !self.has_expired() {
            return Ok(());
        }
        let connection = ClientConnection::open(&self.access, self.timeout_s)?;
        *self.open.borrow_mut() = Some(connection);
        self.listen();
        Ok(())
    }

    fn has_expired(&self) -> bool {
        let open = self.open.borrow();
        open.as_ref().is_some_and(ClientConnection::is_over)
    }

    /// Fails once the session of a script has expired. Its later commands may rely on an ephemeral
    /// node, whose name can now belong to another client.
    fn check_script_session(&self) -> Result<(), CliError> {
        if self.has_expired() && !self.is_interactive {
            return Err(CliError::Expired);
        }
        Ok(())
    }

    fn listen(&self) {
        let is_interactive = self.is_interactive;
        let printer = self.printer.clone();
        let print_watches = self.print_watches.clone();
        if let Some(connection) = self.open.borrow().as_ref() {
            connection.listen(move |event| {
                let line = match event {
                    SessionEvent::Watch { .. } if !print_watches.load(Ordering::Relaxed) => return,
                    SessionEvent::Watch { kind, path } => {
                        format!("{} {}", watch::name(*kind), Escaped(path))
                    }
                    SessionEvent::Broken => "Connection lost; reconnecting.".into(),
                    SessionEvent::Resumed => {
                        "Reconnected with the same session; its watches were lost.".into()
                    }
                    SessionEvent::Expired if !is_interactive => return,
                    SessionEvent::Expired => "The session expired and its ephemeral nodes were \
                        deleted; the next command opens a new session."
                        .into(),
                    SessionEvent::Signal(_) => return,
                };
                (printer.lock().expect("printing does not panic"))(line);
            });
        }
    }
}

fn other(error: ReadlineError) -> CliError {
    CliError::Failed(error.to_string())
}

/// Splits typed or pasted text into commands at newlines outside quotes.
fn commands(text: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut open = String::new();
    for line in text.split_inclusive('\n') {
        open.push_str(line);
        if words::split(&open).is_some() {
            commands.push(std::mem::take(&mut open).trim_end_matches('\n').to_owned());
        }
    }
    if !open.is_empty() {
        commands.push(open);
    }
    commands
}

/// Returns true for an `addauth` command, also if its name is misspelt.
fn has_password(line: &str) -> bool {
    let mut words = line
        .split_whitespace()
        .map(|word| word.trim_matches(['"', '\'']));
    words
        .next()
        .is_some_and(|command| command.eq_ignore_ascii_case("addauth"))
        || words.next() == Some("digest")
}

/// Returns the history file under `XDG_STATE_HOME`, or `None` if it cannot be made private. It
/// contains the data of `create` and `set`.
fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let folder = state
        .or_else(|| std::env::home_dir().map(|home| home.join(".local/state")))?
        .join("falconer");
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .ok()?;
    let path = folder.join("history");
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .ok()?;
    // A link to /dev/null turns the history off.
    file.metadata().ok().filter(|metadata| metadata.is_file())?;
    file.set_permissions(PermissionsExt::from_mode(0o600))
        .ok()?;
    Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_lines_are_separate_commands() {
        assert_eq!(commands("ls /"), ["ls /"]);
        assert_eq!(
            commands("create /a 1\ncreate /b 'two\nlines'\nls /\n"),
            ["create /a 1", "create /b 'two\nlines'", "ls /"]
        );
        assert_eq!(
            commands("create /a 'x\nls /"),
            ["create /a 'x\nls /"],
            "the unterminated quote is reported on execution"
        );
    }

    #[test]
    fn the_history_omits_passwords() {
        for line in [
            "addauth digest a:b",
            " addAuth digest a:b",
            "'addauth' digest 'a:b",
            "adauth digest a:b",
        ] {
            assert!(has_password(line), "{line}");
        }
        assert!(
            !has_password("ls /addauth")
                && !has_password("setAcl /a digest:a:HASH:r")
                && !has_password("")
        );
    }
}
