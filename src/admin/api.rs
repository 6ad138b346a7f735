//! The console's JSON API, described in [openapi.json](openapi.json). Builds the client requests
//! that a lookup needs and turns their responses into JSON; the runtime executes them.
//!
//! The tree is read through the client protocol, so the caller's ACLs apply.

use super::response::HttpResponse;
use super::windows::HistoryPoint;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_tree::owner::NodeOwner;
use falconer_wire::code::Code;
use falconer_wire::extension::{ChildrenPageRequest, ExtensionRequest};
use falconer_wire::jute::JuteReader;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use falconer_wire::response::{ReplyHeader, Response};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

const NAMES_MAX: i32 = 1000;

/// Maximum number of watching clients listed for a node.
pub const WATCHERS_MAX: usize = 50;

/// The clients that watch a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeWatchers {
    pub total: usize,
    /// At most [`WATCHERS_MAX`] of them, ordered by session.
    pub clients: Vec<Watcher>,
}

impl NodeWatchers {
    /// Adds the watchers of another shard or server.
    pub fn merge(&mut self, other: NodeWatchers) {
        self.total += other.total;
        self.clients.extend(other.clients);
        self.clients.sort_by(|a, b| a.session.cmp(&b.session));
        self.clients.truncate(WATCHERS_MAX);
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watcher {
    pub session: String,
    pub address: String,
    /// True for a recursive watch on an ancestor.
    pub from_above: bool,
}

/// A read-only query on the tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TreeLookup {
    Node {
        path: String,
    },
    /// A page of child names greater than `after`, sorted.
    Children {
        path: String,
        after: String,
        limit: i32,
    },
}

impl TreeLookup {
    pub fn path(&self) -> &str {
        match self {
            TreeLookup::Node { path } | TreeLookup::Children { path, .. } => path,
        }
    }

    fn requests(&self) -> Vec<Request<'_>> {
        match self {
            TreeLookup::Node { path } => vec![
                Request::GetData {
                    path: path.into(),
                    watch: false,
                },
                Request::GetAcl { path: path.into() },
                Request::GetAllChildrenNumber { path: path.into() },
            ],
            TreeLookup::Children { path, after, limit } => {
                let names_max = (*limit).clamp(1, NAMES_MAX);
                let page = ChildrenPageRequest {
                    path: path.into(),
                    after: after.into(),
                    names_max,
                    bytes_max: 0,
                    watch: false,
                };
                vec![Request::Extension(ExtensionRequest::ChildrenPage(page))]
            }
        }
    }

    /// Returns the request frames to execute, without length prefixes.
    pub fn frames(&self) -> Vec<Vec<u8>> {
        let frame = |request: &Request<'_>| {
            let mut frame = Vec::new();
            request.encode_frame(0, &mut frame);
            frame.split_off(4)
        };
        self.requests().iter().map(frame).collect()
    }

    /// Builds the HTTP response from the node's watchers and the responses to
    /// [`TreeLookup::frames`], in the same order.
    pub fn answer(
        &self,
        replies: &[Vec<u8>],
        watchers: &MergedResponse<NodeWatchers>,
    ) -> HttpResponse {
        let with_watchers = |mut found: Value| {
            if matches!(self, TreeLookup::Node { .. }) {
                found["watchers"] = json!(watchers);
            }
            HttpResponse::json(found.to_string())
        };
        self.to_json(replies)
            .map_or_else(|refusal| refusal, with_watchers)
    }

    /// Like [`TreeLookup::answer`], without the watchers.
    pub fn to_json(&self, replies: &[Vec<u8>]) -> Result<Value, HttpResponse> {
        let mut records = Vec::new();
        for (request, reply) in self.requests().iter().zip(replies) {
            records.push(
                decode_response(request.opcode(), reply)
                    .map_err(|code| self.error_response(code))?,
            );
        }
        match &records[..] {
            [
                Response::Data(data, stat),
                Response::Acl(acl, _),
                Response::Number(below),
            ] => {
                let acl: Vec<Value> = acl
                    .iter()
                    .map(|entry| {
                        json!({
                            "perms": entry.perms,
                            "scheme": entry.scheme,
                            "id": entry.id,
                        })
                    })
                    .collect();
                let data = data.map(|data| BASE64_STANDARD.encode(data));
                // JavaScript rounds numbers above 2^53.
                let hex = |zxid: i64| format!("0x{zxid:x}");
                let zxids = json!({ "czxid": hex(stat.czxid), "mzxid": hex(stat.mzxid), "pzxid": hex(stat.pzxid) });
                Ok(json!({
                    "path": self.path(),
                    "data": data,
                    "stat": StatJson::of(stat),
                    "zxids": zxids,
                    "acl": acl,
                    "nodes_below": below,
                }))
            }
            [Response::Page(names, more, stat)] => Ok(json!({
                "names": names.iter().collect::<Vec<_>>(),
                "more": more,
                "total": stat.num_children,
                "pzxid": format!("0x{:x}", stat.pzxid),
                "cversion": stat.cversion,
            })),
            _ => unreachable!("response type does not match the request"),
        }
    }

    fn error_response(&self, refused: Code) -> HttpResponse {
        let path = self.path();
        let (status, why) = match refused {
            Code::NO_NODE => (404, format!("Node {path} does not exist.")),
            Code::NO_AUTH => (403, format!("The ACL of {path} denies read access.")),
            Code::BAD_ARGUMENTS => (400, format!("{path} is not a valid path.")),
            refused => (
                400,
                format!(
                    "Cannot read {path}: the server responded with the error {}.",
                    refused.name()
                ),
            ),
        };
        HttpResponse::refusal(status, &why)
    }
}

