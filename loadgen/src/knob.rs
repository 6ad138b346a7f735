//! The server settings that `tune` searches, and their values.

use std::collections::BTreeMap;

/// Server settings by dotted key.
pub(crate) type Settings = BTreeMap<String, toml::Value>;

/// The settings that are searched by default, in this order. None of them affects durability.
const KNOBS: [&str; 11] = [
    "threads.pipeline=shared,dedicated",
    "tuning.apply=shared,dedicated",
    "threads.pinning=none",
    "threads.runtime=epoll",
    "tuning.poll_us=50,500",
    "tuning.napi_busy_poll_us=50",
    "tuning.commit_window_us=0,100,1000",
    "tuning.wake_window_us=100,500",
    "tuning.huge_pages=true",
    "tuning.snapshot_spacing=4",
    "data.snapshot_txns=1333333",
];

/// A setting and the values to try.
#[derive(Clone, Debug)]
pub(crate) struct Knob {
    pub key: String,
    pub values: Vec<toml::Value>,
}

impl Knob {
    /// Parses `KEY=VALUE,VALUE`. A value that is not valid TOML is a string.
    pub(crate) fn parse(text: &str) -> Result<Knob, String> {
        let (key, values) = text
            .split_once('=')
            .ok_or("expected KEY=VALUE,VALUE, such as threads.shards=2,4")?;
        let is_name = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        if !key
            .split_once('.')
            .is_some_and(|(section, name)| [section, name].into_iter().all(is_name))
        {
            return Err(format!(
                "unknown setting {key:?}; expected a key of the settings reference, such as threads.shards"
            ));
        }
        let value = |text: &str| text.parse::<toml::Value>().unwrap_or_else(|_| text.into());
        Ok(Knob {
            key: key.into(),
            values: values.split(',').map(value).collect(),
        })
    }

    pub(crate) fn defaults(cpus: usize) -> Vec<Knob> {
        let mut shards = vec![cpus / 4, cpus / 2];
        shards.retain(|count| *count > 0);
        let shards = Knob {
            key: "threads.shards".into(),
            values: shards
                .into_iter()
                .map(|count| (count as i64).into())
                .collect(),
        };
        [shards]
            .into_iter()
            .chain(KNOBS.map(|text| Knob::parse(text).expect("the syntax is valid")))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_knob_needs_a_section_and_values() {
        assert_eq!(Knob::defaults(8)[0].values, [2.into(), 4.into()]);
        assert!(Knob::parse("shards=1").is_err() && Knob::parse("threads.shards").is_err());
    }
}
