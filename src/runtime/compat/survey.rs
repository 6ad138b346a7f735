//! The module `survey`, with the released items in the place of their successors.

pub use crate::survey::*;

use falconer_admin::compat::status::{ServerStatus, SurveyedServer, to_own};
use falconer_admin::findings;
use falconer_admin::membership::ListedServer;
use falconer_admin::report::EnsembleReport;
use std::io;

/// Result of a survey.
pub struct Survey {
    pub servers: Vec<SurveyedServer>,
    /// The reported membership. Empty for a standalone server and for Apache ZooKeeper.
    pub listed: Vec<ListedServer>,
}

impl Survey {
    fn of(report: EnsembleReport) -> Survey {
        let released = |own: findings::SurveyedServer| SurveyedServer {
            id: own.id,
            address: own.address,
            status: own.status.map(Into::into),
            error: own.error.map(|error| error.to_string()),
        };
        Survey {
            servers: report.servers.into_iter().map(released).collect(),
            listed: report.listed,
        }
    }
}

/// Queries the servers at `addresses`, and then the other members that they report.
pub fn survey(addresses: &[String], options: &SurveyOptions) -> Survey {
    Survey::of(crate::survey::survey(addresses, options))
}

/// Queries the members that are missing from `servers`.
pub fn complete(servers: Vec<SurveyedServer>, options: &SurveyOptions) -> Survey {
    Survey::of(crate::survey::complete(to_own(&servers), options))
}

#[doc(hidden)]
pub fn status(address: &str, options: &SurveyOptions) -> io::Result<ServerStatus> {
    crate::survey::status(address, options).map(Into::into)
}
