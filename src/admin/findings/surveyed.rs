//! What is known about one server of an ensemble.

use crate::status::ServerStatus;
use serde::Serialize;
use std::fmt;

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
    pub error: Option<SurveyError>,
}

/// Why a server's status is missing. JSON has only the text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SurveyError {
    Refused,
    TimedOut,
    /// The port accepts the connection, but sends nothing.
    Closed,
    /// The server runs, but the TLS settings of the two sides do not match.
    Tls(String),
    /// The client port is not open yet. Holds the response of `/readyz`.
    Loading(String),
    /// The server may be running, but could not be asked.
    Unknown(String),
    Other(String),
}

impl SurveyError {
    pub fn as_str(&self) -> &str {
        match self {
            Self::Refused => "connection refused",
            Self::TimedOut => "timed out",
            Self::Closed => "the server closed the connection",
            Self::Tls(text) | Self::Loading(text) | Self::Unknown(text) | Self::Other(text) => text,
        }
    }
}

impl fmt::Display for SurveyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::error::Error for SurveyError {}

impl Serialize for SurveyError {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Returns the statuses of the servers that have responded.
pub(super) fn statuses(servers: &[SurveyedServer]) -> impl Iterator<Item = &ServerStatus> {
    servers.iter().filter_map(|seen| seen.status.as_ref())
}

impl SurveyedServer {
    pub(super) fn has_closed_connection(&self) -> bool {
        self.error == Some(SurveyError::Closed)
    }

    /// Whether the server could not be asked, as opposed to being down.
    pub fn is_unknown(&self) -> bool {
        matches!(self.error, Some(SurveyError::Unknown(_)))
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
