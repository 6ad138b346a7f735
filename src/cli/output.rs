//! Command output, as text or as one JSON object per line.
//!
//! All of a command's standard output passes through this module, which escapes control characters.
//! Only node data and archives are written unchanged, and only to a pipe or a file. Times are
//! always in UTC.

use crate::Exit;
use crate::error::CliError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use falconer_admin::date::date;
use falconer_host::escape::{Escaped, escape_message};
use falconer_runtime::logging::stderr_line;
use falconer_tree::owner::NodeOwner;
use falconer_wire::record::Stat;
use serde::Serialize;
use std::borrow::Cow;
use std::fmt::{self, Display};
use std::io::{self, BufRead, BufWriter, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Prints `text` and returns `exit`, or a failure if the write fails. A closed pipe, as with
/// `head`, is not a failure.
pub(crate) fn print(text: impl AsRef<[u8]>, exit: Exit) -> Exit {
    let mut out = CommandOutput::new(false, false);
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            stderr_line!("{error}");
            Exit::Failed
        }
        _ => exit,
    }
}

/// The escape sequences that commands use for emphasis and colour: reset, bold, faint, red, green
/// and yellow.
const STYLES: [&str; 6] = [
    "\x1b[0m", "\x1b[1m", "\x1b[2m", "\x1b[31m", "\x1b[32m", "\x1b[33m",
];

/// Escapes preformatted output for a terminal, keeping its newlines and [`STYLES`].
fn escape_page(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut page = String::new();
    let mut rest = &*text;
    while let Some(at) = rest.find(['\n', '\x1b']) {
        let (plain, control) = rest.split_at(at);
        let kept = STYLES
            .iter()
            .chain(&["\n"])
            .find(|kept| control.starts_with(**kept));
        page += &Escaped(plain).to_string();
        page += &kept.map_or_else(|| Escaped(&control[..1]).to_string(), ToString::to_string);
        rest = &control[kept.map_or(1, |kept| kept.len())..];
    }
    page + &Escaped(rest).to_string()
}

/// Output format.
#[derive(Args, Clone, Debug)]
pub(crate) struct OutputFormat {
    /// Print one JSON object per line.
    #[arg(long)]
    pub json: bool,
}

/// Buffered standard output and its format.
///
/// Each `writeln!` produces exactly one line: newlines and other control characters in it are
/// escaped. `write_all` is for binary data and for preformatted text, in which the caller must wrap
/// every foreign string in [`Escaped`].
pub(crate) struct CommandOutput {
    out: BufWriter<io::Stdout>,
    /// Print JSON instead of text.
    pub json: bool,
    /// True if standard output is a terminal.
    pub terminal: bool,
    /// True in the shell, where the session outlives the command.
    pub shell: bool,
    /// Use zkCli's format where scripts parse it, and ask for no confirmation.
    pub(crate) zkcli: bool,
    /// Set by Ctrl-C; makes further writes fail.
    pub stop: Arc<AtomicBool>,
    ignores_closed_pipe: bool,
}

impl Write for CommandOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let safe = if self.terminal {
            Cow::Owned(escape_page(bytes).into_bytes())
        } else {
            Cow::Borrowed(bytes)
        };
        self.write_unescaped(&safe).map(|()| bytes.len())
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        let text = text.to_string();
        let (line, end) = text
            .strip_suffix('\n')
            .map_or((&*text, ""), |line| (line, "\n"));
        self.write_unescaped(format!("{}{end}", Escaped(line)).as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.out.flush();
        self.unless_ignored(flushed)
    }
}

impl CommandOutput {
    pub(crate) fn new(json: bool, shell: bool) -> CommandOutput {
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        CommandOutput {
            out: BufWriter::with_capacity(64 << 10, stdout),
            json,
            terminal,
            shell,
            zkcli: false,
            stop: Arc::default(),
            ignores_closed_pipe: false,
        }
    }

    /// Discards the output once its reader has gone. A closed pipe otherwise ends the command with
    /// exit code 0, which is wrong for one that still has work to do or a verdict to reach.
    pub(crate) fn ignore_closed_pipe(&mut self) {
        self.ignores_closed_pipe = true;
    }

    fn unless_ignored(&self, written: io::Result<()>) -> io::Result<()> {
        match written {
            Err(error) if self.ignores_closed_pipe && error.kind() == io::ErrorKind::BrokenPipe => {
                Ok(())
            }
            written => written,
        }
    }

