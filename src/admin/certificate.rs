//! Decides how urgently a certificate needs renewal.
//!
//! Automatic issuers renew when half or a third of the lifetime is left, and a lifetime may be a
//! few hours. So each threshold is a share of the lifetime, up to a fixed time.

use crate::severity::Severity;
use serde::{Deserialize, Serialize};

pub(crate) const DAY_S: u64 = 86_400;
/// For each severity, the divisor of the lifetime and the longest notice.
const NOTICES: [(Severity, u64, u64); 2] = [
    (Severity::Broken, 20, DAY_S),
    (Severity::Warning, 5, 14 * DAY_S),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateLife {
    /// 0 once it has expired.
    pub left_s: u64,
    pub lifetime_s: u64,
}

impl CertificateLife {
    /// Returns the certificate that needs renewal most, or else the one that expires first.
    pub fn most_urgent(all: impl Iterator<Item = CertificateLife>) -> Option<CertificateLife> {
        all.min_by_key(|life| (life.urgency().is_none(), life.urgency(), life.left_s))
    }

    /// Releases up to 0.6.0 report only whole days, so their certificates count as long-lived.
    pub(crate) fn of_days(days_left: u64) -> CertificateLife {
        CertificateLife {
            left_s: days_left.saturating_mul(DAY_S),
            lifetime_s: u64::MAX,
        }
    }

    pub(crate) fn urgency(self) -> Option<Severity> {
        let is_due = |divisor: u64, notice_max_s| {
            self.left_s < (self.lifetime_s / divisor).clamp(1, notice_max_s)
        };
        NOTICES
            .into_iter()
            .find(|(_, divisor, notice_max_s)| is_due(*divisor, *notice_max_s))
            .map(|(severity, ..)| severity)
    }

    /// Returns the time left in its largest whole unit.
    pub fn time_left(self) -> String {
        let (count, unit) = match self.left_s {
            0..3600 => (self.left_s / 60, "minute"),
            3600..DAY_S => (self.left_s / 3600, "hour"),
            _ => (self.left_s / DAY_S, "day"),
        };
        format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hours(left: u64, lifetime: u64) -> CertificateLife {
        CertificateLife {
            left_s: left * 3600,
            lifetime_s: lifetime * 3600,
        }
    }

    #[test]
    fn a_certificate_is_judged_by_the_share_of_its_lifetime() {
        let year = 365 * 24;
        for (left, lifetime, expected) in [
            (8, 24, None),
            (4, 24, Some(Severity::Warning)),
            (1, 24, Some(Severity::Broken)),
            (0, 0, Some(Severity::Broken)),
            (56, 7 * 24, None),
            (14 * 24, year, None),
            (14 * 24 - 1, 90 * 24, Some(Severity::Warning)),
            (23, year, Some(Severity::Broken)),
        ] {
            assert_eq!(
                hours(left, lifetime).urgency(),
                expected,
                "{left} of {lifetime}"
            );
        }
    }

    #[test]
    fn a_fresh_leaf_does_not_hide_an_issuer_that_ends() {
        let issuer = hours(100, 10_000);
        let chain = [hours(23, 24), issuer];
        assert_eq!(
            CertificateLife::most_urgent(chain.into_iter()),
            Some(issuer)
        );
    }
}
