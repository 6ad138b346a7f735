//! Logging to standard error, as text or JSON, with a filter that can be changed at run time.
//!
//! An unknown level or module in a filter is an error, so that a typo cannot silence the log.

mod output;

use falconer_config::{LogFormat, Settings};
use falconer_host::escape::{Escaped, escape_message};
use output::LogOutput;
pub(crate) use output::{confine_writer, flush};
use std::fmt::{self, Arguments, Display};
use std::io::{IsTerminal, Write};
use std::sync::OnceLock;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::reload::Handle;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The modules that emit log events, one per line. `tests/tidy.rs` compares it with the source.
const MODULES: &str = include_str!("modules.txt");
/// Precedes the user's directives. Hides glommio's warnings about its own buffers, which the server
/// does not use.
const LEADING_DIRECTIVES: &str = "glommio=error";
/// Follows the user's directives, so that [`announce`] and [`announce_fatal`] are never filtered
/// out.
const TRAILING_DIRECTIVES: &str = concat!(module_path!(), "=info");

type ReloadFilter = Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>;

/// The process-wide logger.
struct Logger {
    format: LogFormat,
    change: ReloadFilter,
}

static LOG: OnceLock<Logger> = OnceLock::new();

/// Escapes the message and the fields of an event in the text format, so that a client's text
/// cannot forge a line.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(writer, "{}", Escaped(text))
    }
}

/// Installs the logger. `FALCONER_LOG` overrides the configured level and may name modules:
/// `info,falconer::zab=debug`.
pub fn start(config: &Settings) -> Result<(), String> {
    let levels = std::env::var("FALCONER_LOG")
        .ok()
        .filter(|levels| !levels.trim().is_empty());
    let filter = match levels {
        Some(levels) => filter(&levels).map_err(|error| format!("FALCONER_LOG: {error}"))?,
        None => filter(&config.log.level)?,
    };
    output::start_writer(config.log.format == LogFormat::Json)
        .map_err(|error| format!("cannot start the thread that writes the log: {error}"))?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| LogOutput)
        .log_internal_errors(false);
    match config.log.format {
        LogFormat::Text => {
            let log = log
                .fmt_fields(EscapedFields)
                .with_ansi(std::io::stderr().is_terminal())
                .with_filter_reloading();
            register_logger(LogFormat::Text, log.reload_handle());
            log.init();
        }
        LogFormat::Json => {
            let log = log.json().flatten_event(true).with_filter_reloading();
            register_logger(LogFormat::Json, log.reload_handle());
            log.init();
        }
    }
    Ok(())
}

fn register_logger<S: 'static>(format: LogFormat, handle: Handle<EnvFilter, S>) {
    let change = Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string()));
    // Only the first logger of a process takes effect.
    let _ = LOG.set(Logger { format, change });
}

/// Replaces the log filter. `levels` uses the syntax of `FALCONER_LOG`.
pub fn change(levels: &str) -> Result<(), String> {
    let filter = filter(levels)?;
    let log = LOG.get().ok_or("logging is not enabled in this process")?;
    (log.change)(filter)?;
    announce(format_args!("log filter changed to {}", Escaped(levels)));
    Ok(())
}