    fn write_unescaped(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(io::Error::other("stopped"));
        }
        let written = self.out.write_all(bytes);
        self.unless_ignored(written)
    }

    /// Writes text that consists of several lines.
    pub(crate) fn lines(&mut self, text: impl Display) -> Result<(), CliError> {
        Ok(text
            .to_string()
            .lines()
            .try_for_each(|line| writeln!(self, "{line}"))?)
    }

    /// Writes one line of JSON.
    pub(crate) fn record(&mut self, record: &impl Serialize) -> Result<(), CliError> {
        let json = serde_json::to_string(record).map_err(io::Error::from)?;
        Ok(writeln!(self, "{json}")?)
    }

    /// Writes `record` in JSON mode, otherwise `line`, and flushes.
    pub(crate) fn result(
        &mut self,
        record: &impl Serialize,
        line: impl Display,
    ) -> Result<(), CliError> {
        if self.json {
            self.record(record)?
        } else {
            writeln!(self, "{line}")?
        }
        Ok(self.flush()?)
    }

    /// Writes a path on its own line.
    pub(crate) fn path(&mut self, path: &str) -> Result<(), CliError> {
        if self.json {
            return self.record(&NodeJson {
                path,
                ..NodeJson::default()
            });
        }
        Ok(writeln!(self, "{path}")?)
    }

    /// Writes a `Stat` in zkCli's eleven-line format, or as JSON.
    pub(crate) fn stat(&mut self, path: &str, stat: &Stat) -> Result<(), CliError> {
        if self.json {
            return self.record(&NodeJson {
                path,
                stat: Some(stat.into()),
                ..NodeJson::default()
            });
        }
        self.lines(stat_lines(stat))
    }

    /// Writes node data unchanged. On a terminal, ends text with a newline and shows data with
    /// control characters in hex.
    pub(crate) fn data(&mut self, data: &[u8]) -> Result<(), CliError> {
        if !self.terminal {
            return Ok(self.write_all(data)?);
        }
        match std::str::from_utf8(data) {
            Ok("") => Ok(writeln!(self)?),
            Ok(text)
                if text
                    .lines()
                    .flat_map(str::chars)
                    .all(|c| !c.is_control() || c == '\t') =>
            {
                self.lines(text)
            }
            _ => self.lines(hex_lines(data)),
        }
    }

    /// Like [`CommandOutput::data`], but always ends with a newline.
    pub(crate) fn data_line(&mut self, data: &[u8]) -> Result<(), CliError> {
        self.data(data)?;
        if !self.terminal && !data.ends_with(b"\n") {
            writeln!(self)?;
        }
        Ok(())
    }

    /// Asks the user to confirm an irreversible operation. Without a terminal, fails with a hint to
    /// pass `--yes`.
    pub(crate) fn confirm(&mut self, what: &str) -> Result<(), CliError> {
        if self.zkcli {
            return Ok(());
        }
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Err(CliError::Usage(format!(
                "{what}: use --yes to confirm, or --dry-run to preview"
            )));
        }
        self.flush()?;
        write!(io::stderr(), "{}. Continue? [y/N] ", escape_message(what))?;
        let mut answer = String::new();
        io::stdin().lock().read_line(&mut answer)?;
        match answer.trim() {
            "y" | "Y" | "yes" => Ok(()),
            _ => Err(CliError::Declined),
        }
    }
}

/// JSON form of a node, with only the requested fields.
#[derive(Serialize, Default)]
pub(crate) struct NodeJson<'a> {
    pub path: &'a str,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub data: Option<NodeDataJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stat: Option<StatRecord>,
}

/// Node data in JSON: a string if it is valid UTF-8, otherwise base64.
#[derive(Serialize)]
pub(crate) enum NodeDataJson<'a> {
    #[serde(rename = "data")]
    Text(Option<&'a str>),
    #[serde(rename = "data_base64")]
    Binary(String),
}

impl<'a> NodeDataJson<'a> {
    pub(crate) fn of(bytes: Option<&'a [u8]>) -> NodeDataJson<'a> {
        match bytes.map(std::str::from_utf8) {
            None => NodeDataJson::Text(None),
            Some(Ok(text)) => NodeDataJson::Text(Some(text)),
            Some(Err(_)) => NodeDataJson::Binary(STANDARD.encode(bytes.unwrap_or_default())),
        }
    }
}

/// JSON form of a `Stat`, with ZooKeeper's field names. Zxids and session ids are hex strings, as
/// in the text output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StatRecord {
    c_zxid: String,
    ctime: i64,
    m_zxid: String,
    mtime: i64,
    p_zxid: String,
    cversion: i32,
    data_version: i32,
    acl_version: i32,
    ephemeral_owner: String,
    data_length: i32,
    num_children: i32,
}

