//! Significance test for paired rounds of two services: Student's t on the log ratios, with the
//! Bonferroni correction.
//!
//! The false positive rate is at most 5% however many measures are compared. Differences below 2%
//! are ignored.

use statrs::distribution::{ContinuousCDF, StudentsT};

/// Maximum probability of reporting any difference between identical services.
const FALSE_POSITIVE_RATE: f64 = 0.05;
/// Smallest relative difference that is reported.
const MIN_EFFECT: f64 = 0.02;

/// A ratio (geometric mean) and its confidence interval.
#[derive(Clone, Copy, PartialEq, Debug, serde::Serialize)]
pub(crate) struct Ratio {
    pub middle: f64,
    pub low: f64,
    pub high: f64,
}

impl Ratio {
    /// Computes the ratio from one pair of values per round. `compared` is the total number of
    /// ratios. Returns `None` for fewer than two rounds.
    pub(crate) fn of(pairs: &[(f64, f64)], compared: usize) -> Option<Ratio> {
        let logs: Vec<f64> = pairs
            .iter()
            .filter(|(a, b)| *a > 0.0 && *b > 0.0)
            .map(|(a, b)| (b / a).ln())
            .collect();
        let count = logs.len() as f64;
        let freedom = logs.len().checked_sub(1).filter(|freedom| *freedom > 0)?;
        let mean = logs.iter().sum::<f64>() / count;
        let variance = logs.iter().map(|log| (log - mean).powi(2)).sum::<f64>() / freedom as f64;
        let reach =
            critical_t(freedom, FALSE_POSITIVE_RATE / compared as f64) * (variance / count).sqrt();
        Some(Ratio {
            middle: mean.exp(),
            low: (mean - reach).exp(),
            high: (mean + reach).exp(),
        })
    }

    pub(crate) fn is_significant(&self) -> bool {
        let is_beyond_chance = self.low > 1.0 || self.high < 1.0;
        is_beyond_chance && self.middle.ln().abs() >= (1.0 + MIN_EFFECT).ln()
    }
}

/// Returns the two-sided critical value of Student's t for `probability`.
fn critical_t(freedom: usize, probability: f64) -> f64 {
    let distribution = StudentsT::new(0.0, 1.0, freedom as f64).expect("`freedom` is positive");
    distribution.inverse_cdf(1.0 - probability / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::XorShiftRng;

    const COMPARED: usize = 7;

    #[test]
    fn critical_t_matches_the_published_tables() {
        for (freedom, probability, t) in [
            (1, 0.05, 12.706),
            (2, 0.05, 4.303),
            (4, 0.05, 2.776),
            (7, 0.01, 3.499),
            (30, 0.05, 2.042),
            (1, 0.001, 636.619),
        ] {
            assert!(
                (critical_t(freedom, probability) - t).abs() < 0.001,
                "{freedom} {probability}: {}",
                critical_t(freedom, probability)
            );
        }
    }

    /// Simulates rounds of a service and one `factor` times slower, with noise and occasional
    /// outliers.
    fn rounds(rng: &mut XorShiftRng, factor: f64) -> Vec<(f64, f64)> {
        let mut measure =
            || 100.0 * (1.0 + 0.1 * rng.unit()) * if rng.below(10) == 0 { 1.5 } else { 1.0 };
        (0..5).map(|_| (measure(), factor * measure())).collect()
    }

    #[test]
    fn false_positives_are_rare_and_a_slowdown_is_detected() {
        let mut rng = XorShiftRng::new(7);
        let mut found = |factor: f64, compared: usize| {
            let differs = |_: &usize| {
                (0..compared).any(|_| {
                    Ratio::of(&rounds(&mut rng, factor), COMPARED)
                        .unwrap()
                        .is_significant()
                })
            };
            (0..1000).filter(differs).count()
        };
        let itself = found(1.0, COMPARED);
        let slower = found(4.0, 1);
        assert!(itself <= 50, "in {itself} of 1000 comparisons");
        assert!(slower > 900, "in {slower} of 1000 comparisons");
    }

    #[test]
    fn a_negligible_difference_is_not_significant() {
        let ratio = Ratio::of(&[(100.0, 101.0), (200.0, 202.0), (300.0, 303.0)], 1).unwrap();
        assert!(ratio.low > 1.0 && !ratio.is_significant());
        assert_eq!(Ratio::of(&[(1.0, 2.0)], 1), None);
    }
}
