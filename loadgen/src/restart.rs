//! Servers that `tune` and `scale` do not start themselves: the user's command restarts them with a
//! profile.

use crate::args::TargetArgs;
use crate::control::ControlClient;
use crate::plan::PlanError;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The variable in which the command finds the path of the profile.
const PROFILE_VARIABLE: &str = "CANDIDATE_PROFILE";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `command`, and waits until every server accepts sessions.
pub(crate) fn restart(command: &str, profile: &str, target: &TargetArgs) -> Result<(), PlanError> {
    let failed = |error| PlanError::Refused(format!("--restart: {error}"));
    let mut file = tempfile::Builder::new()
        .suffix(".toml")
        .tempfile()
        .map_err(failed)?;
    file.write_all(profile.as_bytes()).map_err(failed)?;
    let mut shell = Command::new("sh");
    // Ctrl-C must not leave the servers half restarted. Standard output is for the report.
    shell
        .args(["-c", command])
        .env(PROFILE_VARIABLE, file.path())
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(std::io::stderr());
    let mut child = shell.spawn().map_err(failed)?;
    let began = Instant::now();
    let status = loop {
        match child.try_wait().map_err(failed)? {
            Some(status) => break status,
            None if began.elapsed() < target.limit => std::thread::sleep(POLL_INTERVAL),
            None => {
                child.kill().and_then(|()| child.wait()).map_err(failed)?;
                return Err(PlanError::Refused(format!(
                    "--restart: the command took longer than --limit ({:?})",
                    target.limit
                )));
            }
        }
    };
    if !status.success() {
        return Err(PlanError::ServerStart(format!(
            "the command of --restart ended with {status}"
        )));
    }
    let deadline = Instant::now() + START_TIMEOUT.min(target.limit);
    for server in &target.servers {
        while let Err(error) =
            ControlClient::connect(server, &target.security, target.reply_timeout_ms)
                .and_then(ControlClient::close)
        {
            if Instant::now() > deadline {
                return Err(PlanError::ServerStart(format!(
                    "{server} accepts no session after --restart: {error}"
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}
