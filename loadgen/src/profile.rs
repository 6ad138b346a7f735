//! Server profiles: the shipped ones, and the user's files.

use crate::input;
use crate::knob::Settings;
use std::path::Path;

const SHIPPED: [(&str, &str); 5] = [
    ("default", include_str!("profiles/default.toml")),
    ("throughput", include_str!("profiles/throughput.toml")),
    ("latency", include_str!("profiles/latency.toml")),
    ("small", include_str!("profiles/small.toml")),
    ("paranoid", include_str!("profiles/paranoid.toml")),
];
/// The shipped profiles that can raise a rate. `small` and `paranoid` have other aims.
const PROMISING: [&str; 2] = ["throughput", "latency"];

/// A profile, under the name that `falconer serve --profile` takes.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub name: String,
    pub settings: Settings,
}

impl Profile {
    /// Returns a shipped profile, or else reads a file. The server checks the keys and the values.
    pub(crate) fn find(name: &str) -> Result<Profile, String> {
        let text = match SHIPPED.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => text.to_string(),
            None => {
                input::read_text(Path::new(name), input::WORKLOAD_BYTES_MAX).map_err(|error| {
                    let known = SHIPPED.map(|(known, _)| known).join(", ");
                    format!("{error}; expected a TOML file or one of {known}")
                })?
            }
        };
        Ok(Profile {
            name: name.into(),
            settings: parse(&text)?,
        })
    }

    /// Returns the profiles that `scale` and `tune` try by themselves.
    pub(crate) fn promising() -> Vec<Profile> {
        let find = |name| Profile::find(name).expect("a shipped profile is valid");
        PROMISING.map(find).into()
    }
}

fn parse(text: &str) -> Result<Settings, String> {
    let sections: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        // The error's own text quotes the line, which may have a password.
        let start = error.span().map_or(0, |span| span.start);
        let line = text
            .bytes()
            .take(start)
            .filter(|byte| *byte == b'\n')
            .count()
            + 1;
        format!("line {line}: {}", error.message())
    })?;
    let mut settings = Settings::new();
    for (section, table) in sections {
        let toml::Value::Table(table) = table else {
            return Err(format!(
                "{section} is in no section; expected a key such as threads.shards"
            ));
        };
        for (name, value) in table {
            settings.insert(format!("{section}.{name}"), value);
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::profile_text;

    #[test]
    fn a_profile_survives_being_written_again() {
        let text = "threads.pinning = [0, 2]\n[[limits.rates]]\npath = '/a'\nwrites_per_s = 5\n";
        let settings = parse(text).unwrap();
        assert_eq!(settings.len(), 2);
        assert_eq!(parse(&profile_text(&settings)).unwrap(), settings);
    }

    #[test]
    fn an_error_names_its_line_or_key() {
        assert!(
            parse("[tls]\npassword = hunter2").is_err_and(|error| {
                error.starts_with("line 2: ") && !error.contains("hunter2")
            })
        );
        assert!(
            parse("shards = 2")
                .unwrap_err()
                .contains("shards is in no section")
        );
    }
}
