//! The one rule that decides whether a figure can be trusted. Every headline asks it.

use super::{Limit, Report};
use std::collections::BTreeMap;

/// Why the figures of a run say little about the server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Doubt {
    OtherWork,
    Generator,
    ColdJvm,
}

impl Doubt {
    /// Returns the doubt about a figure that this bottleneck has limited.
    pub(crate) fn of(limit: Limit) -> Option<Doubt> {
        match limit {
            Limit::OtherWork => Some(Doubt::OtherWork),
            Limit::Generator => Some(Doubt::Generator),
            _ => None,
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Doubt::OtherWork => "other work on the machine was the bottleneck",
            Doubt::Generator => "the generator was the bottleneck",
            Doubt::ColdJvm => "ZooKeeper's JVM was cold (use -w 20)",
        }
    }
}

impl Report {
    /// Other work counts even if the server kept up, because it has still raised the latencies.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        // The result of a search depends on why the next higher rate failed.
        let limit = if self.curve.is_empty() {
            self.other_work().or_else(|| self.slow_generator())
        } else {
            self.curve_bottleneck.clone()
        };
        let cold = self.header.has_cold_jvm.then_some(Doubt::ColdJvm);
        limit.and_then(|limit| Doubt::of(limit.kind)).or(cold)
    }

    /// Returns each reason for doubt: a busy machine does not hide a cold JVM.
    pub(crate) fn doubts(&self) -> impl Iterator<Item = Doubt> {
        let first = self.doubt();
        let is_also_cold = self.header.has_cold_jvm && first != Some(Doubt::ColdJvm);
        first
            .into_iter()
            .chain(is_also_cold.then_some(Doubt::ColdJvm))
    }

    /// Returns why the figures cannot be trusted, or `None` if they can.
    pub(crate) fn unreliable_because(&self) -> Option<String> {
        let texts: Vec<&str> = self.doubts().map(Doubt::text).collect();
        (!texts.is_empty()).then(|| texts.join(", and "))
    }
}

/// The doubts about the measurements that one result rests on.
#[derive(Clone, Debug, Default)]
pub(crate) struct DoubtCounts {
    measurements: u32,
    counts: BTreeMap<Doubt, u32>,
}

impl DoubtCounts {
    /// Counts one measurement.
    pub(crate) fn add(&mut self, doubts: impl IntoIterator<Item = Doubt>) {
        self.measurements += 1;
        for doubt in doubts {
            *self.counts.entry(doubt).or_default() += 1;
        }
    }

    /// Returns `None` if every measurement can be trusted. `noun` names them, in the plural.
    pub(crate) fn text(&self, noun: &str) -> Option<String> {
        let part = |(doubt, count): (&Doubt, &u32)| {
            format!(
                "{} in {count} of {} {noun}",
                doubt.text(),
                self.measurements
            )
        };
        let parts: Vec<String> = self.counts.iter().map(part).collect();
        (!parts.is_empty()).then(|| parts.join(", and "))
    }
}

/// Returns the headline, followed by the reason if there is one not to trust it.
pub(crate) fn qualified(headline: String, unreliable_because: Option<String>) -> String {
    match unreliable_because {
        Some(why) => format!("{}. UNRELIABLE: {why}.", headline.trim_end_matches('.')),
        None => headline,
    }
}
