//! Finds out which servers have links to each other. A server adds its links to the status that it sends to a peer, so one server's response
//! to `stps` shows its own links and those of its peers.

use crate::admin::findings::SurveyedServer;
use crate::admin::fourletter::PEER_STATUS;
use crate::admin::stop_check::Links;
use crate::peer::queries::PeerResponse;
use crate::survey::{SurveyOptions, four_letters, in_parallel};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;

/// The field that [`add_links`] adds to a status. Releases before 0.4.0 omit it.
#[derive(Deserialize)]
pub(crate) struct ReportedLinks {
    links: Option<Vec<u16>>,
}

/// Adds `links` to a status in JSON.
pub(crate) fn add_links(status: String, links: &[u16]) -> String {
    let Ok(Value::Object(mut fields)) = serde_json::from_str(&status) else { return status };
    fields.insert("links".into(), links.into());
    Value::Object(fields).to_string()
}

/// Collects the links from the responses that server `reporter` has received from its peers.
pub(crate) fn links_in(reporter: u16, responses: BTreeMap<u16, PeerResponse<ReportedLinks>>) -> Links {
    let own = responses.iter().filter(|(_, response)| !matches!(response, PeerResponse::Failed(_))).map(|(peer, _)| *peer).collect();
    let reported = responses.into_iter().filter_map(|(peer, response)| match response {
        PeerResponse::Value(ReportedLinks { links }) => Some((peer, links?)),
        PeerResponse::Failed(_) | PeerResponse::Unsupported => None,
    });
    reported.chain([(reporter, own)]).collect()
}

/// Asks the servers at `addresses`, as far as they have responded to the survey.
pub fn ask_links(addresses: &[String], servers: &[SurveyedServer], options: &SurveyOptions) -> Links {
    let ask = |seen: &SurveyedServer| {
        let response = four_letters(&seen.address, &PEER_STATUS, Instant::now() + options.patience, options).ok()?;
        Some(links_in(seen.id, serde_json::from_str(&response).ok()?))
    };
    let named = servers.iter().filter(|seen| seen.status.is_some() && addresses.contains(&seen.address));
    in_parallel(named, ask).into_iter().flatten().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_release_reports_no_links_and_a_silent_peer_has_none() {
        let value = |status: &str| PeerResponse::Value(serde_json::from_str(status).unwrap());
        let responses = [(2, value(&add_links("{}".into(), &[1, 4]))), (3, value("{}")), (4, PeerResponse::Failed("timed out".into()))];
        assert_eq!(links_in(1, responses.into()), Links::from([(1, vec![2, 3]), (2, vec![1, 4])]));
    }
}
