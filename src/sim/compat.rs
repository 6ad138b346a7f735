//! Methods under the names that they had in release 0.1.0.

use crate::links::SimPeerLinks;
use crate::process::SimProcess;

falconer_core::renamed! {
    SimPeerLinks::has_news(self: &Self) -> bool => has_pending;
    SimProcess::has_news(self: &Self, k: usize) -> bool => has_pending;
}
