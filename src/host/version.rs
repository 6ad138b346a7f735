//! The version and commit of this program. `main` supplies the commit at run time, so that no
//! library crate depends on it.

use std::sync::{LazyLock, OnceLock};

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Precedes the commit in the version of a server's status.
const COMMIT_PREFIX: &str = ", commit ";

/// Records the commit, which is empty if the build does not know it. Call this before anything else
/// in this module.
pub fn set_commit(commit: &'static str) {
    if !commit.is_empty() {
        COMMIT.get_or_init(|| commit);
    }
}

/// Appends this program's commit to `version`.
pub fn with_commit(version: &str) -> String {
    COMMIT.get().map_or_else(
        || version.into(),
        |commit| format!("{version}{COMMIT_PREFIX}{commit}"),
    )
}

/// Returns the commit that [`with_commit`] appended, if any.
pub fn commit_of(version: &str) -> Option<&str> {
    version.split_once(COMMIT_PREFIX)?.1.split(',').next()
}

/// Shortens the version of a server's status to its number and commit.
pub fn short(version: &str) -> String {
    let number = version.split(',').next().unwrap_or_default();
    commit_of(version).map_or_else(|| number.into(), |commit| format!("{number} ({commit})"))
}

/// Returns the text for `--version`, such as `0.3.0 (1a2b3c4d)`.
pub fn of_this_program() -> &'static str {
    static VERSION: LazyLock<String> =
        LazyLock::new(|| short(&with_commit(env!("CARGO_PKG_VERSION"))));
    &VERSION
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_form_drops_the_date_and_keeps_the_commit() {
        let released = "3.9.5-falconer-0.1.0, built on 2026-01-02 03:04 UTC";
        assert_eq!(
            (short(released).as_str(), commit_of(released)),
            ("3.9.5-falconer-0.1.0", None)
        );
        assert_eq!(
            short(&format!("{released}, commit 1a2b3c4d")),
            "3.9.5-falconer-0.1.0 (1a2b3c4d)"
        );
    }
}
