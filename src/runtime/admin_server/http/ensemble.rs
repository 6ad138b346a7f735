//! Handlers that combine the responses of all members of the ensemble.

use super::guard::Call;
use super::{HttpState, Outcome, unblock};
use crate::admin_server::handler::query_peers;
use crate::peer::queries::{PeerResponse, values_of};
use crate::running_settings::SETTINGS_QUERY;
use crate::survey::{self, SurveyOptions};
use falconer_admin::ServerStats;
use falconer_admin::api::{EnsembleHistory, MergedResponse, ServerResponses};
use falconer_admin::findings::SurveyedServer;
use falconer_admin::fourletter::{HISTORY, TOP};
use falconer_admin::membership;
use falconer_admin::report::EnsembleReport;
use falconer_admin::status::ServerStatus;
use falconer_admin::stop_check::{SURVEY_PAUSE, StopCheck};
use falconer_admin::top::LoadReport;
use falconer_admin::web::HttpResponse;
use falconer_config::fourletter::STATUS;
use falconer_host::escape::Escaped;
use serde::de::DeserializeOwned;
use std::time::Duration;
use std::time::Instant;

/// Timeout for requests to other members.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(700);

/// Returns the status of all servers, and the problems found.
pub(super) async fn status(call: Call) -> Outcome {
    let (_, found) = survey_ensemble(&call.state).await?;
    Ok(HttpResponse::json(found.to_json()))
}

/// Responds with 200 if the ensemble keeps its quorum without this server, and otherwise with 409.
pub(super) async fn can_stop(call: Call) -> Outcome {
    let mut check = StopCheck::default();
    let answer = loop {
        let (id, found) = survey_ensemble(&call.state).await?;
        if let Some(answer) = check.on_survey(&found, id, Instant::now()) {
            break answer;
        }
        unblock(|| std::thread::sleep(SURVEY_PAUSE)).await?;
    };
    let (status, text) = answer.map_or_else(|refusal| (409, refusal.why), |why| (200, why));
    Ok(HttpResponse::text(status, text + "\n"))
}

/// Returns the settings that this server runs with, and those in which its peers differ.
pub(super) async fn settings(call: Call) -> Outcome {
    let server = call.state.server.clone();
    unblock(move || {
        let responses = query_peers(&server, &SETTINGS_QUERY, MEMBER_TIMEOUT);
        let mut text = server.settings.text();
        for difference in server.settings.differences(values_of(responses)) {
            text += &format!("# Different: {}\n", Escaped(difference));
        }
        HttpResponse::text(200, text)
    })
    .await
}

/// Returns this server's id and the status of all members.
async fn survey_ensemble(state: &HttpState) -> Outcome<(u16, EnsembleReport)> {
    let stats = state.stats(STATUS, Box::default()).await;
    let id = stats.settings.server_id;
    let port = state.client_address.port();
    let listed = stats
        .settings
        .ensemble
        .as_ref()
        .and_then(|ensemble| survey::listed_address(&ensemble.membership, id, port));
    let address = if state.client_address.ip().is_unspecified() {
        format!("{}:{port}", stats.host.name)
    } else {
        state.client_address.to_string()
    };
    let own = SurveyedServer {
        id,
        address: listed.unwrap_or(address),
        status: Some(ServerStatus::of(&stats, false)),
        error: None,
    };
    let server = state.server.clone();
    let options = state.survey_options();
    let found = unblock(move || {
        survey::complete_with(vec![own], &options, |_| {
            Some(query_peers(&server, &STATUS, MEMBER_TIMEOUT))
        })
    })
    .await?;
    Ok((id, found))
}

pub(super) async fn history(call: Call) -> Outcome {
    let after_ms = call.parameter("after_ms").parse().unwrap_or(0);
    let responses = call
        .state
        .query_members(HISTORY, Box::default(), |stats| stats.points)
        .await?;
    let charts = responses.into_iter().map(|(id, points)| {
        (
            id,
            points.map(|points| EnsembleHistory::of(id, points, after_ms)),
        )
    });
    Ok(MergedResponse::of(charts.collect(), EnsembleHistory::merge).page())
}

pub(super) async fn top(call: Call) -> Outcome {
    let responses = call
        .state
        .query_members(TOP, Box::default(), |stats| stats.load_report())
        .await?;
    let mut merged = MergedResponse::of(responses, LoadReport::merge);
    let mask = call.path_mask().await;
    let LoadReport {
        prefixes, slowest, ..
    } = &mut merged.answer;
    for path in prefixes
        .iter_mut()
        .map(|entry| &mut entry.name)
        .chain(slowest.iter_mut().map(|request| &mut request.path))
    {
        mask(path);
    }
    Ok(merged.page())
}

impl HttpState {
    /// Executes a four-letter command that returns JSON on every member. `own` builds this server's
    /// response, which comes first.
    pub(super) async fn query_members<T: DeserializeOwned + Send + 'static>(
        &self,
        word: [u8; 4],
        argument: Box<[u8]>,
        own: fn(ServerStats) -> T,
    ) -> Outcome<ServerResponses<T>> {
        let request = [&word[..], &argument].concat();
        let stats = self.stats(word, argument).await;
        let id = stats.settings.server_id;
        let server = self.server.clone();
        unblock(move || {
            let members = stats
                .settings
                .ensemble
                .as_ref()
                .map_or(Vec::new(), |ensemble| {
                    membership::servers(&ensemble.membership)
                });
            let mut peers = query_peers(&server, &request, MEMBER_TIMEOUT);
            let others = members
                .iter()
                .filter(|member| member.id != id)
                .map(|member| match peers.remove(&member.id) {
                    Some(PeerResponse::Value(value)) => (member.id, Ok(value)),
                    Some(PeerResponse::Failed(error)) => (member.id, Err(error)),
                    None => (member.id, Err(format!("not connected to server {id}"))),
                });
            [(id, Ok(own(stats)))].into_iter().chain(others).collect()
        })
        .await
    }

    fn survey_options(&self) -> SurveyOptions {
        SurveyOptions {
            patience: MEMBER_TIMEOUT,
            tls: self.tls.asks(),
        }
    }
}
