//! Tree writes over HTTP. Translates a method, path, query and body into a client request, and its result into an HTTP response. The caller
//! checks authorization.

use super::web::{Answer, parameter};
use falconer_wire::acl_text::{self, Encoded};
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::Extension;
use falconer_wire::jute::Reader;
use falconer_wire::request::{Create, OPEN_ACL, Request};
use falconer_wire::response::Response;
use serde_json::json;

/// Default limit on the number of nodes that a recursive delete removes.
const NODES_MAX: u32 = 1000;
/// Matches any version of a node.
const ANY_VERSION: i32 = -1;

/// A write to one node, or a recursive delete.
#[derive(Clone, Debug)]
pub struct Change {
    path: String,
    what: What,
}

#[derive(Clone, Debug)]
enum What {
    Create {
        data: Vec<u8>,
        mode: CreateMode,
        acl: Option<Encoded>,
    },
    SetData {
        data: Vec<u8>,
        version: i32,
    },
    SetAcl {
        acl: Encoded,
        version: i32,
    },
    Delete {
        version: i32,
    },
    /// Deletes the node and its subtree.
    DeleteAll {
        nodes_max: u32,
    },
}

impl Change {
    /// Parses an HTTP request. Returns `None` for an unknown route or method, and `Some(Err(_))` for invalid parameters.
    pub fn of(method: &str, page: &str, query: &str, body: &[u8]) -> Option<Result<Change, String>> {
        let what = match (method, page) {
            ("POST", "/api/node") => creation(query, body),
            ("PUT", "/api/node") => number(query, "version", ANY_VERSION).map(|version| What::SetData { data: body.to_vec(), version }),
            ("DELETE", "/api/node") => deletion(query),
            ("PUT", "/api/acl") => new_acl(query, body),
            _ => return None,
        };
        Some(what.and_then(|what| match parameter(query, "path") {
            path if path.starts_with('/') => Ok(Change { path, what }),
            _ => Err("the path parameter must be an absolute path, such as path=/app".into()),
        }))
    }

    /// Returns the equivalent client request.
    pub fn request(&self) -> Request<'_> {
        let path = self.path.as_str().into();
        match &self.what {
            What::Create { data, mode, acl } => {
                let acl = acl.as_ref().map_or(OPEN_ACL, Encoded::list);
                let create = Create { path, data: Some(data), acl, mode: *mode };
                if *mode == CreateMode::Container { Request::CreateContainer(create) } else { Request::Create2(create) }
            }
            What::SetData { data, version } => Request::SetData { path, data: Some(data), version: *version },
            What::SetAcl { acl, version } => Request::SetAcl { path, acl: acl.list(), version: *version },
            What::Delete { version } => Request::Delete { path, version: *version },
            What::DeleteAll { nodes_max } => Request::Extension(Extension::RemoveRecursive { path, nodes_max: *nodes_max }),
        }
    }

    /// Describes the change for the server log.
    pub fn told(&self) -> String {
        let path = &self.path;
        match &self.what {
            What::Create { .. } => format!("creates {path}"),
            What::SetData { data, .. } => format!("sets {path} to {} bytes", data.len()),
            What::SetAcl { acl, .. } => format!("sets the ACL of {path} to {}", acl_text::text(&acl.list()).join(",")),
            What::Delete { .. } => format!("deletes {path}"),
            What::DeleteAll { .. } => format!("deletes {path} recursively"),
        }
    }

    /// Builds the HTTP response from the server's response record or error code.
    pub fn answer(&self, reply: Result<&[u8], Code>) -> Answer {
        match reply.and_then(|body| Response::decode(self.request().opcode(), &mut Reader::new(body)).map_err(|_| Code::MARSHALLING_ERROR))
        {
            Ok(Response::Created(path, _)) => Answer { status: 201, ..Answer::json(json!({ "path": path }).to_string()) },
            Ok(_) => Answer::json(json!({ "path": self.path }).to_string()),
            Err(refused) => self.refused(refused),
        }
    }

    fn refused(&self, refused: Code) -> Answer {
        let path = &self.path;
        let parent = path.rsplit_once('/').map_or("/", |(parent, _)| if parent.is_empty() { "/" } else { parent });
        let (status, why) = match refused {
            Code::NO_NODE if matches!(self.what, What::Create { .. }) => (404, format!("Parent node {parent} does not exist.")),
            Code::NO_NODE => (404, format!("Node {path} does not exist.")),
            Code::NO_AUTH => (403, format!("The ACL of {path} or {parent} denies this operation.")),
            Code::BAD_VERSION => (409, format!("Version mismatch: {path} has been modified.")),
            Code::NODE_EXISTS => (409, format!("Node {path} already exists.")),
            Code::NOT_EMPTY if matches!(self.what, What::DeleteAll { .. }) => {
                (409, format!("The subtree of {path} has more nodes than nodes_max allows."))
            }
            Code::NOT_EMPTY => (409, format!("{path} has children.")),
            Code::NO_CHILDREN_FOR_EPHEMERALS => (409, format!("{parent} is ephemeral and cannot have children.")),
            Code::INVALID_ACL => (400, "The ACL is invalid.".into()),
            Code::QUOTA_EXCEEDED => (409, format!("The quota of {path} is exceeded.")),
            Code::NOT_READ_ONLY => (503, "This server is in read-only mode.".into()),
            refused => (400, format!("{path}: {}", refused.name())),
        };
        Answer::refusal(status, &why)
    }
}

