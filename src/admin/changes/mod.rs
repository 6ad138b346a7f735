//! Tree writes over HTTP. Translates a method, path, query and body into a client request, and its
//! result into an HTTP response. The caller checks authorization.
//!
//! A write with a precondition becomes a multi that checks the Stat first. A multi cannot contain
//! `setAcl`, so that precondition is compared with the tree just before the write.

mod acl;
mod invalid;
mod precondition;

pub use precondition::SubtreeState;

use super::response::HttpResponse;
use super::web::parameter;
use falconer_core::acl::AuthConfig;
use falconer_tree::{NodeRef, TreeView, path as paths};
use falconer_wire::acl_text::EncodedAcl;
use falconer_wire::code::Code;
use falconer_wire::create_mode::CreateMode;
use falconer_wire::extension::ExtensionRequest;
use falconer_wire::jute::JuteReader;
use falconer_wire::request::{CreateRequest, MultiOps, OPEN_ACL, Request, opcode};
use falconer_wire::response::Response;
use falconer_wire::zxid::Zxid;
use precondition::ExpectedStat;
use serde_json::json;

/// Default limit on the number of nodes that a recursive delete removes.
const NODES_MAX: u32 = 1000;
/// Matches any version of a node.
const ANY_VERSION: i32 = -1;
/// Room in a request for the recursive delete itself and its own check, apart from their paths.
const DELETE_BYTES: usize = 256;
/// Keeps the checks of a subtree below the limit on the operations of a multi.
const CHECKS_BYTES_MAX: usize = 4 << 20;

/// A write to one node, or a recursive delete.
#[derive(Clone, Debug)]
pub struct TreeWrite {
    path: String,
    what: TreeWriteKind,
    /// What the caller has seen of [`TreeWrite::subject`].
    expected: ExpectedStat,
    /// The checks of the subtree, once [`TreeWrite::resolve`] has found them.
    subtree_checks: Vec<(String, ExpectedStat)>,
    /// What to tell the caller if the leader rejects the ACL, for which it gives no reason.
    acl_refusal: Option<String>,
}

#[derive(Clone, Debug)]
enum TreeWriteKind {
    Create {
        data: Vec<u8>,
        mode: CreateMode,
        acl: NewAcl,
    },
    SetData {
        data: Vec<u8>,
        version: i32,
    },
    SetAcl {
        acl: EncodedAcl,
        version: i32,
    },
    Delete {
        version: i32,
    },
    /// Deletes the node and its subtree.
    DeleteAll {
        nodes_max: u32,
        fingerprint: Option<(SubtreeState, String)>,
    },
}

