//! Decides whether a server may start on the directory of a shadow that never sealed it. Unless the
//! other new servers have completed the switch, only ZooKeeper has the data, and an empty ensemble
//! must not take its place.

use crate::data_dir::FileDisk;
use crate::lifecycle::StartError;
use crate::survey::{SurveyOptions, survey};
use falconer_admin::status::ServerStatus;
use falconer_config::Settings;
use falconer_log::disk::Disk;
use falconer_log::initial::{TAKEOVER_MARKER, discard_unsealed_takeover, is_unsealed_takeover};
use falconer_log::recovery::RecoveryError;
use falconer_wire::members::bracketed;
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Empties such a directory if a peer is serving, or if the operator asks for a new ensemble and no
/// switch has begun. Otherwise fails.
pub(super) fn leave_unsealed(
    disk: &FileDisk,
    config: &Settings,
    is_new: bool,
) -> Result<(), StartError> {
    if !is_unsealed_takeover(disk)? {
        return Ok(());
    }
    let is_abandoned = is_new
        && disk
            .data_dir()
            .facts(TAKEOVER_MARKER)
            .is_ok_and(|marker| marker.bytes == 0);
    if !is_abandoned && !has_serving_peer(config) {
        return Err(RecoveryError::Unfinished {
            directory: disk.directory(),
        }
        .into());
    }
    tracing::info!(path = %disk.directory(), "discarding the incomplete files of a shadow");
    Ok(discard_unsealed_takeover(disk)?)
}

fn has_serving_peer(config: &Settings) -> bool {
    let Some(ensemble) = &config.ensemble else {
        return false;
    };
    let members = ensemble
        .members()
        .with_client_port(config.server.id, config.client.port);
    let peers = members
        .servers()
        .iter()
        .filter(|server| server.id != config.server.id);
    let addresses: Vec<String> = peers
        .filter_map(|peer| Some(format!("{}:{}", bracketed(&peer.host), peer.client_port?)))
        .collect();
    // A shadow proxies some requests to ZooKeeper, which reports no clock.
    let is_serving = |status: &ServerStatus| status.serving && status.now_ms > 0;
    let found = survey(
        &addresses,
        &SurveyOptions {
            patience: STATUS_TIMEOUT,
            tls: None,
        },
    );
    found
        .servers
        .iter()
        .filter_map(|server| server.status.as_ref())
        .any(is_serving)
}
