//! `record`: a proxy between unchanged clients and their servers, which writes the traffic to a
//! trace.
//!
//! ```text
//! clients <── proxy ──> servers
//!               └─> tap (a bounded queue) ── pipe ──> recorder (a child process) ──> trace
//! ```
//!
//! The proxy never waits for the recorder, and survives its failure. The recorder finishes the
//! trace when its input ends, so it also survives the end of the proxy.

mod config_filter;
mod conversation;
mod frames;
mod observe;
mod proxy;
mod recorder;
mod tap;

pub(crate) use recorder::write_trace;

use crate::args::RecordArgs;
use crate::output::{print, warn};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tap::{Tap, Traffic};

/// How often an empty queue is checked, and how often the recorder is told the time.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The recorder's first line.
const READY: &str = "ready";
/// The recorder sorts responses in this part of `--buffer-mib`, and the queue has the rest.
const SORTING_SHARE: usize = 4;

struct RecorderProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl RecorderProcess {
    fn start(options: &RecordArgs, sorting_bytes: usize) -> Result<RecorderProcess, String> {
        let failed = |error| format!("cannot start the recorder: {error}");
        let mut output_option = std::ffi::OsString::from("--output=");
        output_option.push(&options.trace.output);
        // In a group of its own, it does not get the terminal's signals.
        let mut child = Command::new(std::env::current_exe().map_err(failed)?)
            .args(["recorder", &sorting_bytes.to_string()])
            .arg(output_option)
            .args(options.trace.anonymise.then_some("--anonymise"))
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let input = child.stdin.take().expect("it is piped");
        let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut line = String::new();
        output.read_line(&mut line).map_err(failed)?;
        if line.trim_end() != READY {
            let status = child.wait().map_err(failed)?;
            return Err(format!("the recorder did not start ({status})"));
        }
        Ok(RecorderProcess {
            child,
            input,
            output,
        })
    }

    /// Passes on the queue's content until `is_over`, and then the rest.
    fn feed(&mut self, tap: &Tap, is_over: impl Fn() -> bool) -> io::Result<()> {
        let mut chunk = Vec::new();
        let mut last_tick = Instant::now();
        let mut has_warned = false;
        loop {
            let is_last = is_over();
            if is_last || last_tick.elapsed() >= TICK_INTERVAL {
                tap.send(0, Traffic::Tick, &[]);
                last_tick = Instant::now();
            }
            if is_last {
                tap.stop();
            }
            if !has_warned && tap.has_overflowed() {
                has_warned = true;
                warn(
                    "the recorder fell behind, so the trace ends here; only forwarding from now on \
                     (raise --buffer-mib, or record fewer clients)",
                );
            }
            tap.take(&mut chunk);
            self.input.write_all(&chunk)?;
            if chunk.is_empty() && is_last {
                return Ok(());
            }
            if chunk.is_empty() {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// Ends the recorder's input, and returns its summary.
    fn finish(self) -> Result<String, String> {
        let RecorderProcess {
            mut child,
            input,
            output,
        } = self;
        drop(input);
        let summary = io::read_to_string(output).map_err(|error| error.to_string())?;
        match child.wait().map_err(|error| error.to_string())? {
            status if status.success() => Ok(summary),
            status => Err(format!("the recorder failed ({status})")),
        }
    }
}

/// Runs the command until its time is over or it is interrupted.
pub(crate) fn record(options: &RecordArgs, interrupted: &AtomicBool) -> Result<(), String> {
    // The clients depend on the proxy, so it outlives its terminal.
    signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default())
        .map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let listener = TcpListener::bind(options.listen.address)
        .map_err(|error| format!("cannot listen on {}: {error}", options.listen))?;
    let address = listener.local_addr().map_err(|error| error.to_string())?;
    let buffer_bytes = options.buffer_mib as usize * (1 << 20);
    let sorting_bytes = buffer_bytes / SORTING_SHARE;
    let tap = Arc::new(Tap::new(buffer_bytes - sorting_bytes));
    proxy::check(&listener, &options.servers)?;
    let mut recorder = RecorderProcess::start(options, sorting_bytes)?;
    proxy::start(listener, options.servers.clone(), tap.clone());
    warn(format_args!(
        "recording on {address}; Ctrl-C writes the trace and closes the connections"
    ));

    let begin = Instant::now();
    let is_over = || {
        let has_time = options
            .duration
            .is_none_or(|duration| begin.elapsed() < duration);
        interrupted.load(Ordering::Relaxed) || !has_time
    };
    if recorder.feed(&tap, is_over).is_err() {
        tap.stop();
        warn(format_args!(
            "the recorder failed, and {}; only forwarding from now on",
            what_remains(&options.trace.output)
        ));
        while !is_over() {
            std::thread::sleep(TICK_INTERVAL);
        }
    }
    let summary = recorder
        .finish()
        .map_err(|error| format!("{error}, and {}", what_remains(&options.trace.output)))?;
    print(summary);
    Ok(())
}

/// Describes the trace after a failure of the recorder.
fn what_remains(trace: &Path) -> String {
    if trace.exists() {
        format!("{} keeps what it had saved", trace.display())
    } else {
        "it had saved nothing".into()
    }
}