impl TreeWriteKind {
    fn given_acl(&self) -> Option<&EncodedAcl> {
        match self {
            TreeWriteKind::Create {
                acl: NewAcl::Given(acl),
                ..
            }
            | TreeWriteKind::SetAcl { acl, .. } => Some(acl),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
enum NewAcl {
    Given(EncodedAcl),
    /// The server copies it, because a caller without admin permission reads masked ids.
    OfParent,
}

impl TreeWrite {
    /// Parses an HTTP request. Returns `None` for an unknown route or method, and `Some(Err(_))`
    /// for invalid parameters.
    pub fn of(
        method: &str,
        page: &str,
        query: &str,
        body: &[u8],
        auth: &AuthConfig,
    ) -> Option<Result<TreeWrite, String>> {
        let what = match (method, page) {
            ("POST", "/api/node") => parse_create(query, body, auth),
            ("PUT", "/api/node") => version(query).map(|version| TreeWriteKind::SetData {
                data: body.to_vec(),
                version,
            }),
            ("DELETE", "/api/node") => parse_delete(query),
            ("PUT", "/api/acl") => parse_set_acl(query, body, auth),
            _ => return None,
        };
        Some(what.and_then(|what| match parameter(query, "path") {
            path if path.starts_with('/') => Ok(TreeWrite {
                path,
                expected: parse_expected(query, &what)?,
                acl_refusal: what.given_acl().map(|acl| invalid::acl(acl, auth)),
                what,
                subtree_checks: Vec::new(),
            }),
            _ => Err("the path parameter must be an absolute path, such as path=/app".into()),
        }))
    }

    /// Whether [`TreeWrite::resolve`] must run before [`TreeWrite::request`].
    pub fn depends_on_tree(&self) -> bool {
        match &self.what {
            TreeWriteKind::Create { acl, .. } => matches!(acl, NewAcl::OfParent),
            TreeWriteKind::SetAcl { .. } => !self.expected.is_any(),
            TreeWriteKind::DeleteAll { .. } => true,
            TreeWriteKind::SetData { .. } | TreeWriteKind::Delete { .. } => false,
        }
    }

    /// Compares the write with an up-to-date tree, and completes it from there. `may_read` tells
    /// whether the caller may read a node. The request stays within `frame_bytes_max`.
    pub fn resolve(
        mut self,
        view: &TreeView,
        may_read: &dyn Fn(NodeRef<'_>) -> bool,
        frame_bytes_max: usize,
    ) -> Result<TreeWrite, HttpResponse> {
        // A recursive removal would succeed for a missing node, which this API reports.
        let Some(node) = view.find(self.subject()) else {
            return Err(self.error_response(Code::NO_NODE));
        };
        let czxid = node.czxid().into();
        if self.expected.czxid.is_some_and(|wanted| wanted != czxid) {
            return Err(self.error_response(Code::BAD_VERSION));
        }

        let path = &self.path;
        match &mut self.what {
            TreeWriteKind::Create { acl, .. } => {
                *acl = NewAcl::Given(acl::copy(view.acl(node.acl_id())));
                // The parent must still have the copied ACL when the child is created.
                self.expected.czxid = Some(czxid);
                self.expected.aversion.get_or_insert(node.aversion());
            }
            TreeWriteKind::DeleteAll {
                nodes_max,
                fingerprint: seen,
            } => {
                let nodes = node.descendants().saturating_add(1);
                // A limit of 0 deletes a leaf, as in the client protocol.
                if nodes > (*nodes_max).max(1) {
                    let why = format!(
                        "Nothing was deleted: the subtree of {path} has {nodes} nodes, and the \
                         request allows {nodes_max}."
                    );
                    return Err(HttpResponse::refusal(409, &why));
                }
                let Some((state, seen)) = seen else {
                    return Ok(self);
                };
                if *seen != state.fingerprint(node) {
                    let why = match state {
                        SubtreeState::Nodes => {
                            format!("Nodes below {path} have been created or deleted.")
                        }
                        SubtreeState::Contents => format!("The subtree of {path} has changed."),
                    };
                    return Err(HttpResponse::refusal(409, &why));
                }
                // The checks do not notice a new child of a leaf, but this count does.
                *nodes_max = nodes;
                let bytes_max = frame_bytes_max
                    .saturating_sub(DELETE_BYTES + 2 * path.len())
                    .min(CHECKS_BYTES_MAX);
                self.subtree_checks =
                    precondition::subtree_checks(node, *state, may_read, bytes_max);
            }
            _ => {}
        }
        Ok(self)
    }

    /// Returns the node that the precondition refers to: for a create, that is the parent.
    fn subject(&self) -> &str {
        match self.what {
            TreeWriteKind::Create { .. } => self.parent(),
            _ => &self.path,
        }
    }

    fn parent(&self) -> &str {
        paths::parent(&self.path).unwrap_or(paths::ROOT)
    }

    /// Returns the checks that precede the write in a multi.
    fn checks(&self) -> Vec<Request<'_>> {
        if matches!(self.what, TreeWriteKind::SetAcl { .. }) {
            return Vec::new();
        }
        let own = (!self.expected.is_any()).then(|| self.expected.check(self.subject()));
        let below = self
            .subtree_checks
            .iter()
            .map(|(path, expected)| expected.check(path));
        own.into_iter().chain(below).collect()
    }

    /// Returns the equivalent client request. A multi is encoded in `buffer`.
    pub fn request<'a>(&'a self, buffer: &'a mut Vec<u8>) -> Request<'a> {
        let mut ops = self.checks();
        if ops.is_empty() {
            return self.write();
        }
        ops.push(self.write());
        *buffer = MultiOps::encode_ops(&ops);
        Request::Multi(MultiOps::from_encoded(buffer).expect("a multi allows these operations"))
    }

    fn write(&self) -> Request<'_> {
        let path = self.path.as_str().into();
        match &self.what {
            TreeWriteKind::Create { data, mode, acl } => {
                let NewAcl::Given(acl) = acl else {
                    unreachable!("`resolve` has copied the parent's ACL")
                };
                let create = CreateRequest {
                    path,
                    data: Some(data),
                    acl: acl.list(),
                    mode: *mode,
                };
                if *mode == CreateMode::Container {
                    Request::CreateContainer(create)
                } else {
                    Request::Create2(create)
                }
            }
            TreeWriteKind::SetData { data, version } => Request::SetData {
                path,
                data: Some(data),
                version: *version,
            },
            TreeWriteKind::SetAcl { acl, version } => Request::SetAcl {
                path,
                acl: acl.list(),
                version: *version,
            },
            TreeWriteKind::Delete { version } => Request::Delete {
                path,
                version: *version,
            },
            TreeWriteKind::DeleteAll { nodes_max, .. } => {
                Request::Extension(ExtensionRequest::RemoveRecursive {
                    path,
                    nodes_max: *nodes_max,
                })
            }
        }
    }

    /// Describes the change for the server log.
    pub fn description(&self) -> String {
        let path = &self.path;
        match &self.what {
            TreeWriteKind::Create { .. } => format!("creates {path}"),
            TreeWriteKind::SetData { data, .. } => format!("sets {path} to {} bytes", data.len()),
            TreeWriteKind::SetAcl { acl, .. } => {
                format!("sets the ACL of {path} to {}", acl::for_log(acl))
            }
            TreeWriteKind::Delete { .. } => format!("deletes {path}"),
            TreeWriteKind::DeleteAll { .. } => format!("deletes {path} recursively"),
        }
    }

    /// Builds the HTTP response from the server's response record or error code.
    pub fn answer(&self, reply: Result<&[u8], Code>) -> HttpResponse {
        let path = &self.path;
        match reply.and_then(|body| self.decode(body)) {
            Ok(Response::Created(path, _) | Response::Path(path)) => HttpResponse {
                status: 201,
                ..HttpResponse::json(json!({ "path": path }).to_string())
            },
            // Only `setAcl` can get here, because no check accompanies it.
            Ok(Response::Stat(stat))
                if self.expected.czxid.is_some_and(|seen| seen != stat.czxid) =>
            {
                let why = format!(
                    "{path} was replaced during the write, and the new node has received this \
                     ACL. Check its ACL now."
                );
                HttpResponse::refusal(500, &why)
            }
            Ok(_) => HttpResponse::json(json!({ "path": path }).to_string()),
            Err(code) => self.error_response(code),
        }
    }

    /// Returns the result of the write, or the error of the operation that failed.
    fn decode<'a>(&self, body: &'a [u8]) -> Result<Response<'a>, Code> {
        let op = if self.checks().is_empty() {
            self.write().opcode()
        } else {
            opcode::MULTI
        };
        let response = Response::decode(op, &mut JuteReader::new(body))
            .map_err(|_| Code::MARSHALLING_ERROR)?;
        let Response::Multi(mut ops) = response else {
            return Ok(response);
        };
        // The operations before the one that failed report OK as their error.
        let failure = ops.iter().enumerate().find_map(|(index, op)| {
            let code = *op.result.as_ref().err()?;
            (code != Code::OK).then_some((index, code))
        });
        let write_index = ops.len().saturating_sub(1);
        let subtree_checks = write_index.saturating_sub(self.subtree_checks.len())..write_index;
        match failure {
            // The node existed and was readable in `resolve`, so the subtree has changed since.
            Some((index, Code::NO_NODE | Code::NO_AUTH)) if subtree_checks.contains(&index) => {
                Err(Code::BAD_VERSION)
            }
            Some((_, code)) => Err(code),
            None => ops.pop().ok_or(Code::MARSHALLING_ERROR)?.result,
        }
    }

