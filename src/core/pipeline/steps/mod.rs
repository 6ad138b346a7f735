//! `Pipeline` and the steps that it takes. `iteration` has the type and the order of the steps in a
//! loop iteration. The other files implement one step each.

pub(super) mod apply;
pub(super) mod apply_stage;
pub(super) mod commit_window;
mod execute;
pub(super) mod fetch_retry;
pub(super) mod install;
mod intake;
pub(super) mod integrity;
pub(super) mod iteration;
pub(super) mod replacement;
mod routing;
pub(super) mod status;
pub(super) mod stopping;
mod test_hooks;
