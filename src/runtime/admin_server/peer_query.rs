//! Sends a four-letter command to every connected peer, and collects their JSON responses.

use crate::control::{PipelineMessage, ServerShared};
use crate::peer::queries::{PeerQueryMessage, PeerResponse, QueryAction};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub(super) struct PeerQuery(mpsc::Receiver<(u16, PeerResponse<String>)>);

impl PeerQuery {
    pub(super) fn send(server: &ServerShared, command: &[u8]) -> PeerQuery {
        let (to, responses) = mpsc::channel();
        let command = command.to_vec();
        let message = PeerQueryMessage(QueryAction::Ask { command, to });
        server.post_pipeline(PipelineMessage::PeerQuery(message));
        PeerQuery(responses)
    }

    /// Waits up to `timeout` for the responses that have not arrived yet.
    pub(super) fn collect<T: DeserializeOwned>(
        self,
        timeout: Duration,
    ) -> BTreeMap<u16, PeerResponse<T>> {
        let deadline = Instant::now() + timeout;
        let left = || deadline.saturating_duration_since(Instant::now());
        let parse = |response: PeerResponse<String>| match response {
            PeerResponse::Value(text) => serde_json::from_str(&text).map_or_else(
                |_| PeerResponse::Failed(text.lines().take(1).collect()),
                PeerResponse::Value,
            ),
            PeerResponse::Failed(error) => PeerResponse::Failed(error),
        };
        std::iter::from_fn(|| self.0.recv_timeout(left()).ok())
            .map(|(peer, response)| (peer, parse(response)))
            .collect()
    }
}