    fn error_response(&self, code: Code) -> HttpResponse {
        let path = &self.path;
        let parent = self.parent();
        let (status, why) = match (code, &self.what) {
            (Code::NO_NODE, TreeWriteKind::Create { .. }) => {
                (404, format!("Parent node {parent} does not exist."))
            }
            (Code::NO_NODE, _) => (404, format!("Node {path} does not exist.")),
            (Code::NO_AUTH, _) => (
                403,
                format!("The ACL of {path} or {parent} denies this operation."),
            ),
            (Code::BAD_VERSION, _) => (
                409,
                format!("Version mismatch: {} has been modified.", self.subject()),
            ),
            (Code::NODE_EXISTS, _) => (409, format!("Node {path} already exists.")),
            (Code::NOT_EMPTY, TreeWriteKind::DeleteAll { .. }) => (
                409,
                format!(
                    "Nothing was deleted: the subtree of {path} is too large for one transaction, \
                     or has just grown. `falconer delete -r` deletes a subtree of any size."
                ),
            ),
            (Code::NOT_EMPTY, _) => (409, format!("{path} has children.")),
            (Code::NO_CHILDREN_FOR_EPHEMERALS, _) => (
                409,
                format!("{parent} is ephemeral and cannot have children."),
            ),
            (Code::INVALID_ACL, _) => {
                let of_parent = || format!("This server does not accept the ACL of {parent}.");
                (400, self.acl_refusal.clone().unwrap_or_else(of_parent))
            }
            (Code::QUOTA_EXCEEDED, _) => (409, format!("The quota of {path} is exceeded.")),
            (Code::NOT_READ_ONLY, _) => (503, "This server is in read-only mode.".into()),
            (Code::BAD_ARGUMENTS, _) => (400, self.why_bad_arguments()),
            (Code::SYSTEM_ERROR, _) => (
                400,
                format!(
                    "{path} was not changed, because the ensemble has reached a limit, such as \
                     that of its memory or disk. The leader's log names the limit."
                ),
            ),
            (code, _) => (
                400,
                format!(
                    "{path} was not changed: the server responded with the error {}. Its log may \
                     name the cause.",
                    code.name()
                ),
            ),
        };
        HttpResponse::refusal(status, &why)
    }

