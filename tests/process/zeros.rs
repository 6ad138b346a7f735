//! Spares the disk the 256 MiB of zeros that every new server writes to its log segments.
//!
//! A preloaded library turns those writes into `fallocate` calls. The files keep their contents and
//! their space, and every other write and sync reaches the disk. `FALCONER_WRITE_ZEROS` turns this
//! off, because the first write to such a range also changes metadata and is therefore slower.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

const DIR: &str = env!("CARGO_TARGET_TMPDIR");
static LIBRARY: LazyLock<PathBuf> = LazyLock::new(compile);

pub(crate) fn spares_disk() -> bool {
    std::env::var_os("FALCONER_WRITE_ZEROS").is_none()
}

/// Preloads the library into the command's process and its children.
pub(super) fn skip_zeros(command: &mut Command) {
    // The loader would split the path at these characters.
    let can_preload = !DIR.contains([' ', ':']);
    if can_preload && spares_disk() {
        command.env("LD_PRELOAD", &*LIBRARY);
    }
}

fn compile() -> PathBuf {
    let dir = Path::new(DIR);
    let compiled = dir.join(format!("zeros-{}.so", std::process::id()));
    let status = Command::new("cc")
        .args(["-O1", "-shared", "-fPIC", "-o"])
        .arg(&compiled)
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/process/zeros.c"
        ))
        .status()
        .expect("the C compiler runs");
    assert!(status.success(), "zeros.c does not compile");

    // The servers of another test program may be loading the library, so it is replaced atomically.
    let library = dir.join("zeros.so");
    std::fs::rename(compiled, &library).expect("the target folder is writable");
    library
}
