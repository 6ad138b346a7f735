//! A child process whose output is collected while it runs. Dropping it kills the process.

use super::{SERVING, WAIT_TIMEOUT, poll};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex};

pub(crate) struct Process {
    child: Child,
    /// Complete lines from the piped output streams. Each reader thread holds a reference until its
    /// stream ends.
    output: Arc<Mutex<String>>,
}

impl Process {
    /// Starts `command` and collects those of its output streams that are piped.
    pub(crate) fn spawn(command: &mut Command) -> Process {
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let output = Arc::default();
        collect(child.stdout.take(), &output);
        collect(child.stderr.take(), &output);
        Process { child, output }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: &str) {
        send_signal(self.pid(), signal);
    }

    /// Returns the output so far.
    pub(crate) fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    /// Returns the whole output. Waits until the process has closed its output streams.
    pub(crate) fn complete_output(&self) -> String {
        poll(|| (Arc::strong_count(&self.output) == 1).then(|| self.output()))
            .expect("the output ends in time")
    }

    /// Waits for a line of output that contains `text`, and returns it.
    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) -> String {
        self.wait_for_line(text, |line| line.contains(text))
    }

    /// Waits for the process's own ready line, and returns it. `falconer ensemble` also forwards
    /// its servers' lines, with a prefix.
    #[track_caller]
    pub(crate) fn wait_until_ready(&self) -> String {
        let start = format!("falconer: {SERVING}");
        self.wait_for_line(&start, |line| line.starts_with(&start))
    }

    #[track_caller]
    fn wait_for_line(&self, text: &str, matches: impl Fn(&str) -> bool) -> String {
        let line = poll(|| {
            let has_ended = Arc::strong_count(&self.output) == 1;
            let line = self
                .output()
                .lines()
                .find(|line| matches(line))
                .map(str::to_owned);
            (has_ended || line.is_some()).then_some(line)
        });
        line.flatten()
            .unwrap_or_else(|| panic!("no {text:?} in:\n{}", self.output()))
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("waitpid succeeds")
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        poll(|| self.exit_status())
            .unwrap_or_else(|| panic!("still running after {WAIT_TIMEOUT:?}:\n{}", self.output()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn collect(stream: Option<impl Read + Send + 'static>, output: &Arc<Mutex<String>>) {
    let Some(stream) = stream else { return };
    let output = output.clone();
    let append = move |line: String| output.lock().unwrap().push_str(&(line + "\n"));
    std::thread::spawn(move || {
        BufReader::new(stream)
            .lines()
            .map_while(Result::ok)
            .for_each(append)
    });
}

/// Sends a signal, such as `-TERM`, to one process.
pub(crate) fn send_signal(pid: u32, signal: &str) {
    assert!(
        Command::new("kill")
            .args([signal, &pid.to_string()])
            .status()
            .expect("kill runs")
            .success()
    );
}
