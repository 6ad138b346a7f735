//! Establishes which ensembles a verification has reached, and whether clients can use the target.

use super::census::Census;
use crate::connection::ClientConnection;
use crate::error::CliError;
use crate::mirror::endpoint::MirrorEndpoint;
use crate::mirror::wrapped_counters::{Answer, WRAP, ask};
use crate::terminal::ensemble_prompt::describe_ensemble;
use falconer_admin::findings::{SurveyError, SurveyedServer};
use falconer_admin::status::ServerStatus;
use falconer_client::address::split_chroot;
use falconer_runtime::survey::{self, SurveyOptions};
use falconer_wire::code::Code;
use falconer_wire::request::Request;
use std::collections::BTreeMap;

/// A Falconer server announces its request size limit in this node.
const REQUEST_SIZE: &str = "/keeper/max_request_size";

/// What the addresses of one side lead to.
struct Ensemble {
    /// The servers at the addresses that the user gave. Only Falconer servers have a status.
    named: Vec<(String, Option<ServerStatus>)>,
    /// The members that the first Falconer server among them lists.
    members: Vec<SurveyedServer>,
}

impl Ensemble {
    fn survey(server: &MirrorEndpoint) -> Result<Ensemble, CliError> {
        let access = server.connection.access();
        let options = SurveyOptions {
            patience: server.connection.request_timeout(),
            tls: access.tls_config()?,
        };
        let status = |address: &str| {
            survey::status(address, &options)
                .ok()
                .filter(|status| status.instance_id.is_some())
        };
        let addresses = split_chroot(&access.server)
            .0
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty());
        let named: Vec<_> = addresses
            .map(|address| (address.to_owned(), status(address)))
            .collect();
        let first = named.iter().find(|(_, status)| status.is_some());
        let members = first.map_or_else(Vec::new, |(address, _)| {
            survey::survey(std::slice::from_ref(address), &options).servers
        });
        Ok(Ensemble { named, members })
    }

    fn statuses(&self) -> impl Iterator<Item = &ServerStatus> {
        self.members
            .iter()
            .filter_map(|member| member.status.as_ref())
    }

    fn contains(&self, server: &ServerStatus) -> bool {
        self.statuses()
            .any(|member| member.instance_id == server.instance_id)
    }

    /// Returns why reading one server does not prove anything about the others. Members that serve
    /// one history have the same tree.
    fn flaw(&self) -> Option<String> {
        let history = &self.statuses().next()?.cluster_id;
        let named = self
            .named
            .iter()
            .find_map(|(address, status)| match status {
                None => Some(format!("{address} does not respond as a Falconer server")),
                Some(status) => (!self.contains(status))
                    .then(|| format!("{address} is not in one ensemble with the other addresses")),
            });
        let member = |SurveyedServer {
                          id,
                          address,
                          status,
                          error,
                      }: &SurveyedServer| match status {
            None => Some(format!(
                "server {id} ({address}) does not respond: {}",
                error.as_ref().map_or("", SurveyError::as_str)
            )),
            Some(status) if status.cluster_id != *history => {
                Some(format!("server {id} ({address}) holds another copy"))
            }
            Some(status) => (!status.serving || status.mode == "read-only")
                .then(|| format!("server {id} ({address}) is not serving")),
        };
        self.members.iter().find_map(member).or(named)
    }

    fn describe(&self, name: &str) -> String {
        match self
            .named
            .iter()
            .find_map(|(address, status)| Some((address, status.as_ref()?)))
        {
            Some((address, status)) => format!("Falconer {}", describe_ensemble(address, status)),
            None => format!("ZooKeeper or Keeper at {name}"),
        }
    }
}