impl From<&Stat> for StatRecord {
    fn from(stat: &Stat) -> StatRecord {
        StatRecord {
            c_zxid: format!("{:#x}", stat.czxid),
            ctime: stat.ctime,
            m_zxid: format!("{:#x}", stat.mzxid),
            mtime: stat.mtime,
            p_zxid: format!("{:#x}", stat.pzxid),
            cversion: stat.cversion,
            data_version: stat.version,
            acl_version: stat.aversion,
            ephemeral_owner: format!("{:#x}", stat.ephemeral_owner),
            data_length: stat.data_length,
            num_children: stat.num_children,
        }
    }
}

fn stat_lines(stat: &Stat) -> String {
    format!(
        "cZxid = {:#x}\n\
         ctime = {}\n\
         mZxid = {:#x}\n\
         mtime = {}\n\
         pZxid = {:#x}\n\
         cversion = {}\n\
         dataVersion = {}\n\
         aclVersion = {}\n\
         ephemeralOwner = {:#x}\n\
         dataLength = {}\n\
         numChildren = {}\n",
        stat.czxid,
        date(stat.ctime),
        stat.mzxid,
        date(stat.mtime),
        stat.pzxid,
        stat.cversion,
        stat.version,
        stat.aversion,
        stat.ephemeral_owner,
        stat.data_length,
        stat.num_children
    )
}

/// Formats a hex dump with sixteen bytes per line: offset, hex and ASCII.
pub(crate) fn hex_lines(data: &[u8]) -> String {
    let mut lines = String::new();
    for (number, bytes) in data.chunks(16).enumerate() {
        let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let text: String = bytes
            .iter()
            .map(|&byte| {
                if (b' '..=b'~').contains(&byte) {
                    byte as char
                } else {
                    '.'
                }
            })
            .collect();
        lines += &format!("{:08x}  {:<47}  {text}\n", number * 16, hex.join(" "));
    }
    lines
}

/// Returns the name of the node's type.
pub(crate) fn kind(stat: &Stat) -> &'static str {
    match NodeOwner::of(stat.ephemeral_owner) {
        NodeOwner::None => "persistent",
        NodeOwner::Session(_) => "ephemeral",
        NodeOwner::Container => "container",
        NodeOwner::Ttl(_) => "ttl",
    }
}

pub(crate) fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_as_text_and_as_json() {
        let stat = Stat {
            czxid: 0x1f,
            ephemeral_owner: -1,
            num_children: 2,
            ..Stat::default()
        };
        let text = stat_lines(&stat);
        assert!(
            text.starts_with("cZxid = 0x1f\nctime = Thu Jan 01 00:00:00 UTC 1970\nmZxid = 0x0\n"),
            "{text}"
        );
        assert!(
            text.ends_with(
                "ephemeralOwner = 0xffffffffffffffff\ndataLength = 0\nnumChildren = 2\n"
            ),
            "{text}"
        );
        let names: Vec<&str> = text
            .lines()
            .filter_map(|line| line.split(" = ").next())
            .collect();
        let json = serde_json::to_value(StatRecord::from(&stat)).unwrap();
        assert!(names.iter().all(|name| json.get(name).is_some()), "{json}");
    }

    #[test]
    fn data_is_text_or_base64() {
        let line = |data| {
            serde_json::to_string(&NodeJson {
                path: "/a",
                data: Some(NodeDataJson::of(data)),
                stat: None,
            })
            .unwrap()
        };
        assert_eq!(line(None), r#"{"path":"/a","data":null}"#);
        assert_eq!(line(Some(b"x\n")), r#"{"path":"/a","data":"x\n"}"#);
        assert_eq!(
            line(Some(&[0xff, 0])),
            r#"{"path":"/a","data_base64":"/wA="}"#
        );
    }

    #[test]
    fn a_page_keeps_only_newlines_and_styles() {
        let page = escape_page(b"\x1b[1ma\x1b[0m\n\x1b[2J\r\xc2\x9b\x9b\x1b");
        assert_eq!(page, "\x1b[1ma\x1b[0m\n\\u001b[2J\\r\\u009b\u{fffd}\\u001b");
    }

    #[test]
    fn hex_has_a_column_for_every_byte() {
        assert_eq!(
            hex_lines(b"ab\0"),
            format!("00000000  {:<47}  ab.\n", "61 62 00")
        );
        assert_eq!(hex_lines(&[0; 17]).lines().count(), 2);
    }
}