/// Decodes a length-prefixed response into its record, or the error code in its header.
fn decode_response(op: i32, reply: &[u8]) -> Result<Response<'_>, Code> {
    let mut reader = JuteReader::new(reply.get(4..).unwrap_or_default());
    let header = ReplyHeader::decode(&mut reader).map_err(|_| Code::MARSHALLING_ERROR)?;
    if header.err != Code::OK {
        return Err(header.err);
    }
    Response::decode(op, &mut reader).map_err(|_| Code::MARSHALLING_ERROR)
}

/// A Stat in JSON. The fields are sorted, like those of a [`Value`].
#[derive(Serialize)]
pub(super) struct StatJson {
    aversion: i32,
    ctime: i64,
    cversion: i32,
    czxid: i64,
    data_length: i32,
    #[serde(serialize_with = "hexadecimal")]
    ephemeral_owner: i64,
    mtime: i64,
    mzxid: i64,
    num_children: i32,
    pzxid: i64,
    version: i32,
}

impl StatJson {
    pub(super) fn of(stat: &Stat) -> StatJson {
        StatJson {
            aversion: stat.aversion,
            ctime: stat.ctime,
            cversion: stat.cversion,
            czxid: stat.czxid,
            data_length: stat.data_length,
            ephemeral_owner: stat.ephemeral_owner,
            mtime: stat.mtime,
            mzxid: stat.mzxid,
            num_children: stat.num_children,
            pzxid: stat.pzxid,
            version: stat.version,
        }
    }
}

fn hexadecimal<S: Serializer>(number: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{number:#x}"))
}

/// Returns the kind of a node with this owner field, and its TTL in milliseconds if it has one.
pub fn kind(owner: i64) -> (Value, Value) {
    let (kind, ttl_ms) = match NodeOwner::of(owner) {
        NodeOwner::None => ("persistent", None),
        NodeOwner::Session(_) => ("ephemeral", None),
        NodeOwner::Container => ("container", None),
        NodeOwner::Ttl(ttl_ms) => ("ttl", Some(ttl_ms)),
    };
    (kind.into(), ttl_ms.into())
}

/// Each server's id with its response to one request, or the reason it did not respond.
pub type ServerResponses<T> = Vec<(u16, Result<T, String>)>;

/// The merged responses of all servers, and the servers that did not respond.
#[derive(Default, Serialize)]
pub struct MergedResponse<T> {
    #[serde(flatten)]
    pub answer: T,
    pub(super) silent: Vec<UnresponsiveServer>,
}

impl<T: Default + Serialize> MergedResponse<T> {
    pub fn of(responses: ServerResponses<T>, merge: fn(&mut T, T)) -> MergedResponse<T> {
        let mut whole = MergedResponse::default();
        for (server, response) in responses {
            match response {
                Ok(part) => merge(&mut whole.answer, part),
                Err(error) => whole.silent.push(UnresponsiveServer { server, error }),
            }
        }
        whole
    }

    pub fn page(&self) -> HttpResponse {
        HttpResponse::json(serde_json::to_string(self).expect("serializable value"))
    }
}

/// A server that did not respond, and the reason.
#[derive(Serialize)]
pub(super) struct UnresponsiveServer {
    pub server: u16,
    error: String,
}

/// Chart data, by server.
#[derive(Default, Serialize)]
pub struct EnsembleHistory {
    servers: Vec<ServerHistory>,
}

#[derive(Serialize)]
struct ServerHistory {
    id: u16,
    points: Vec<HistoryPoint>,
}

impl EnsembleHistory {
    /// Returns one server's points later than `after_ms`; the caller already has the earlier ones.
    pub fn of(id: u16, mut points: Vec<HistoryPoint>, after_ms: i64) -> EnsembleHistory {
        points.retain(|point| point.at_ms > after_ms);
        EnsembleHistory {
            servers: vec![ServerHistory { id, points }],
        }
    }

    pub fn merge(&mut self, other: EnsembleHistory) {
        self.servers.extend(other.servers);
        self.servers.sort_by_key(|chart| chart.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_wire::response;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn a_refusal_names_the_node() {
        let lookup = TreeLookup::Children {
            path: "/a".into(),
            after: String::new(),
            limit: 5,
        };
        assert_eq!(lookup.frames().len(), 1);
        let mut reply = Vec::new();
        response::reply(&mut reply, 0, Zxid(1), Code::NO_NODE);
        let answer = lookup.answer(&[reply], &MergedResponse::default());
        assert_eq!(
            (answer.status, answer.body.as_str()),
            (404, "{\"error\":\"Node /a does not exist.\"}")
        );
    }
}
