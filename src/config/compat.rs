//! Methods under the names that they had in release 0.1.0.

use crate::{Config, SaslConfig};

falconer_core::renamed! {
    Config::admits_nobody_unknown(self: &Self) -> bool => requires_authentication;
    SaslConfig::has_somebody(self: &Self) -> bool => has_users;
}
