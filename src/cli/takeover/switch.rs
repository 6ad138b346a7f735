//! `falconer takeover switch`: executes the steps of [`falconer_core::zookeeper::Switch`].
//!
//! Each step's preconditions are checked first. Any failure before a majority of the new servers has committed to serving is rolled back.

use super::new::{NewEnsemble, NewEnsembleArgs, is_served, status_command};
use super::process::{PAUSE, ProbedState, look_at, look_at_all, run, watch_until_gone};
use super::report::SwitchReport;
use super::standing::{ShadowStatus, SurveyedShadow, obstacles};
use super::{CONTROL_TIMEOUT, ControlRequest, TakeoverFailure, cannot_roll_back_message, failed, server_name};
use crate::Exit;
use clap::Args;
use falconer_core::zookeeper::{CutoverPlan as Steps, CutoverStep, ServingEnsemble, TakeoverMarker};
use falconer_wire::members::{Member, Members};
use std::collections::BTreeSet;
use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

/// Time allowed for an old server's ports to close after the stop command has finished.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the new servers to write their snapshots. A million nodes take a few seconds.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time allowed for the new servers to commit to serving, which is one small durable write.
const SEAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the new servers to elect a leader.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Stop the old servers in an order that loses no writes, then start serving from the new ones.
#[derive(Args, Debug)]
pub struct SwitchArgs {
    #[command(flatten)]
    new: NewEnsembleArgs,
    /// Shell command that stops an old server, keeps it from restarting and waits for it to exit, such as `ssh $HOST sudo systemctl ...`.
    /// HOST and ID identify the server. Without this option, you are prompted to stop each server.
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

/// The servers involved in a switch.
pub struct SwitchPlan {
    old: Members,
    /// The old ensemble's `tickTime`.
    tick_ms: u64,
    leader: u16,
    followers: Vec<u16>,
    observers: Vec<u16>,
    /// Client addresses of the new servers.
    addresses: Vec<String>,
    /// Warnings that `--accept-doubts` overrides.
    warnings: Vec<String>,
}

/// Plans a switch, or returns all the problems that prevent it.
pub fn plan(found: &[SurveyedShadow<'_>], new: &NewEnsemble) -> Result<SwitchPlan, Vec<String>> {
    if let Some(done) = new.done(found) {
        return Err(vec![done]);
    }
    let mut wrong = obstacles(found);
    if !new.members.is_plain() {
        wrong.push("the new servers have weights or groups: configure those after the switch".into());
    }
    let standings: Vec<&ShadowStatus> = found.iter().filter_map(|found| found.standing.as_ref().ok()).collect();
    let Some(first) = standings.first() else { return Err(wrong) };
    if standings.iter().any(|other| (other.leader, &other.old) != (first.leader, &first.old)) {
        wrong.push("the new servers follow different leaders, or were started with different lists of old servers".into());
    }
    let old = Members::parse(&first.old).expect("the shadow server validated this membership");
    wrong.extend(membership_problems(&old, first));
    let Some(leader) = first.leader.filter(|_| wrong.is_empty()) else { return Err(wrong) };
    let sights = look_at_all(old.servers());
    let mut followers: Vec<_> = sights.iter().filter(|(server, _)| !server.observer && server.id != leader).collect();
    // Stop the followers that are already down first, since that does not reduce availability.
    followers.sort_by_key(|(_, sight)| *sight == ProbedState::Runs);
    let losses: BTreeSet<String> = standings.iter().flat_map(|standing| standing.losses.clone()).collect();
    let down = sights
        .iter()
        .filter(|(_, sight)| *sight != ProbedState::Runs)
        .map(|(server, _)| format!("old {} is not running: start it, or make sure that it stays down", server_name(server)));
    Ok(SwitchPlan {
        leader,
        followers: followers.into_iter().map(|(server, _)| server.id).collect(),
        observers: old.servers().iter().filter(|server| server.observer).map(|server| server.id).collect(),
        addresses: new.client_addresses(found),
        warnings: losses.into_iter().chain(down).collect(),
        tick_ms: first.tick_ms,
        old,
    })
}

/// Lists the reasons why the old ensemble's membership does not allow a takeover, as `seen` by one shadow server.
fn membership_problems(old: &Members, seen: &ShadowStatus) -> Vec<String> {
    let mut wrong = Vec::new();
    if !old.is_plain() {
        wrong.push("the old servers have weights or groups: use `falconer import`".into());
    }
    if Members::parse(&seen.listed).is_ok_and(|listed| !listed.is_same_ensemble(old)) {
        wrong.push("the old ensemble's membership differs from the zoo.cfg that the new servers were started with".into());
    }
    if old.servers().iter().filter(|server| !server.observer).count() < 2 {
        wrong.push("the old ensemble has a single voter, which keeps committing until it is stopped: use `falconer import`".into());
    }
    wrong.extend(old.servers().iter().filter(|server| server.client_port.is_none()).map(|server| {
        format!("the zoo.cfg has no client port for old server {}; it is needed to detect that the server has stopped", server.id)
    }));
    wrong
}

impl SwitchPlan {
    pub fn is_beyond_doubt(&self) -> bool {
        self.warnings.is_empty()
    }
}

/// Formats the warnings and the order in which the old servers will be stopped.
impl fmt::Display for SwitchPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let order = Steps::new(self.leader, &self.followers, &self.observers).filter_map(|step| match step {
            CutoverStep::Stop(server) => Some(server.to_string()),
            _ => None,
        });
        self.warnings.iter().try_for_each(|doubt| writeln!(f, "! {doubt}"))?;
        let way = if self.is_beyond_doubt() { "Ready to switch." } else { "A switch needs --accept-doubts." };
        writeln!(f, "{way} Old servers will be stopped in this order: {}.", order.collect::<Vec<_>>().join(", "))
    }
}

