//! `falconer takeover switch`: has the new servers write a checkpoint, then executes the steps of
//! [`falconer_zookeeper::CutoverPlan`].
//!
//! Each step's preconditions are checked first. Any failure before a majority of the new servers
//! has committed to serving is rolled back.

use super::new::{NewEnsemble, NewEnsembleArgs, Responses, is_served, status_command};
use super::plan::{SwitchPlan, plan};
use super::process::{
    OperatorCommand, POLL_INTERVAL, PortWatcher, ProbedState, ReturnWatcher, probe_all,
};
use super::report::SwitchReport;
use super::{
    CONTROL_TIMEOUT, ControlRequest, TakeoverFailure, cannot_roll_back_message, failed, server_name,
};
use crate::Exit;
use clap::Args;
use falconer_runtime::logging::stderr_line;
use falconer_wire::members::Member;
use falconer_zookeeper::{CutoverStep, ServingEnsemble, TakeoverMarker, ZkLinkPhase};
use std::thread;
use std::time::{Duration, Instant};

/// Time allowed for an old server's ports to close after the stop command has finished.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the new servers to write their snapshots, while the old ensemble still serves.
/// A million nodes take a few seconds.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
/// Time allowed for a step that is a few small durable writes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for either ensemble to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum time allowed for the remaining new servers after a majority, in steps during which
/// clients do not wait.
const MINORITY_GRACE: Duration = Duration::from_secs(2);

/// Stop the old servers in an order that loses no writes, then start serving from the new ones.
#[derive(Args, Debug)]
pub(super) struct SwitchArgs {
    #[command(flatten)]
    new: NewEnsembleArgs,
    /// Shell command that stops an old server, keeps it from restarting and waits for it to exit,
    /// such as `ssh $HOST sudo systemctl ...`. HOST and ID identify the server. Without this
    /// option, you are prompted to stop each server.
    #[arg(long, value_name = "COMMAND")]
    stop: Option<String>,
    /// Shell command that restarts an old server if the switch is rolled back.
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// Timeout for each --stop or --start command. A command that exceeds it counts as failed.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    timeout: u64,
    /// Switch even if `falconer takeover check` reports warnings.
    #[arg(long)]
    accept_doubts: bool,
}

impl SwitchArgs {
    pub(super) fn run(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.new.load()?;
        let plan = plan(&new).map_err(|problems| not_started(&problems))?;
        if !plan.findings.warnings.is_empty() && !self.accept_doubts {
            return Err(not_started(
                &[
                    plan.findings.warnings.as_slice(),
                    &["use --accept-doubts to switch anyway".into()],
                ]
                .concat(),
            ));
        }
        let mut bytes = [0; 8];
        getrandom::fill(&mut bytes).map_err(failed)?;
        let id = i64::from_le_bytes(bytes) & i64::MAX;
        let mut attempt = SwitchAttempt {
            args: self,
            plan: &plan,
            new: &new,
            id,
            report: SwitchReport::begin(),
            stopping: Vec::new(),
            stopped: Vec::new(),
            chain: 0,
        };
        let done = attempt.run();
        attempt.report.end();
        done
    }
}

fn not_started(problems: &[String]) -> TakeoverFailure {
    failed(format!(
        "the switch was not started:\n{}",
        problems.join("\n")
    ))
}

