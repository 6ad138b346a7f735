//! Durations on the command line, whose units `humantime` defines.

use std::time::Duration;

/// Parses a duration such as 500ms, 1.5s, 30d or 1h30m. A bare number means seconds.
///
/// Options for which a forgotten unit would lose data, such as a backup's retention, call
/// `humantime` directly, which requires one.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let parsed = match number.parse::<f64>() {
        // Scale the unit, because `humantime` rejects some decimal numbers, such as `.5s` and
        // `0.001h`.
        Ok(number) if unit.chars().all(char::is_alphabetic) => {
            let unit = humantime::parse_duration(&format!(
                "1{}",
                if unit.is_empty() { "s" } else { unit }
            ))
            .ok();
            unit.and_then(|unit| Duration::try_from_secs_f64(number * unit.as_secs_f64()).ok())
        }
        _ => humantime::parse_duration(text).ok(),
    };
    parsed.ok_or_else(|| format!("{text:?} is not a duration (such as 500ms, 10s, 2m, 12h, 30d)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_fractions_and_bare_seconds() {
        assert_eq!(parse_duration("250us"), Ok(Duration::from_micros(250)));
        for (text, ms) in [
            ("7", 7000),
            ("0.25", 250),
            (".5s", 500),
            ("0.001h", 3600),
            ("15m", 900_000),
            ("2d", 172_800_000),
            ("1m30s", 90_000),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(ms)),
                "{text}"
            );
        }
        for bad in ["", "s", "-1s", "-1", "inf", "1e3", "5 parsec", "5x"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}