impl SwitchArgs {
    pub fn run(&self) -> Result<Exit, TakeoverFailure> {
        let new = self.new.load()?;
        let refuse = |wrong: &[String]| failed(format!("the switch was not started:\n{}", wrong.join("\n")));
        let plan = plan(&new.survey(), &new).map_err(|wrong| refuse(&wrong))?;
        if !plan.is_beyond_doubt() && !self.accept_doubts {
            return Err(refuse(&[plan.warnings.as_slice(), &["use --accept-doubts to switch anyway".into()]].concat()));
        }
        let mut bytes = [0; 8];
        getrandom::fill(&mut bytes).map_err(failed)?;
        let id = i64::from_le_bytes(bytes) & i64::MAX;
        let attempt = SwitchAttempt { switch: self, plan: &plan, new: &new, id, report: SwitchReport::begin() };
        let done = attempt.run();
        attempt.report.end();
        done
    }
}

struct SwitchAttempt<'a> {
    switch: &'a SwitchArgs,
    plan: &'a SwitchPlan,
    new: &'a NewEnsemble,
    id: i64,
    report: SwitchReport,
}

impl SwitchAttempt<'_> {
    fn run(&self) -> Result<Exit, TakeoverFailure> {
        self.begin()?;
        let mut steps = Steps::new(self.plan.leader, &self.plan.followers, &self.plan.observers);
        let (mut still_since, mut before) = (None, None);
        while let Some(step) = steps.next() {
            if before.replace(step) == Some(CutoverStep::Prove) {
                still_since = Some(Instant::now());
            }
            if let Err(why) = self.execute_step(step) {
                return Err(if step == CutoverStep::Open { failed(why) } else { self.roll_back(&why, steps.stopped()) });
            }
        }
        let still_ms = still_since.map_or(0, |since: Instant| since.elapsed().as_millis());
        self.report.say(&format!("done: the new servers are serving clients; writes were paused for {still_ms} ms"));
        Ok(Exit::Clean)
    }

    /// Registers the attempt with every new server, which must precede all other steps: see [`falconer_core::zookeeper::CutoverState`].
    fn begin(&self) -> Result<(), TakeoverFailure> {
        let told = self.new.tell_all(&ControlRequest::Begin { attempt: self.id }, CONTROL_TIMEOUT);
        let Some((server, why)) = told.into_iter().find_map(|(server, told)| Some((server, told.err()?))) else { return Ok(()) };
        self.new.end(self.id);
        Err(failed(format!("the switch was not started: new {} did not join it: {why}", server_name(server))))
    }

    fn execute_step(&self, step: CutoverStep) -> Result<(), String> {
        match step {
            CutoverStep::Stop(server) => self.stop(self.member(server)),
            CutoverStep::Prove => {
                self.mark(TakeoverMarker::Proof)?;
                self.wait_for_majority(|standing| standing.proof == Some(self.id)).map_err(|_| "the old leader can no longer commit")?;
                self.report.say("all running old servers follow the same leader");
                Ok(())
            }
            CutoverStep::Barrier => {
                self.mark(TakeoverMarker::Barrier)?;
                self.wait_for_majority(|standing| standing.barrier.is_some_and(|barrier| barrier.attempt == self.id))
                    .map_err(|_| "the old leader stopped leading before the new servers had received everything")?;
                self.report.say("the new servers have every committed transaction");
                Ok(())
            }
            CutoverStep::Write => self.write(),
            CutoverStep::Seal => self.seal(),
            CutoverStep::Open => self.open(),
        }
    }

    // ---- Old servers

    fn member(&self, id: u16) -> &Member {
        self.plan.old.get(id).expect("the plan was built from this membership")
    }

    fn stop(&self, server: &Member) -> Result<(), String> {
        let name = server_name(server);
        match &self.switch.stop {
            Some(command) => {
                self.report.say(&format!("stopping {name} ..."));
                self.run_command(command, server).map_err(|error| format!("cannot stop {name}: {error}"))?;
                let deadline = Instant::now() + STOP_TIMEOUT;
                // If the machine does not respond, trust the stop command's success.
                while look_at(server) == ProbedState::Runs {
                    if Instant::now() > deadline {
                        return Err(format!("{name} still accepts connections after the stop command finished"));
                    }
                    thread::sleep(PAUSE);
                }
            }
            None => {
                self.report.say(&format!("NOW STOP {name} and anything that would restart it"));
                watch_until_gone(server);
            }
        }
        self.report.say(&format!("{name} has stopped"));
        Ok(())
    }

    fn run_command(&self, command: &str, server: &Member) -> Result<(), String> {
        let (said, done) = run(command, server, Duration::from_secs(self.switch.timeout));
        said.lines().for_each(|line| self.report.say(line));
        done
    }

    /// Rolls back the attempt if possible, restarts the stopped servers and returns the error to report.
    fn roll_back(&self, why: &str, stopped: &[u16]) -> TakeoverFailure {
        self.report.say(why);
        let right = self.new.end(self.id);
        if right != ServingEnsemble::Old {
            return failed(cannot_roll_back_message(right, &self.plan.addresses));
        }
        let mut left = Vec::new();
        for server in stopped.iter().map(|id| self.member(*id)) {
            match self.switch.start.as_ref().map(|command| self.run_command(command, server)) {
                Some(Ok(())) => self.report.say(&format!("{} was restarted", server_name(server))),
                _ => left.push(server_name(server)),
            }
        }
        let remedy = if left.is_empty() { String::new() } else { format!(". RESTART: {}", left.join(", ")) };
        failed(format!("the switch was rolled back to the old ensemble; no data was lost{remedy}"))
    }

    /// Fails if an old server is running again, because the old leader may then have committed transactions after the barrier.
    fn ensure_old_stopped(&self) -> Result<(), String> {
        match look_at_all(self.plan.old.servers()).into_iter().find(|(_, sight)| *sight == ProbedState::Runs) {
            Some((server, _)) => Err(format!("{} is running again: disable whatever restarts it", server_name(server))),
            None => Ok(()),
        }
    }

    // ---- New servers

    /// Sends a marker request to the old leader through the first new server that can forward it.
    fn mark(&self, mark: TakeoverMarker) -> Result<(), String> {
        let question = ControlRequest::Mark { mark, attempt: self.id };
        let mut last = String::new();
        for server in self.new.members.servers() {
            match self.new.tell(server, &question) {
                Ok(()) => return Ok(()),
                Err(error) => last = format!("{}: {error}", server_name(server)),
            }
        }
        Err(last)
    }

    /// Waits up to two ticks until `reached` holds for a majority. A leader takes one tick to notice that it has lost its quorum.
    fn wait_for_majority(&self, reached: impl Fn(&ShadowStatus) -> bool) -> Result<(), ()> {
        let deadline = Instant::now() + Duration::from_millis(2 * self.plan.tick_ms);
        while Instant::now() < deadline {
            let found = self.new.survey();
            let has = |server: &Member| found.iter().any(|found| found.member == server && found.standing.as_ref().is_ok_and(&reached));
            if self.new.is_most(has) {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
        Err(())
    }

    /// Sends the request to all new servers and reports each failure. Returns true if a majority succeeded.
    fn majority_succeeds(&self, question: &ControlRequest, patience: Duration, what: &str) -> bool {
        let told = self.new.tell_all(question, patience);
        for (server, answer) in &told {
            if let Err(error) = answer {
                self.report.say(&format!("new {} {what}: {error}", server_name(server)));
            }
        }
        self.new.is_most(|server| told.iter().any(|(other, answer)| *other == server && answer.is_ok()))
    }

    fn write(&self) -> Result<(), String> {
        self.ensure_old_stopped()?;
        if !self.majority_succeeds(&ControlRequest::Write { attempt: self.id }, WRITE_TIMEOUT, "did not write its snapshot") {
            return Err("fewer than a majority of the new servers wrote the data to disk".into());
        }
        self.report.say("a majority of the new servers wrote the data to disk");
        Ok(())
    }

    fn seal(&self) -> Result<(), String> {
        if !self.majority_succeeds(&ControlRequest::Seal { attempt: self.id }, SEAL_TIMEOUT, "did not commit to serving") {
            return Err("fewer than a majority of the new servers committed to serving".into());
        }
        self.report.say("a majority of the new servers committed to serving: rollback is no longer possible");
        Ok(())
    }

    fn open(&self) -> Result<(), String> {
        self.majority_succeeds(
            &ControlRequest::Open { attempt: self.id },
            CONTROL_TIMEOUT,
            "did not start serving; run `falconer serve` there",
        );
        let addresses = &self.plan.addresses;
        let deadline = Instant::now() + SERVE_TIMEOUT;
        while Instant::now() < deadline {
            if is_served(addresses) {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
        let look = status_command(addresses);
        Err(format!(
            "the new servers have all the data and were told to serve, but none is serving yet. DO NOT START THE \
             OLD SERVERS: check {look} and the new servers' logs"
        ))
    }
}