struct SwitchAttempt<'a> {
    args: &'a SwitchArgs,
    plan: &'a SwitchPlan,
    new: &'a NewEnsemble,
    id: i64,
    report: SwitchReport,
    /// Stop commands that may still be running, although their servers' ports have closed.
    stopping: Vec<(&'a Member, OperatorCommand)>,
    stopped: Vec<(&'a Member, ReturnWatcher)>,
    /// Chain hash of the history that a majority has written.
    chain: u128,
}

impl<'a> SwitchAttempt<'a> {
    fn run(&mut self) -> Result<Exit, TakeoverFailure> {
        if let Err(problems) = self.prepare() {
            self.new.end(self.id);
            return Err(not_started(&problems));
        }
        let mut steps = self.plan.steps.clone();
        let mut paused_at = Instant::now();
        while let Some(step) = steps.next() {
            let done = match step {
                CutoverStep::Stop(server) => self.stop(self.member(server)),
                CutoverStep::Prove => self.prove().map(|()| paused_at = Instant::now()),
                CutoverStep::Barrier => self.barrier(),
                CutoverStep::Write => self.write(),
                CutoverStep::Seal => self.seal(),
                CutoverStep::Open => return self.open(paused_at),
            };
            done.map_err(|why| self.roll_back(&why, steps.stopped()))?;
        }
        unreachable!("the last step is Open")
    }

    /// Registers the attempt with every new server, which must precede all other steps: see
    /// [`falconer_zookeeper::CutoverState`]. Then has them write their snapshots.
    fn prepare(&self) -> Result<(), Vec<String>> {
        let mut joined = self
            .new
            .send_step(ControlRequest::Begin { attempt: self.id }, CONTROL_TIMEOUT);
        if !joined.wait_until(|so_far| {
            self.new
                .members
                .servers()
                .iter()
                .all(|server| so_far.success(server).is_some())
        }) {
            return Err(joined.failures(self.new));
        }
        self.report
            .progress("writing the tree to the new servers' disks ...");
        let started = Instant::now();
        let mut written = self.new.send_step(
            ControlRequest::Checkpoint { attempt: self.id },
            CHECKPOINT_TIMEOUT,
        );
        if self.new.wait_for_majority(&mut written).is_none() {
            return Err([
                written.failures(self.new),
                vec!["fewer than a majority of the new servers wrote the same tree".into()],
            ]
            .concat());
        }
        written.wait_for_rest(MINORITY_GRACE.max(started.elapsed() / 2));
        self.report_failures(&written);
        Ok(())
    }

    // ---- Old servers

    fn member(&self, id: u16) -> &'a Member {
        self.plan
            .old
            .get(id)
            .expect("the plan was built from this membership")
    }

    fn spawn(&self, command: &str, server: &Member) -> OperatorCommand {
        OperatorCommand::spawn(command, server, Duration::from_secs(self.args.timeout))
    }

    /// Returns as soon as the server's ports have closed, even if the command is still running. A
    /// leader without a quorum steps down within one tick, and `zkServer.sh stop` sleeps for a
    /// second.
    fn stop(&mut self, server: &'a Member) -> Result<(), String> {
        if self
            .stopping
            .iter_mut()
            .any(|(_, command)| command.poll().is_some_and(Result::is_err))
        {
            self.wait_for_stop_commands()?;
        }
        let name = server_name(server);
        let mut ports = PortWatcher::new(server);
        self.report.progress(&match self.args.stop {
            Some(_) => format!("stopping {name} ..."),
            None => format!("NOW STOP {name} and anything that would restart it"),
        });
        self.stopping.extend(
            self.args
                .stop
                .as_ref()
                .map(|command| self.spawn(command, server))
                .map(|command| (server, command)),
        );
        let mut succeeded_at = None;
        loop {
            match self
                .stopping
                .last_mut()
                .and_then(|(_, command)| command.poll())
            {
                Some(Ok(())) => succeeded_at = succeeded_at.or(Some(Instant::now())),
                Some(Err(_)) => return self.wait_for_stop_commands(),
                None => {}
            }
            match (ports.poll(), succeeded_at) {
                // If the machine does not respond, trust the stop command's success.
                (ProbedState::Gone, _) | (ProbedState::Silent, Some(_)) => break,
                (_, Some(at)) if at.elapsed() > STOP_TIMEOUT => {
                    return Err(format!(
                        "{name} still accepts connections after the stop command finished"
                    ));
                }
                _ => thread::sleep(POLL_INTERVAL),
            }
        }
        self.stopped.push((server, ReturnWatcher::start(server)));
        self.report.progress(&format!("{name} has stopped"));
        Ok(())
    }

    /// Fails if any stop command does, because its server might then be restarted.
    fn wait_for_stop_commands(&mut self) -> Result<(), String> {
        let mut outcome = Ok(());
        for (server, command) in std::mem::take(&mut self.stopping) {
            let done = self
                .wait_for(command)
                .map_err(|error| format!("cannot stop {}: {error}", server_name(server)));
            outcome = outcome.and(done);
        }
        outcome
    }

    fn wait_for(&self, command: OperatorCommand) -> Result<(), String> {
        let (output, done) = command.wait();
        for line in output.lines() {
            self.report.progress(line);
        }
        done
    }

    /// Rolls back the attempt if possible, restarts the stopped servers and returns the error to
    /// report.
    fn roll_back(&mut self, why: &str, stopped: &[u16]) -> TakeoverFailure {
        self.report.progress(why);
        self.stopped.clear();
        let outcome = self.new.end(self.id);
        if let Err(error) = self.wait_for_stop_commands() {
            self.report.progress(&error);
        }
        if outcome != ServingEnsemble::Old {
            return failed(cannot_roll_back_message(outcome, &self.plan.addresses));
        }
        let probed = probe_all(self.plan.old.servers());
        let mut down: Vec<&Member> = probed
            .into_iter()
            .filter(|(_, state)| *state != ProbedState::Running)
            .map(|(server, _)| server)
            .collect();
        down.retain(|server| !(stopped.contains(&server.id) && self.restart(server)));
        let mut text =
            "the switch was rolled back to the old ensemble; no data was lost".to_string();
        if !down.is_empty() {
            text += &format!(
                ". RESTART: {}",
                down.iter()
                    .map(|server| server_name(server))
                    .collect::<Vec<_>>()
                    .join(", ")
            );
        }
        let voters = self
            .plan
            .old
            .servers()
            .iter()
            .filter(|server| !server.observer)
            .count();
        if voters - down.iter().filter(|server| !server.observer).count() <= voters / 2 {
            text += ". THE OLD ENSEMBLE IS DOWN until a majority of its servers is running";
        } else if !eventually(|| self.has_old_leader()) {
            text += ". THE OLD ENSEMBLE IS DOWN: its servers have not elected a leader; check \
                     their logs";
        }
        failed(text)
    }

    /// Runs the start command, if there is one, and returns whether it succeeded.
    fn restart(&self, server: &Member) -> bool {
        let Some(command) = &self.args.start else {
            return false;
        };
        let done = self.wait_for(self.spawn(command, server));
        let name = server_name(server);
        self.report.progress(&done.as_ref().map_or_else(
            |error| format!("cannot restart {name}: {error}"),
            |()| format!("{name} was restarted"),
        ));
        done.is_ok()
    }

    fn has_old_leader(&self) -> bool {
        self.new.survey().iter().any(|found| {
            found
                .status
                .as_ref()
                .is_ok_and(|status| status.phase == ZkLinkPhase::Following)
        })
    }

    // ---- New servers

    fn report_failures(&self, responses: &Responses<Option<u128>>) {
        for failure in &responses.failures(self.new) {
            self.report.progress(failure);
        }
    }

    /// Runs a step on a majority, without waiting for the other servers. Reports `success`, or
    /// returns the error `failure`.
    fn on_majority(
        &self,
        request: ControlRequest,
        timeout: Duration,
        success: &str,
        failure: &str,
    ) -> Result<Option<u128>, String> {
        let mut responses = self.new.send_step(request, timeout);
        let agreed = self.new.wait_for_majority(&mut responses);
        self.report_failures(&responses);
        agreed
            .inspect(|_| self.report.progress(success))
            .ok_or_else(|| failure.into())
    }

    fn mark(&self, mark: TakeoverMarker, success: &str, failure: &str) -> Result<(), String> {
        self.on_majority(
            ControlRequest::Mark {
                mark,
                attempt: self.id,
            },
            WRITE_TIMEOUT + 2 * self.plan.tick,
            success,
            failure,
        )
        .map(drop)
    }

    fn prove(&mut self) -> Result<(), String> {
        self.wait_for_stop_commands()?;
        let failure = "fewer than a majority of the new servers saw the old leader commit";
        self.mark(
            TakeoverMarker::Proof,
            "all running old servers follow the same leader",
            failure,
        )
    }

    fn barrier(&self) -> Result<(), String> {
        let failure = "the old leader stopped leading before the new servers had received \
                       everything, or it kept committing";
        self.mark(
            TakeoverMarker::Barrier,
            "the new servers have every committed transaction",
            failure,
        )
    }

    fn write(&mut self) -> Result<(), String> {
        self.wait_for_stop_commands()?;
        // If an old server is running again, the old leader may have committed transactions after
        // the barrier.
        if let Some((server, _)) = probe_all(self.plan.old.servers())
            .into_iter()
            .find(|(_, state)| *state == ProbedState::Running)
        {
            return Err(format!(
                "{} is running again: disable whatever restarts it",
                server_name(server)
            ));
        }
        for (server, watcher) in std::mem::take(&mut self.stopped) {
            if watcher.has_returned() {
                return Err(format!(
                    "{} ran again during the switch: disable whatever restarts it",
                    server_name(server)
                ));
            }
        }
        let success = "a majority of the new servers wrote the data to disk";
        let failure = "fewer than a majority of the new servers wrote the data to disk";
        self.chain = self
            .on_majority(
                ControlRequest::Write { attempt: self.id },
                WRITE_TIMEOUT + 2 * self.plan.tick,
                success,
                failure,
            )?
            .unwrap_or_default();
        Ok(())
    }

    fn seal(&self) -> Result<(), String> {
        let success =
            "a majority of the new servers committed to serving: rollback is no longer possible";
        let failure = "fewer than a majority of the new servers committed to serving";
        self.on_majority(
            ControlRequest::Seal {
                attempt: self.id,
                chain: self.chain,
            },
            WRITE_TIMEOUT,
            success,
            failure,
        )
        .map(drop)
    }

    fn open(&self, paused_at: Instant) -> Result<Exit, TakeoverFailure> {
        let mut responses = self.new.send_step(
            ControlRequest::Open {
                attempt: self.id,
                chain: self.chain,
            },
            ELECTION_TIMEOUT,
        );
        let servers = self.new.members.servers();
        let addresses = &self.plan.addresses;
        // A server serves only with a quorum. One that has started by itself does not respond to
        // the request.
        if !responses.wait_until(|so_far| so_far.received.values().any(Result::is_ok))
            && !eventually(|| is_served(addresses))
        {
            self.report_failures(&responses);
            return Err(failed(format!(
                "the new servers have all the data and were told to serve, but none is serving \
                 yet. DO NOT START THE OLD SERVERS: check {} and the new servers' logs",
                status_command(addresses)
            )));
        }
        self.report.progress(&format!(
            "done: the new servers are serving clients; writes were paused for {} ms",
            paused_at.elapsed().as_millis()
        ));
        responses.wait_for_rest(MINORITY_GRACE);
        for server in servers
            .iter()
            .filter(|server| responses.success(server).is_none())
        {
            stderr_line!(
                "new {} has not confirmed that it is serving: check {}",
                server_name(server),
                status_command(addresses)
            );
        }
        Ok(Exit::Clean)
    }
}

/// Waits for the outcome of an election, and returns whether `holds` became true.
fn eventually(holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    while !holds() {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(10 * POLL_INTERVAL);
    }
    true
}