/// Parses a create. Ephemeral nodes are not supported, because they would be deleted as soon as the request ends.
fn creation(query: &str, body: &[u8]) -> Result<What, String> {
    let mode = match parameter(query, "kind").as_str() {
        "" | "persistent" => CreateMode::Persistent,
        "sequential" => CreateMode::PersistentSequential,
        "container" => CreateMode::Container,
        other => return Err(format!("invalid kind={other}: expected persistent, sequential or container")),
    };
    let acl = match parameter(query, "acl").as_str() {
        "" => None,
        text => Some(acl_text::encoded(text)?),
    };
    Ok(What::Create { data: body.to_vec(), mode, acl })
}

fn deletion(query: &str) -> Result<What, String> {
    match parameter(query, "below").as_str() {
        "" | "false" => number(query, "version", ANY_VERSION).map(|version| What::Delete { version }),
        "true" => number(query, "nodes_max", NODES_MAX).map(|nodes_max| What::DeleteAll { nodes_max }),
        other => Err(format!("invalid below={other}: expected true (delete recursively) or false")),
    }
}

fn new_acl(query: &str, body: &[u8]) -> Result<What, String> {
    let text = std::str::from_utf8(body).map_err(|_| "the body must be an ACL such as world:anyone:r,digest:ann:HASH:cdrwa")?;
    Ok(What::SetAcl { acl: acl_text::encoded(text.trim())?, version: number(query, "version", ANY_VERSION)? })
}

fn number<N: std::str::FromStr>(query: &str, name: &str, otherwise: N) -> Result<N, String> {
    match parameter(query, name).as_str() {
        "" => Ok(otherwise),
        text => text.parse().map_err(|_| format!("invalid {name}={text}: not an integer, or out of range")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(method: &str, page: &str, query: &str, body: &str) -> String {
        match Change::of(method, page, query, body.as_bytes()) {
            Some(Ok(change)) => format!("{} {:?}", change.request().opcode(), change.told()),
            Some(Err(why)) => why,
            None => "nothing".into(),
        }
    }

    #[test]
    fn methods_are_changes() {
        let cases = [
            ("POST", "/api/node", "path=%2Fa", "x", r#"15 "creates /a""#),
            ("POST", "/api/node", "path=/a&kind=container", "", r#"19 "creates /a""#),
            ("POST", "/api/node", "path=/a&kind=ephemeral", "", "invalid kind=ephemeral: expected persistent, sequential or container"),
            ("PUT", "/api/node", "path=/a&version=3", "xyz", r#"5 "sets /a to 3 bytes""#),
            ("PUT", "/api/node", "path=/a&version=x", "", "invalid version=x: not an integer, or out of range"),
            ("PUT", "/api/node", "", "", "the path parameter must be an absolute path, such as path=/app"),
            ("PUT", "/api/acl", "path=/a", "world:anyone:r\n", r#"7 "sets the ACL of /a to world:anyone:r""#),
            ("DELETE", "/api/node", "path=/a", "", r#"2 "deletes /a""#),
            ("DELETE", "/api/node", "path=/a&below=true", "", r#"503 "deletes /a recursively""#),
            ("DELETE", "/api/acl", "path=/a", "", "nothing"),
        ];
        for (method, page, query, body, wanted) in cases {
            assert_eq!(told(method, page, query, body), wanted, "{method} {page} {query}");
        }
    }

    #[test]
    fn refusals_say_what_is_in_the_way() {
        let change = Change::of("POST", "/api/node", "path=/a/b", b"").unwrap().unwrap();
        let answer = change.answer(Err(Code::NO_NODE));
        assert_eq!((answer.status, answer.body.as_str()), (404, r#"{"error":"Parent node /a does not exist."}"#));
        assert_eq!(change.answer(Err(Code::NODE_EXISTS)).status, 409);
    }
}
