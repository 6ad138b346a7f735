//! The processes of the generators, and the messages to and from them. Dropping the links stops
//! every generator.

use super::{Job, Message};
use crate::coordinator::{RunError, RunStep};
use crate::plan::PlanError;
use crate::report::Report;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time that the generators get to end by themselves.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Generators send a message every second, so a shorter limit would fail healthy ones.
const SILENCE_MIN: Duration = Duration::from_secs(3);

struct Link {
    host: String,
    command: String,
    child: Child,
    /// A message starts the load. Dropping this ends the generator's input.
    input: Option<Sender<()>>,
    heard: Instant,
    step: Option<RunStep>,
    report: Option<Report>,
}

/// A generator's index and its message, or `None` at the end of its output.
type Received = (usize, Option<Message>);

pub(super) struct Links<'a> {
    links: Vec<Link>,
    messages: (Sender<Received>, Receiver<Received>),
    silence_max: Duration,
    interrupted: &'a AtomicBool,
}

fn feed(mut input: ChildStdin, job: &Job, file: Option<File>, go: &Receiver<()>) -> io::Result<()> {
    writeln!(input, "{}", serde_json::to_string(job)?)?;
    file.map(|mut file| io::copy(&mut file, &mut input))
        .transpose()?;
    go.iter().try_for_each(|()| writeln!(input, "go"))
}

impl<'a> Links<'a> {
    pub(super) fn new(silence_max: Duration, interrupted: &'a AtomicBool) -> Links<'a> {
        Links {
            links: Vec::new(),
            messages: channel(),
            silence_max: silence_max.max(SILENCE_MIN),
            interrupted,
        }
    }

    pub(super) fn start(
        &mut self,
        host: &str,
        template: &str,
        mut job: Job,
        file: Option<&Path>,
    ) -> Result<(), PlanError> {
        let command = format!("{} worker", template.replace("{host}", host));
        let shown = crate::secrets::shown_command(&command);
        let failed = |error| {
            PlanError::Refused(format!("generator {host}: cannot start `{shown}`: {error}"))
        };
        let file = file.map(File::open).transpose().map_err(failed)?;
        job.file_bytes = file
            .as_ref()
            .map(File::metadata)
            .transpose()
            .map_err(failed)?
            .map(|metadata| metadata.len());
        // In a group of its own, ssh survives Ctrl-C and can still deliver the report.
        let mut shell = Command::new("sh");
        let mut child = shell
            .args(["-c", &command])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let stdin = child.stdin.take().expect("it is piped");
        let stdout = child.stdout.take().expect("it is piped");
        let (input, go) = channel();
        let index = self.links.len();
        let messages = self.messages.0.clone();
        // A generator that is gone is noticed at its output.
        thread::spawn(move || feed(stdin, &job, file, &go));
        thread::spawn(move || {
            // Login scripts may print other lines.
            let lines = crate::input::lines(BufReader::new(stdout)).map_while(Result::ok);
            lines
                .filter_map(|line| serde_json::from_slice(&line).ok())
                .map(Some)
                .chain([None])
                .try_for_each(|message| messages.send((index, message)))
        });
        self.links.push(Link {
            host: host.into(),
            command: shown,
            child,
            input: Some(input),
            heard: Instant::now(),
            step: None,
            report: None,
        });
        Ok(())
    }

    pub(super) fn go(&self) {
        for input in self.links.iter().filter_map(|link| link.input.as_ref()) {
            let _ = input.send(());
        }
    }

    /// Waits until every generator has reached `step`, and calls `on_tick` meanwhile.
    pub(super) fn wait_for(
        &mut self,
        step: RunStep,
        mut on_tick: impl FnMut(),
    ) -> Result<(), PlanError> {
        while self
            .links
            .iter()
            .any(|link| link.step < Some(step) && link.report.is_none())
        {
            on_tick();
            self.receive()?;
        }
        Ok(())
    }

    /// Waits for the reports, and returns each with its host.
    pub(super) fn reports(mut self) -> Result<Vec<(String, Report)>, PlanError> {
        while self.links.iter().any(|link| link.report.is_none()) {
            self.receive()?;
        }
        Ok(self
            .links
            .iter_mut()
            .filter_map(|link| Some((link.host.clone(), link.report.take()?)))
            .collect())
    }

    fn receive(&mut self) -> Result<(), PlanError> {
        if self.interrupted.load(Ordering::Relaxed) {
            for link in &mut self.links {
                link.input = None;
            }
            if self
                .links
                .iter()
                .any(|link| link.step < Some(RunStep::Measuring))
            {
                return Err(RunError::Interrupted.into());
            }
        }
        let failed = |link: &Link, why: String| {
            Err(PlanError::Refused(format!(
                "generator {}: {why}",
                link.host
            )))
        };
        if let Ok((index, message)) = self.messages.1.recv_timeout(POLL_INTERVAL) {
            let link = &mut self.links[index];
            link.heard = Instant::now();
            match message {
                Some(Message::Step(step)) => link.step = Some(step),
                Some(Message::Report(report)) => link.report = Some(*report),
                Some(Message::Failed(why)) => return failed(link, why),
                None if link.report.is_none() => {
                    return failed(link, format!("`{}` ended without a report", link.command));
                }
                Some(Message::Alive) | None => {}
            }
            // Other messages may be waiting.
            return Ok(());
        }
        let silent = self
            .links
            .iter()
            .find(|link| link.report.is_none() && link.heard.elapsed() > self.silence_max);
        silent.map_or(Ok(()), |link| {
            failed(
                link,
                format!("`{}` sent nothing for {:?}", link.command, self.silence_max),
            )
        })
    }
}

impl Drop for Links<'_> {
    fn drop(&mut self) {
        for link in &mut self.links {
            link.input = None;
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for Link { child, .. } in &mut self.links {
            while let Ok(None) = child.try_wait() {
                if Instant::now() > deadline {
                    // The pid cannot be reused until the child has been waited for.
                    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
    }
}
