//! `--control`: a test stops and starts the servers of its ensemble through standard input.
//!
//! Each command gets one line on standard output, once it has taken effect.

use super::files::LocalServer;
use super::{LocalEnsembleEvent, STOP_WAIT};
use falconer_admin::status::ServerStatus;
use falconer_config::Settings;
use falconer_host::escape::Escaped;
use falconer_runtime::survey::{self, SurveyOptions};
use signal_hook::consts::{SIGKILL, SIGTERM};
use std::io::{self, BufRead, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

const USAGE: &str = "expected `stop N`, `kill N`, `start N` or `leader`";
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const START_WAIT: Duration = Duration::from_secs(30);
const START_POLL: Duration = Duration::from_millis(10);

/// Is dropped when a server is not running, or no longer.
pub(super) type ExitNotice = Sender<()>;

pub(super) enum ServerAction {
    Signal(i32),
    /// Has no effect on a running server.
    Start,
}

pub(super) struct Controller {
    members: Vec<LocalServer>,
    options: SurveyOptions,
    events: Sender<LocalEnsembleEvent>,
}

impl Controller {
    pub(super) fn new(
        members: &[LocalServer],
        config: &Settings,
        events: Sender<LocalEnsembleEvent>,
    ) -> io::Result<Controller> {
        let tls = (!config.client.plaintext).then(|| {
            let settings = config.tls.for_status_requests();
            settings.client(&settings.read()?)
        });
        let tls = tls.transpose();
        let options = SurveyOptions {
            patience: STATUS_TIMEOUT,
            tls: tls.map_err(|error| io::Error::other(error.to_string()))?,
        };
        Ok(Controller {
            members: members.to_vec(),
            options,
            events,
        })
    }

    pub(super) fn spawn(self) -> io::Result<()> {
        let builder = thread::Builder::new().name("control".into());
        builder.spawn(move || self.run()).map(drop)
    }

    /// Executes commands until the input ends or standard output is closed, and then ends the
    /// ensemble.
    fn run(self) {
        for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
            let result = self.execute(&String::from_utf8_lossy(&line));
            let response = result.unwrap_or_else(|why| format!("error: {why}"));
            if writeln!(io::stdout(), "{response}").is_err() {
                break;
            }
        }
        self.send(LocalEnsembleEvent::Stop);
    }

    fn execute(&self, line: &str) -> Result<String, String> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["leader"] => return Ok(self.leader().map_or("none".into(), |id| id.to_string())),
            ["stop", id] => self.stop(self.index_of(id)?, SIGTERM),
            ["kill", id] => self.stop(self.index_of(id)?, SIGKILL),
            ["start", id] => self.start(self.index_of(id)?)?,
            _ => return Err(USAGE.into()),
        }
        Ok("ok".into())
    }

    fn index_of(&self, id: &str) -> Result<usize, String> {
        let mut members = self.members.iter();
        let index = members.position(|member| id.parse() == Ok(member.id));
        index.ok_or_else(|| format!("there is no server {}", Escaped(id)))
    }

    fn stop(&self, index: usize, signal: i32) {
        let exited = self.request(index, ServerAction::Signal(signal));
        if exited.recv_timeout(STOP_WAIT) == Err(RecvTimeoutError::Timeout) {
            self.stop(index, SIGKILL);
        }
    }

    /// Waits until the server responds. It serves clients only once it has a quorum.
    fn start(&self, index: usize) -> Result<(), String> {
        let exited = self.request(index, ServerAction::Start);
        let member = &self.members[index];
        let began = Instant::now();
        while exited.recv_timeout(START_POLL) == Err(RecvTimeoutError::Timeout) {
            if self.status(member).is_some() {
                return Ok(());
            }
            // A test may have frozen it.
            if began.elapsed() >= START_WAIT {
                return Err(format!("server {} runs, but does not respond", member.id));
            }
        }
        Err(format!("server {} has failed to start", member.id))
    }

    /// A leader that has been replaced may not know it yet.
    fn leader(&self) -> Option<u16> {
        let statuses = self.members.iter().filter_map(|member| self.status(member));
        let is_standalone = self.members.len() == 1;
        let leaders = statuses.filter(|status| status.serving && (is_standalone || status.leads()));
        leaders
            .max_by_key(|status| status.epoch)
            .map(|status| status.id)
    }

    fn status(&self, member: &LocalServer) -> Option<ServerStatus> {
        survey::status(&format!("127.0.0.1:{}", member.client_port), &self.options).ok()
    }

    fn request(&self, index: usize, action: ServerAction) -> Receiver<()> {
        let (notice, exited) = mpsc::channel();
        self.send(LocalEnsembleEvent::Control(index, action, notice));
        exited
    }

    fn send(&self, event: LocalEnsembleEvent) {
        // Without a receiver, the command is ending anyway.
        let _ = self.events.send(event);
    }
}
