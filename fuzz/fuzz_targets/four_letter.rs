//! Parses the input as a whitelist of four-letter commands. The whitelist must survive a round trip
//! and allow only known commands.
#![no_main]

use falconer_admin::fourletter::argument_bytes;
use falconer_config::fourletter::Whitelist;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let Some(list) = Whitelist::parse(text) else {
        return;
    };
    assert_eq!(
        Whitelist::parse(&list.to_string()),
        Some(list),
        "the whitelist must survive a round trip"
    );
    for word in data.windows(4).map(|w| w.try_into().expect("four bytes")) {
        assert!(!list.allows(word) || argument_bytes(word, &[]).is_some());
    }
});