/// Writes one message to standard error, escaped and without interleaving with other threads.
/// Ignores write errors, on which `eprintln!` would panic.
pub fn print_line(what: Arguments<'_>) {
    let line = format!("falconer: {}\n", escape_message(what));
    let _ = match LOG.get() {
        Some(_) => LogOutput.write_all(line.as_bytes()),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
}

/// Calls [`print_line`] with `eprintln!`-style arguments.
#[macro_export]
macro_rules! stderr_line {
    ($($what:tt)*) => { $crate::logging::print_line(format_args!($($what)*)) };
}
pub use stderr_line;

/// Prints a message regardless of the log filter: as a plain line, or as an info event if the log
/// format is JSON.
pub fn announce(what: impl Display) {
    if is_json() {
        tracing::info!("{what}")
    } else {
        print_line(format_args!("{what}"))
    }
}

/// Like [`announce`], for the error that ends the process.
pub fn announce_fatal(what: impl Display) {
    if is_json() {
        tracing::error!("{what}")
    } else {
        print_line(format_args!("{what}"))
    }
}

fn is_json() -> bool {
    LOG.get().is_some_and(|log| log.format == LogFormat::Json)
}

fn filter(levels: &str) -> Result<EnvFilter, String> {
    let directives: Vec<&str> = levels
        .split(',')
        .map(str::trim)
        .filter(|directive| !directive.is_empty())
        .collect();
    if directives.is_empty() {
        return Err(format!(
            "no log level given: expected {}, or {EXAMPLE}",
            LEVELS.join(", ")
        ));
    }
    directives
        .iter()
        .try_for_each(|directive| check(directive))?;
    let directives: Vec<String> = directives.into_iter().map(translate).collect();
    EnvFilter::try_new(format!(
        "{LEADING_DIRECTIVES},{},{TRAILING_DIRECTIVES}",
        directives.join(",")
    ))
    .map_err(|error| error.to_string())
}

const EXAMPLE: &str = "MODULE=LEVEL such as falconer::zab=debug";

/// Validates one directive: `LEVEL`, `MODULE` or `MODULE=LEVEL`.
fn check(directive: &str) -> Result<(), String> {
    let (module, level) = match directive.split_once('=') {
        Some((module, level)) => (Some(module), Some(level)),
        None if directive.starts_with("falconer") => (Some(directive), None),
        None => (None, Some(directive)),
    };
    if let Some(level) =
        level.filter(|level| !LEVELS.contains(&level.to_ascii_lowercase().as_str()))
    {
        return Err(format!(
            "unknown log level {level:?}: expected {}, or {EXAMPLE}",
            LEVELS.join(", ")
        ));
    }
    match module.filter(|module| *module != "falconer" && !is_known_module(&translate(module))) {
        Some(module) => Err(format!(
            "unknown log module {module:?}: expected {EXAMPLE}, with a prefix of one of {}",
            MODULES.trim().replace('\n', ", ")
        )),
        None => Ok(()),
    }
}

/// Returns true if the module or one of its submodules emits log events.
fn is_known_module(module: &str) -> bool {
    let contains = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    MODULES.lines().any(|known| contains(module, known))
}

/// Rewrites `falconer::NAME` to the target of its events: the crate `falconer_NAME`, or else that
/// module of `falconer_core`.
fn translate(directive: &str) -> String {
    let Some(path) = directive.strip_prefix("falconer::") else {
        return directive.to_owned();
    };
    let name = path.split([':', '=']).next().unwrap_or_default();
    if is_known_module(&format!("falconer_{name}")) {
        format!("falconer_{path}")
    } else {
        format!("falconer_core::{path}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_falconer_path_selects_the_events_of_its_crate() {
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(
                filter("warn,falconer::zab=debug,falconer::runtime::peer=debug").unwrap(),
            )
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            assert!(tracing::enabled!(target: "falconer_zab::election", tracing::Level::DEBUG));
            assert!(
                tracing::enabled!(target: "falconer_runtime::peer::driver", tracing::Level::DEBUG)
            );
            assert!(!tracing::enabled!(target: "falconer_tree::apply", tracing::Level::DEBUG));
        });
    }

    #[test]
    fn an_invalid_log_filter_is_an_error() {
        for fine in [
            "info",
            "DEBUG",
            "warn,falconer::zab=debug",
            "off, falconer=trace",
            "falconer::runtime::admin_server::http",
            "falconer::runtime",
        ] {
            assert!(filter(fine).is_ok(), "{fine}");
        }
        for (wrong, why) in [
            ("debugg", "unknown log level"),
            ("info,falconer::zab=loud", "unknown log level"),
            ("5x", "unknown log level"),
            ("", "no log level given"),
            (" ,", "no log level given"),
            ("falconr=debug", "unknown log module"),
            ("falconer:zab=debug", "unknown log module"),
            ("falconer::za=debug", "unknown log module"),
            ("info falconer=debug", "unknown log module"),
        ] {
            let error = filter(wrong).unwrap_err();
            assert!(
                error.contains(why) && error.contains("falconer::zab"),
                "{wrong}: {error}"
            );
        }
    }
}