    /// The protocol has one error code for these causes.
    fn why_bad_arguments(&self) -> String {
        let path = &self.path;
        match self.what {
            _ if !paths::validate(path) => invalid::path(path),
            TreeWriteKind::Delete { .. } | TreeWriteKind::DeleteAll { .. }
                if paths::is_special(path) =>
            {
                format!("{path} is a system node, and cannot be deleted.")
            }
            TreeWriteKind::SetData { .. } if path == paths::CONFIG => {
                format!("{path} holds the membership. Change it with `falconer members`.")
            }
            _ => format!(
                "The change of {path} is too large for one request. The limit is the setting \
                 client.frame_bytes_max."
            ),
        }
    }
}

/// Parses a create. Ephemeral nodes are not supported, because they would be deleted as soon as the
/// request ends.
fn parse_create(query: &str, body: &[u8], auth: &AuthConfig) -> Result<TreeWriteKind, String> {
    let mode = match parameter(query, "kind").as_str() {
        "" | "persistent" => CreateMode::Persistent,
        "sequential" => CreateMode::PersistentSequential,
        "container" => CreateMode::Container,
        other => {
            return Err(format!(
                "invalid kind={other}: expected persistent, sequential or container"
            ));
        }
    };
    let acl = match parameter(query, "acl").as_str() {
        "" => NewAcl::Given(EncodedAcl::of(&OPEN_ACL)),
        "parent" => NewAcl::OfParent,
        text => NewAcl::Given(acl::parse(text, auth)?),
    };
    Ok(TreeWriteKind::Create {
        data: body.to_vec(),
        mode,
        acl,
    })
}

