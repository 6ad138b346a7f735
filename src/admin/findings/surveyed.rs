//! What is known about one server of an ensemble.

use crate::status::ServerStatus;
use serde::Serialize;

/// The result of querying one server for its status.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SurveyedServer {
    /// Server id, or 0 if unknown.
    pub id: u16,
    /// Client address.
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ServerStatus>,
    /// The reason `status` is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The start of [`SurveyedServer::error`] for a server that may be running.
#[doc(hidden)]
pub const STATUS_UNKNOWN: &str = "status unknown";

/// The [`SurveyedServer::error`] for a port that accepts the connection, but sends nothing.
#[doc(hidden)]
pub const CONNECTION_CLOSED: &str = "the server closed the connection";

/// Returns the statuses of the servers that have responded.
pub(super) fn statuses(servers: &[SurveyedServer]) -> impl Iterator<Item = &ServerStatus> {
    servers.iter().filter_map(|seen| seen.status.as_ref())
}

impl SurveyedServer {
    pub(super) fn has_closed_connection(&self) -> bool {
        self.error.as_deref() == Some(CONNECTION_CLOSED)
    }

    /// Whether the server could not be asked, as opposed to being down.
    pub fn is_unknown(&self) -> bool {
        self.error
            .as_ref()
            .is_some_and(|error| error.starts_with(STATUS_UNKNOWN))
    }

    pub(super) fn name(&self) -> String {
        let has_id = self.id != 0
            || self
                .status
                .as_ref()
                .is_some_and(|status| !status.membership.is_empty());
        if has_id {
            format!("server {} ({})", self.id, self.address)
        } else {
            self.address.clone()
        }
    }
}
