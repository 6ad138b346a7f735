//! Writes the audit log on a dedicated thread.
//!
//! Cores submit whole lines and never block. Lines that overflow the bounded queue are dropped, and
//! the log records how many. A file that was moved away is recreated, as log rotation tools expect.

use falconer_admin::date::log_date;
use falconer_admin::escape::Lines;
use falconer_core::shard::AuditLines;
use falconer_host::escape::push_escaped;
use falconer_host::user::{own_uid, user_name};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Maximum size of the lines queued for writing.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Lines are formatted and written in pieces of about this size.
const WRITE_BYTES: usize = 256 << 10;
/// Interval between checks for a rotated file.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum wait for the flush after a start or stop event.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Logger name that ZooKeeper prints between the level and the fields.
const LOGGER_NAME: &str = "o.a.z.a.Slf4jAuditLogger:";

enum AuditMessage {
    /// Submission time in ms since the Unix epoch, and the lines.
    Lines(i64, AuditLines),
    /// Signalled once all earlier messages are written.
    Flush(mpsc::Sender<()>),
}

/// Handle to the audit log thread.
pub(crate) struct AuditLog {
    sender: mpsc::Sender<AuditMessage>,
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    user: String,
}

impl AuditLog {
    /// Starts the thread, which writes to `file`, or to standard output if it is `None`.
    pub(crate) fn start(file: Option<&Path>) -> io::Result<AuditLog> {
        let (sender, messages) = mpsc::channel();
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let lost = Arc::new(AtomicU64::new(0));
        let mut writer = AuditWriter {
            sink: AuditSink::open(file)?,
            waiting_bytes: waiting_bytes.clone(),
            lost: lost.clone(),
            reported_lost: 0,
            is_failing: false,
        };
        thread::Builder::new().name("audit".into()).spawn(move || {
            for message in messages {
                writer.on_message(message);
            }
        })?;
        Ok(AuditLog {
            sender,
            waiting_bytes,
            lost,
            user: own_user(),
        })
    }

    /// Returns the user that the server runs as.
    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Returns the number of lines dropped since startup.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Queues whole lines without blocking.
    pub(crate) fn write(&self, lines: AuditLines, wall_ms: i64) {
        if lines.count() == 0 {
            return;
        }
        let bytes = lines.text_bytes();
        if self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) > WAITING_BYTES_MAX {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.lost.fetch_add(lines.count() as u64, Ordering::Relaxed);
            return;
        }
        // The thread ends only with the process.
        let _ = self.sender.send(AuditMessage::Lines(wall_ms, lines));
    }

    /// Queues a line of `name=value` fields without blocking.
    pub(crate) fn record(&self, fields: &[(&str, &str)], wall_ms: i64) {
        let mut line = Lines::default();
        line.fields(fields.iter().map(|(name, value)| format!("{name}={value}")));
        let mut lines = AuditLines::default();
        lines.push(&[String::from(line).trim_end_matches('\n')]);
        self.write(lines, wall_ms);
    }

    /// Records a server start or stop, then waits up to `FLUSH_TIMEOUT` for the queue to be
    /// written.
    pub(crate) fn note(&self, operation: &str, result: &str, wall_ms: i64) {
        self.record(
            &[
                ("user", &self.user),
                ("operation", operation),
                ("result", result),
            ],
            wall_ms,
        );
        let (done, written) = mpsc::channel();
        let _ = self.sender.send(AuditMessage::Flush(done));
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Appends the line as it is written: escaped, with the date, the level and a line feed.
fn push_line(text: &mut String, date: &str, line: &str) {
    let level = if line.ends_with("result=failure") {
        " ERROR "
    } else {
        " INFO "
    };
    text.extend([date, level, LOGGER_NAME, " "]);
    push_escaped(text, line);
    text.push('\n');
}

/// Returns the user name of this process, or its uid if it has no name.
fn own_user() -> String {
    let uid = own_uid().unwrap_or(0);
    user_name(uid).unwrap_or_else(|| uid.to_string())
}

/// Destination of the audit log.
enum AuditSink {
    Output,
    File {
        path: PathBuf,
        file: File,
        checked_at: Instant,
    },
}

impl AuditSink {
    fn open(path: Option<&Path>) -> io::Result<AuditSink> {
        let Some(path) = path else {
            return Ok(AuditSink::Output);
        };
        // The log contains identities and ACLs, so it is not world-readable.
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(path)?;
        Ok(AuditSink::File {
            path: path.to_owned(),
            file,
            checked_at: Instant::now(),
        })
    }

    fn write(&mut self, text: &[u8]) -> io::Result<()> {
        let AuditSink::File {
            path,
            file,
            checked_at,
        } = self
        else {
            return io::stdout().write_all(text);
        };
        if checked_at.elapsed() > ROTATION_CHECK_INTERVAL {
            *checked_at = Instant::now();
            let inode = file.metadata()?.ino();
            if !std::fs::metadata(&path).is_ok_and(|about| about.ino() == inode) {
                let path = path.clone();
                *self = AuditSink::open(Some(&path))?;
                return self.write(text);
            }
        }
        file.write_all(text)
    }
}

struct AuditWriter {
    sink: AuditSink,
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    /// Number of dropped lines already reported in the log.
    reported_lost: u64,
    is_failing: bool,
}

impl AuditWriter {
    fn on_message(&mut self, message: AuditMessage) {
        let (wall_ms, lines) = match message {
            AuditMessage::Lines(wall_ms, lines) => (wall_ms, lines),
            AuditMessage::Flush(done) => {
                // The caller may have timed out.
                let _ = done.send(());
                return;
            }
        };
        self.waiting_bytes
            .fetch_sub(lines.text_bytes(), Ordering::Relaxed);
        let date = log_date(wall_ms);
        let mut text = String::with_capacity(WRITE_BYTES.min(2 * lines.text_bytes()));
        lines.for_each(|line| {
            push_line(&mut text, &date, line);
            if text.len() >= WRITE_BYTES {
                self.write(&date, std::mem::take(&mut text));
            }
        });
        if !text.is_empty() {
            self.write(&date, text);
        }
    }

    /// Writes whole lines, after a report of the lines that were lost since the last one.
    fn write(&mut self, date: &str, mut text: String) {
        let line_bytes = text.len();
        let lost = self.lost.load(Ordering::Relaxed);
        if lost > self.reported_lost {
            text.insert_str(
                0,
                &format!(
                    "{date} ERROR {LOGGER_NAME} \
                     operation=auditLinesLost\tcount={}\tresult=failure\n",
                    lost - self.reported_lost
                ),
            );
        }
        match self.sink.write(text.as_bytes()) {
            Ok(()) => {
                if lost > self.reported_lost {
                    tracing::warn!(
                        count = lost - self.reported_lost,
                        "audit log lines were dropped"
                    );
                }
                self.reported_lost = lost;
                self.is_failing = false;
            }
            Err(error) => {
                let line_count = text[text.len() - line_bytes..].lines().count();
                self.lost.fetch_add(line_count as u64, Ordering::Relaxed);
                if !std::mem::replace(&mut self.is_failing, true) {
                    tracing::error!(%error, "cannot write the audit log; dropping lines");
                }
            }
        }
    }
}