/// Describes both sides, or fails if they may be one ensemble or the target is not whole.
pub(super) fn identify(
    source: &MirrorEndpoint,
    target: &MirrorEndpoint,
) -> Result<[String; 2], CliError> {
    let old = Ensemble::survey(source)?;
    let new = Ensemble::survey(target)?;
    if source.name == target.name || old.statuses().any(|server| new.contains(server)) {
        return Err(CliError::Usage(format!(
            "{} and {} are the same ensemble",
            source.name, target.name
        )));
    }
    // On the way back to ZooKeeper, the source is the Falconer ensemble. A Falconer target that has
    // sent no status is not ZooKeeper.
    if new.members.is_empty() && (old.members.is_empty() || target.reads_types) {
        let name = &target.name;
        return Err(CliError::Failed(format!(
            "{name} does not respond as a Falconer server, so it may belong to the source's ensemble"
        )));
    }
    if let Some(flaw) = new.flaw() {
        return Err(CliError::Failed(format!(
            "cannot verify every server of the target: {flaw}"
        )));
    }
    Ok([
        format!("source: {}", old.describe(&source.name)),
        format!("target: {}", new.describe(&target.name)),
    ])
}

/// Fails if the target would reject writes for lack of memory or disk space.
pub(super) fn check_capacity(target: &MirrorEndpoint) -> Result<(), CliError> {
    let problem = Ensemble::survey(target)?
        .statuses()
        .find_map(|status| match status {
            ServerStatus {
                is_tree_full: true, ..
            } => {
                Some("the tree exceeds its memory limit; raise limits.tree_bytes_max or add memory")
            }
            ServerStatus {
                is_disk_full: true, ..
            } => Some("a disk is full"),
            _ => None,
        });
    problem.map_or(Ok(()), |problem| {
        Err(CliError::Failed(format!(
            "the target has all nodes, but rejects writes: {problem}"
        )))
    })
}

/// Returns the nodes that clients could write in the source but cannot in the target, with the
/// reasons.
pub(super) fn unusable_nodes(
    target: &mut MirrorEndpoint,
    source: &Census,
    counters: &BTreeMap<String, u32>,
) -> Result<Vec<(String, String)>, CliError> {
    let mut unusable = Vec::new();
    let limit = request_size_limit(&mut target.connection)?;
    for (path, node) in source.nodes.iter().filter(|(_, node)| !node.is_ancestor) {
        let bytes = crate::backup::write_request_bytes(path, node.stat.data_length as usize);
        if let Some(limit) = limit.filter(|limit| bytes > *limit) {
            unusable.push((
                path.to_string(),
                format!(
                    "a write takes {bytes} bytes, but the target's client.frame_bytes_max is \
                     {limit}"
                ),
            ));
        }
    }
    // The comparison of the `Stat`s has covered the lower counters.
    let questions: Vec<(&str, u64)> = counters
        .iter()
        .map(|(path, next)| (path.as_str(), u64::from(*next)))
        .filter(|(_, next)| *next >= WRAP)
        .collect();
    let answers = ask(&mut target.connection, &questions)?;
    for ((path, next), answer) in questions.into_iter().zip(answers) {
        match answer {
            Answer::Yes => {}
            Answer::No => unusable.push((
                path.into(),
                format!("the target would not name its next sequential child {next}"),
            )),
            Answer::Forbidden => {
                return Err(CliError::Failed(format!(
                    "cannot check the counter of {path} without the create permission"
                )));
            }
        }
    }
    Ok(unusable)
}

fn request_size_limit(target: &mut ClientConnection) -> Result<Option<usize>, CliError> {
    let reply = match target.call(
        &Request::GetData {
            path: REQUEST_SIZE.into(),
            watch: false,
        },
        REQUEST_SIZE,
    ) {
        Err(error) if error.is(Code::NO_NODE) || error.is(Code::NO_AUTH) => return Ok(None),
        reply => reply?,
    };
    let (data, stat) = reply.reply().data_and_stat()?;
    Ok(data
        .filter(|_| stat.czxid == 0)
        .and_then(|data| str::from_utf8(data).ok()?.parse().ok())
        .filter(|limit| *limit > 0))
}
