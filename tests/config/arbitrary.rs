//! Random files.

use super::load_text;
use falconer_config::SETTINGS;
use proptest::prelude::*;

proptest! {
    /// Any file yields either a configuration or a one-line error.
    #[test]
    fn arbitrary_input_does_not_panic(text in any_text(), toml in any::<bool>()) {
        if let Err(error) = load_text(if toml { "f.toml" } else { "zoo.cfg" }, &text) {
            prop_assert!(!error.to_string().contains('\n'), "{error}");
        }
    }
}

/// Generates random text and random key-value lines. Address keys are excluded to avoid DNS
/// lookups.
fn any_text() -> impl Strategy<Value = String> {
    let keys: Vec<&str> = SETTINGS
        .iter()
        .flat_map(|s| [s.key, s.zoo])
        .filter(|k| !k.to_lowercase().contains("address"))
        .collect();
    let key = prop_oneof![
        prop::sample::select(keys).prop_map(str::to_owned),
        "server\\.[0-9]{1,3}",
        "\\PC{0,8}"
    ];
    let value = prop_oneof![
        "-?[0-9]{1,25}",
        "[a-z:;0-9]{0,20}",
        "\\PC{0,12}",
        "\"\\PC{0,6}\"",
        "[0-9,-]{0,9}"
    ];
    let line = (
        key,
        prop_oneof![Just("="), Just(" = "), Just(":"), Just(" ")],
        value,
    )
        .prop_map(|(k, s, v)| format!("{k}{s}{v}"));
    let line = prop_oneof![4 => line, 1 => "\\[[a-z.]{0,9}\\]", 1 => "(?s).{0,20}"];
    prop::collection::vec(line, 0..8).prop_map(|lines| lines.join("\n"))
}
