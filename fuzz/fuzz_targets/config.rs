//! Parses each input in every format. A configuration that loads must print as TOML that loads to
//! the same configuration.
#![no_main]

use falconer_config::{ConfigSources, load};
use libfuzzer_sys::fuzz_target;
use std::path::PathBuf;

fn read(name: &str, text: &[u8]) -> Option<String> {
    let file: PathBuf =
        std::env::temp_dir().join(format!("falconer-fuzz-{}-{name}", std::process::id()));
    std::fs::write(&file, text).expect("the temporary directory can be written");
    let loaded = load(&ConfigSources {
        file: Some(file),
        ..ConfigSources::default()
    });
    match loaded {
        Ok(loaded) => Some(loaded.config.to_toml()),
        Err(error) => {
            assert!(!error.to_string().is_empty());
            None
        }
    }
}

fuzz_target!(|data: &[u8]| {
    for name in ["zoo.cfg", "falconer.toml", "keeper.xml", "keeper.yaml"] {
        if let Some(printed) = read(name, data) {
            assert_eq!(
                read("again.toml", printed.as_bytes()).as_ref(),
                Some(&printed)
            );
        }
    }
});
