//! What a server reports about scrubs, digest comparisons and past repairs.

use super::date::date;
use super::severity::Severity;
use falconer_core::integrity::IntegrityStats;
use falconer_wire::zxid::Zxid;
use serde::{Deserialize, Serialize};

/// Name of the file in the data directory that holds the [`RepairRecord`].
pub const REPAIR_FILE: &str = "repairs.json";
/// How long a repair is reported as a problem.
const REPAIR_WARNING_MS: i64 = 24 * 3_600_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IntegrityStatus {
    /// Scrubs since startup that found nothing, and the duration of the last scrub.
    pub scrubs_passed: u64,
    pub scrub_ms: u64,
    /// Comparisons since startup in which a quorum had this server's digest, and the zxid of the
    /// last one.
    pub digests_confirmed: u64,
    pub confirmed_zxid: Zxid,
    /// The connected servers whose digest differed when it was last compared.
    pub differs_from: Vec<u16>,
    /// Describes corruption that has been found and not repaired.
    pub corruption: Option<String>,
    pub last_repair: Option<RepairRecord>,
}

/// The last restart because of a corrupt tree.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairRecord {
    /// Unix time in milliseconds.
    pub at_ms: i64,
    pub cause: String,
    /// The server quarantined its files. Otherwise it reloaded them.
    pub quarantined: bool,
    /// Number of repairs so far, and how many of them led up to this one less than an hour apart.
    /// Both include this one.
    pub count: u64,
    pub in_a_row: u64,
}

impl IntegrityStatus {
    pub fn of(stats: &IntegrityStats, last_repair: Option<RepairRecord>) -> IntegrityStatus {
        let IntegrityStats {
            scrubs_passed,
            scrub_ms,
            digests_confirmed,
            confirmed_zxid,
            ..
        } = *stats;
        let differs_from = stats.differs_from.clone();
        let corruption = stats.corruption.as_ref().map(ToString::to_string);
        IntegrityStatus {
            scrubs_passed,
            scrub_ms,
            digests_confirmed,
            confirmed_zxid,
            differs_from,
            corruption,
            last_repair,
        }
    }

    /// Returns the severity, description and remedy of each problem of the server called `name`,
    /// whose clock reads `now_ms`.
    pub(super) fn problems(&self, name: &str, now_ms: i64) -> Vec<(Severity, String, String)> {
        let mut found = Vec::new();
        if let Some(corruption) = &self.corruption {
            let advice = "If this persists, a restart has not repaired it. Save a copy of its data \
                          directory and report a bug.";
            found.push((
                Severity::Broken,
                format!("{name} is corrupt: {corruption}."),
                advice.into(),
            ));
        }
        if !self.differs_from.is_empty() {
            let others = self
                .differs_from
                .iter()
                .map(u16::to_string)
                .collect::<Vec<_>>()
                .join(", ");
            let advice = "The minority resynchronises once a quorum agrees. Start any stopped \
                          voters. In a tie, restart the servers one at a time; if they still \
                          differ, give the wrong one an empty data directory.";
            found.push((
                Severity::Broken,
                format!("{name} has different data than server {others} at the same zxid."),
                advice.into(),
            ));
        }
        if let Some(repair) = self
            .last_repair
            .as_ref()
            .filter(|repair| now_ms < repair.at_ms + REPAIR_WARNING_MS)
        {
            let how = if repair.quarantined {
                "quarantined its files to fetch the data again"
            } else {
                "reloaded its files"
            };
            let advice = format!(
                "Test the machine's memory. This warning ends after a day, or when you delete {REPAIR_FILE} in dataDir."
            );
            found.push((
                Severity::Warning,
                format!("{name} {how} on {}: {}.", date(repair.at_ms), repair.cause),
                advice,
            ));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_is_reported_for_a_day_and_a_difference_while_it_lasts() {
        let last_repair = Some(RepairRecord {
            at_ms: 1000,
            cause: "a cause".into(),
            quarantined: true,
            count: 1,
            in_a_row: 1,
        });
        let status = IntegrityStatus {
            differs_from: vec![2],
            last_repair,
            ..IntegrityStatus::default()
        };
        let found = status.problems("server 1", 2000);
        assert_eq!(
            (found[0].0, found[0].1.as_str()),
            (
                Severity::Broken,
                "server 1 has different data than server 2 at the same zxid."
            )
        );
        assert!(
            found[1].1.starts_with("server 1 quarantined its files")
                && found[1].1.ends_with(": a cause."),
            "{found:?}"
        );
        assert_eq!(
            status.problems("server 1", 1000 + REPAIR_WARNING_MS).len(),
            1
        );
        assert_eq!(IntegrityStatus::default().problems("server 1", 0), []);
    }
}
