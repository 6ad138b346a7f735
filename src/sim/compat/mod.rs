//! Released items that the simulator itself no longer uses.

pub(crate) mod convert;
pub(crate) mod plan;

use crate::links::SimPeerLinks;
use crate::process::SimProcess;

/// Seeds that detect rare mutants. The list is empty, because such mutants have saved plans.
pub const NOTICED_BY: &[(&str, u64)] = &[];

falconer_core::renamed! {
    SimPeerLinks::has_news(self: &Self) -> bool => has_pending;
    SimProcess::has_news(self: &Self, k: usize) -> bool => has_pending;
}
