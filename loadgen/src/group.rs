//! The groups of clients in a workload with tasks, and how they divide its connections and its
//! rate.

use crate::description::{StepSpec, TaskSpec, validate_paths, validate_steps};
use crate::template::Template;
use serde::Deserialize;

const WATCHES_MAX: u64 = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum WatchKind {
    /// Set with `getData`.
    Data,
    /// Set with `getChildren2`.
    Child,
    /// Set with `exists`.
    Exist,
    Persistent,
    Recursive,
}

/// Watches that each connection keeps throughout the run.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WatchSpec {
    pub kind: WatchKind,
    pub path: Template,
    /// How many of the possible paths a connection watches. The default is all.
    pub count: Option<u64>,
}

impl WatchSpec {
    pub(crate) fn count(&self) -> u64 {
        self.count.unwrap_or(self.path.combinations())
    }

    fn validate(&self) -> Result<(), String> {
        validate_paths(&self.path)?;
        let most = self.path.combinations().min(WATCHES_MAX);
        if (1..=most).contains(&self.count()) {
            Ok(())
        } else {
            let path = &self.path.text;
            Err(format!("{path}: count must be between 1 and {most}"))
        }
    }
}

/// Clients that behave alike.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupSpec {
    pub name: String,
    pub connections: u32,
    #[serde(default = "crate::description::one")]
    pub outstanding: u32,
    /// Tasks per second of the whole group.
    pub rate: Option<f64>,
    /// The steps of each actor at the start of its session, and at the end of the run.
    #[serde(default)]
    pub start: Vec<StepSpec>,
    #[serde(default)]
    pub end: Vec<StepSpec>,
    #[serde(default)]
    pub watch: Vec<WatchSpec>,
    #[serde(default)]
    pub task: Vec<TaskSpec>,
}

impl GroupSpec {
    pub(crate) fn actors(&self) -> u32 {
        self.connections.saturating_mul(self.outstanding)
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &StepSpec> {
        let of_tasks = self.task.iter().flat_map(|task| &task.steps);
        of_tasks.chain(&self.start).chain(&self.end)
    }

    /// Returns every step, with the operations of a multi in place of the multi.
    pub(crate) fn ops(&self) -> impl Iterator<Item = &StepSpec> {
        self.steps().flat_map(StepSpec::ops)
    }

    pub(crate) fn weights(&self) -> u64 {
        self.task.iter().map(|task| u64::from(task.weight)).sum()
    }

    /// Returns the mean for tasks that run to their end.
    pub(crate) fn requests_per_task(&self) -> f64 {
        let weighted = |task: &TaskSpec| f64::from(task.weight) * task.requests() as f64;
        self.task.iter().map(weighted).sum::<f64>() / self.weights() as f64
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.actors() == 0 {
            return Err("it needs at least one connection and one outstanding request".into());
        }
        if self
            .rate
            .is_some_and(|rate| !rate.is_normal() || rate < 0.0 || self.task.is_empty())
        {
            return Err("rate must be positive, and needs a task".into());
        }
        if !self.task.is_empty() && !(1..=u32::MAX.into()).contains(&self.weights()) {
            let most = u32::MAX;
            return Err(format!(
                "the weights of the tasks must add up to between 1 and {most}"
            ));
        }
        validate_steps(&self.start).map_err(|why| format!("start: {why}"))?;
        validate_steps(&self.end).map_err(|why| format!("end: {why}"))?;
        for watch in &self.watch {
            watch.validate().map_err(|why| format!("watch {why}"))?;
        }
        for (task, number) in self.task.iter().zip(1..) {
            task.validate()
                .map_err(|why| format!("task {number}: {why}"))?;
        }
        Ok(())
    }
}

/// Returns the groups with `connections` in all, in their proportions.
pub(crate) fn resized(groups: &[GroupSpec], connections: u32) -> Vec<GroupSpec> {
    let given: u64 = groups.iter().map(|one| u64::from(one.connections)).sum();
    let scaled = |count: u64| (count * u64::from(connections)).div_ceil(given.max(1)) as u32;
    let mut groups = groups.to_vec();
    let mut before = 0;
    for group in &mut groups {
        let after = before + u64::from(group.connections);
        group.connections = scaled(after) - scaled(before);
        before = after;
    }
    groups
}

/// Returns the requests per second that the rates of the groups add up to, if any has a rate.
pub(crate) fn own_rate(groups: &[GroupSpec]) -> Option<f64> {
    let rate = |group: &GroupSpec| Some(group.rate? * group.requests_per_task());
    groups.iter().filter_map(rate).reduce(|a, b| a + b)
}

/// Returns the tasks that `group` starts for each request of an open loop, or `None` if it stays a
/// closed loop. Without rates, the groups share the requests by their connections.
pub(crate) fn tasks_per_request(group: &GroupSpec, groups: &[GroupSpec]) -> Option<f64> {
    if let Some(total) = own_rate(groups) {
        return group.rate.map(|rate| rate / total);
    }
    let active = groups.iter().filter(|group| !group.task.is_empty());
    let connections: u32 = active.map(|group| group.connections).sum();
    let share = f64::from(group.connections) / f64::from(connections);
    (!group.task.is_empty()).then(|| share / group.requests_per_task())
}