fn parse_delete(query: &str) -> Result<TreeWriteKind, String> {
    match parameter(query, "below").as_str() {
        "" | "false" => version(query).map(|version| TreeWriteKind::Delete { version }),
        "true" => Ok(TreeWriteKind::DeleteAll {
            nodes_max: number(query, "nodes_max")?.unwrap_or(NODES_MAX),
            fingerprint: parse_fingerprint(query),
        }),
        other => Err(format!(
            "invalid below={other}: expected true (delete recursively) or false"
        )),
    }
}

/// The fingerprint of the contents covers the other one, and so takes precedence.
fn parse_fingerprint(query: &str) -> Option<(SubtreeState, String)> {
    let given = [
        (
            SubtreeState::Contents,
            parameter(query, "content_fingerprint"),
        ),
        (SubtreeState::Nodes, parameter(query, "fingerprint")),
    ];
    given.into_iter().find(|(_, text)| !text.is_empty())
}

fn parse_set_acl(query: &str, body: &[u8], auth: &AuthConfig) -> Result<TreeWriteKind, String> {
    let text = std::str::from_utf8(body)
        .map_err(|_| "the body must be an ACL such as world:anyone:r,digest:ann:HASH:cdrwa")?;
    Ok(TreeWriteKind::SetAcl {
        acl: acl::parse(text.trim(), auth)?,
        version: version(query)?,
    })
}

fn parse_expected(query: &str, what: &TreeWriteKind) -> Result<ExpectedStat, String> {
    let mut expected = ExpectedStat::default();
    match what {
        TreeWriteKind::Create { .. } => {
            expected.czxid = zxid(query, "parent_czxid")?;
            expected.aversion = number(query, "parent_aversion")?;
        }
        TreeWriteKind::SetAcl { .. } => expected.czxid = zxid(query, "czxid")?,
        _ => {
            expected.czxid = zxid(query, "czxid")?;
            expected.mzxid = zxid(query, "mzxid")?;
            expected.aversion = number(query, "aversion")?;
        }
    }
    // Unlike the other writes, a recursive removal has no version field.
    if matches!(what, TreeWriteKind::DeleteAll { .. }) {
        expected.version = Some(version(query)?).filter(|version| *version != ANY_VERSION);
    }
    Ok(expected)
}

fn version(query: &str) -> Result<i32, String> {
    Ok(number(query, "version")?.unwrap_or(ANY_VERSION))
}

fn number<N: std::str::FromStr>(query: &str, name: &str) -> Result<Option<N>, String> {
    match parameter(query, name).as_str() {
        "" => Ok(None),
        text => text
            .parse()
            .map(Some)
            .map_err(|_| format!("invalid {name}={text}: not an integer, or out of range")),
    }
}

fn zxid(query: &str, name: &str) -> Result<Option<i64>, String> {
    match parameter(query, name).as_str() {
        "" => Ok(None),
        text => text
            .strip_prefix("0x")
            .and_then(|digits| Zxid::from_hex(digits).ok())
            .map(|zxid| Some(zxid.into()))
            .ok_or_else(|| {
                format!("invalid {name}={text}: expected a zxid in hex, such as 0x100000007")
            }),
    }
}

#[cfg(test)]
mod tests;
