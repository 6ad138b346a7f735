//! What the console asks for, as JSON ([openapi.json](openapi.json) describes it): the requests that a page about a node needs, and answers made of what came back. The
//! tree is read as clients read it, with the permissions of whoever looks.
//! Refuses to read anything itself.

use super::findings::{self, Seen};
use super::history::Point;
use super::membership::ListedServer;
use super::web::Answer;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use falconer_wire::code::Code;
use falconer_wire::extension::{Extension, Page};
use falconer_wire::jute::Reader;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use falconer_wire::response::{ReplyHeader, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const NAMES_MAX: i32 = 1000;

/// Watching clients that are named.
pub const WATCHERS_MAX: usize = 50;

/// Clients that hear of what happens to a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Watchers {
    pub total: usize,
    /// Some of them, by session.
    pub clients: Vec<Watcher>,
}

impl Watchers {
    /// Adds those of another thread or server.
    pub fn merge(&mut self, other: Watchers) {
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
    /// It hears of everything below some node above.
    pub from_above: bool,
}

/// What is asked about the tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lookup {
    Node {
        path: String,
    },
    /// Names greater than `after`, in their order.
    Children {
        path: String,
        after: String,
        limit: i32,
    },
}

impl Lookup {
    pub fn path(&self) -> &str {
        match self {
            Lookup::Node { path } | Lookup::Children { path, .. } => path,
        }
    }

    fn requests(&self) -> Vec<Request<'_>> {
        match self {
            Lookup::Node { path } => vec![
                Request::GetData { path: path.into(), watch: false },
                Request::GetAcl { path: path.into() },
                Request::GetAllChildrenNumber { path: path.into() },
            ],
            Lookup::Children { path, after, limit } => {
                let names_max = (*limit).clamp(1, NAMES_MAX);
                let page = Page { path: path.into(), after: after.into(), names_max, bytes_max: 0, watch: false };
                vec![Request::Extension(Extension::ChildrenPage(page))]
            }
        }
    }

    /// The frames to be answered, without their lengths.
    pub fn frames(&self) -> Vec<Vec<u8>> {
        let frame = |request: &Request<'_>| {
            let mut frame = Vec::new();
            request.encode_frame(0, &mut frame);
            frame.split_off(4)
        };
        self.requests().iter().map(frame).collect()
    }

    /// The answer made of the replies to all frames, in their order, and of who hears of the node.
    pub fn answer(&self, replies: &[Vec<u8>], watchers: &Whole<Watchers>) -> Answer {
        let mut records = Vec::new();
        for (request, reply) in self.requests().iter().zip(replies) {
            match record(request.opcode(), reply) {
                Ok(record) => records.push(record),
                Err(refused) => return self.refused(refused),
            }
        }
        match &records[..] {
            [Response::Data(data, stat), Response::Acl(acl, _), Response::Number(below)] => {
                let acl: Vec<Value> =
                    acl.iter().map(|entry| json!({ "perms": entry.perms, "scheme": entry.scheme, "id": entry.id })).collect();
                let data = data.map(|data| BASE64_STANDARD.encode(data));
                Answer::json(
                    json!({ "path": self.path(), "data": data, "stat": shown(stat), "acl": acl, "nodes_below": below, "watchers": watchers })
                        .to_string(),
                )
            }
            [Response::Page(names, more, _)] => {
                Answer::json(json!({ "names": names.iter().collect::<Vec<_>>(), "more": more }).to_string())
            }
            _ => unreachable!("each request has its kind of answer"),
        }
    }

    fn refused(&self, refused: Code) -> Answer {
        let path = self.path();
        let (status, why) = match refused {
            Code::NO_NODE => (404, format!("There is no node {path}.")),
            Code::NO_AUTH => (403, format!("The access control list of {path} does not let you read it.")),
            Code::BAD_ARGUMENTS => (400, format!("{path} is not a path.")),
            refused => (400, format!("{path}: {}", refused.name())),
        };
        Answer::refusal(status, &why)
    }
}

/// The record of a reply with its length, or the error in its header.
fn record(op: i32, reply: &[u8]) -> Result<Response<'_>, Code> {
    let mut reader = Reader::new(reply.get(4..).unwrap_or_default());
    let header = ReplyHeader::decode(&mut reader).map_err(|_| Code::MARSHALLING_ERROR)?;
    if header.err != Code::OK {
        return Err(header.err);
    }
    Response::decode(op, &mut reader).map_err(|_| Code::MARSHALLING_ERROR)
}

fn shown(stat: &Stat) -> Value {
    json!({
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "pzxid": stat.pzxid,
        "ctime": stat.ctime,
        "mtime": stat.mtime,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeral_owner": format!("0x{:x}", stat.ephemeral_owner),
        "data_length": stat.data_length,
        "num_children": stat.num_children,
    })
}

/// All servers of an ensemble and what is wrong with them, as `falconer status --json` has it too.
pub fn ensemble(servers: &[Seen], listed: &[ListedServer]) -> String {
    let findings = findings::findings(servers, listed);
    json!({ "verdict": findings::verdict(servers, &findings), "findings": findings, "servers": servers }).to_string()
}

/// What all servers of an ensemble have answered to one question, each with its number, as far as they have.
pub type Told<T> = Vec<(u16, Result<T, String>)>;

/// The answers made one, and who is missing in it.
#[derive(Default, Serialize)]
pub struct Whole<T> {
    #[serde(flatten)]
    answer: T,
    silent: Vec<Silent>,
}

impl<T: Default + Serialize> Whole<T> {
    pub fn of(told: Told<T>, merge: fn(&mut T, T)) -> Whole<T> {
        let mut whole = Whole::default();
        for (server, told) in told {
            match told {
                Ok(part) => merge(&mut whole.answer, part),
                Err(error) => whole.silent.push(Silent { server, error }),
            }
        }
        whole
    }

    pub fn page(&self) -> Answer {
        Answer::json(serde_json::to_string(self).expect("plain values"))
    }
}

/// Who has not answered, and why.
#[derive(Serialize)]
struct Silent {
    server: u16,
    error: String,
}

/// The points of charts, by server.
#[derive(Default, Serialize)]
pub struct Charts {
    servers: Vec<Chart>,
}

#[derive(Serialize)]
struct Chart {
    id: u16,
    points: Vec<Point>,
}

impl Charts {
    /// Of one server, without what the asker has already.
    pub fn of(id: u16, mut points: Vec<Point>, after_ms: i64) -> Charts {
        points.retain(|point| point.at_ms > after_ms);
        Charts { servers: vec![Chart { id, points }] }
    }

    pub fn merge(&mut self, other: Charts) {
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
        let lookup = Lookup::Children { path: "/a".into(), after: String::new(), limit: 5 };
        assert_eq!(lookup.frames().len(), 1);
        let mut reply = Vec::new();
        response::reply(&mut reply, 0, Zxid(1), Code::NO_NODE);
        let answer = lookup.answer(&[reply], &Whole::default());
        assert_eq!((answer.status, answer.body.as_str()), (404, "{\"error\":\"There is no node /a.\"}"));
    }
}
