//! Test instrumentation, active only in builds with debug assertions.
//!
//! `mark!` records that a rare code path ran, so that the simulator can report the paths it never
//! reached. `mutant!` enables one known bug, selected at run time, to verify that the simulator
//! detects it.

/// Records that this line was reached. Reports list it under the given name.
#[macro_export]
macro_rules! mark {
    ($name:literal) => {
        $crate::marks::hit($name)
    };
}

/// Returns whether the named bug is enabled on this thread. `sim::mutants` lists the names.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::marks::is_active(stringify!($name))
    };
}

pub use switches::{PRESENT, activate, hit, is_active, take_hits};

#[cfg(debug_assertions)]
mod switches {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    /// True if this build has marks and mutants.
    pub const PRESENT: bool = true;

    thread_local! {
        static HITS: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
        static ACTIVE: Cell<Option<&'static str>> = const { Cell::new(None) };
    }

    /// Counts one hit of a mark. Called by `mark!`.
    pub fn hit(name: &'static str) {
        HITS.with_borrow_mut(|hits| *hits.entry(name).or_default() += 1);
    }

    /// Returns this thread's hit count for each mark and resets the counts.
    pub fn take_hits() -> BTreeMap<&'static str, u64> {
        HITS.take()
    }

    /// Enables one mutant on this thread. `None` disables all.
    pub fn activate(name: Option<&'static str>) {
        ACTIVE.set(name);
    }

    /// Returns whether the named mutant is enabled on this thread.
    pub fn is_active(name: &str) -> bool {
        ACTIVE.get() == Some(name)
    }
}

#[cfg(not(debug_assertions))]
mod switches {
    use std::collections::BTreeMap;

    pub const PRESENT: bool = false;

    #[inline]
    pub fn hit(_name: &'static str) {}

    pub fn take_hits() -> BTreeMap<&'static str, u64> {
        BTreeMap::new()
    }

    pub fn activate(_name: Option<&'static str>) {}

    #[inline]
    pub fn is_active(_name: &str) -> bool {
        false
    }
}
