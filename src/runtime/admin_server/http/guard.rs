//! Checks a request against the right that its route declares, and against the browser guards.
//! Denied requests are audited.

use super::application::{ApplicationLogin, CertificateRule};
use super::listener::Connection;
use super::{HttpState, Outcome};
use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN};
use axum::http::request::Parts;
use falconer_admin::web::HttpResponse;
use falconer_admin::{commands, web};
use falconer_auth::digest_user::shown_user;
use falconer_config::rights::Right;
use falconer_core::acl::identities::Identities;
use falconer_core::acl::schemes::OPERATOR;
use falconer_core::acl::{perm, permits};
use falconer_tree::path;
use falconer_wire::record::{Acl, AuthId};
use http_body_util::{BodyExt, Limited};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

const CROSS_ORIGIN: &str = "cross-origin requests are not allowed";
const NEEDS_HTTPS: &str = "Clients of this server must use TLS, so this route needs HTTPS. Enable \
    it with admin.https or admin.https_only.";
const NEEDS_LOGIN: &str = "Sign in to do this.";
const NEEDS_CERTIFICATE: &str = "Sign in as an operator, or present a client certificate. The \
    admin port requests one only with admin.need_certificate.";
const NEEDS_REMOTE_LOGIN: &str = "Sign in to read nodes from another host. A server allows it \
    without credentials only with admin.anonymous_reads=true.";
/// Stands for a path that the caller may not see.
const PROTECTED: &str = "(protected)";
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that has the right that its route needs. Handlers take nothing else.
pub(super) struct Call {
    pub state: Arc<HttpState>,
    pub peer: SocketAddr,
    /// An operator's identities, or with [`Right::Client`] those of an application's certificate.
    pub ids: Vec<AuthId>,
    /// With [`Right::Client`], an application's password, which is not verified yet.
    pub login: Option<ApplicationLogin>,
    /// The caller is on another host and has no certificate, and the server neither enforces
    /// authentication nor allows anonymous reads. An ACL entry for everyone does not include it.
    pub is_stranger: bool,
    /// Without the `Authorization` header, so that no handler can print a credential.
    pub head: Parts,
    body: Mutex<Body>,
}

impl Call {
    pub(super) async fn admit(
        state: Arc<HttpState>,
        connection: &Connection,
        right: Right,
        request: Request,
    ) -> Outcome<Call> {
        let (mut head, body) = request.into_parts();
        let credentials = head.headers.remove(AUTHORIZATION);
        let is_local = connection.peer.ip().is_loopback() && !is_forwarded(&head.headers);
        let is_stranger = !is_local
            && !connection.has_certificate()
            && !state.enforces_authentication
            && !state.config.anonymous_reads;
        let mut call = Call {
            state,
            peer: connection.peer,
            ids: Vec::new(),
            login: None,
            is_stranger,
            head,
            body: Mutex::new(body),
        };
        if let Err(refusal) = check_origin(&call.head, right, connection.listener.address.ip()) {
            if !matches!(right, Right::Status | Right::Reset) {
                call.audit_denial();
            }
            return Err(call.refuse(refusal));
        }
        let is_enforced = call.state.enforces_authentication;
        let has_credentials = credentials.is_some();
        let credentials = credentials
            .as_ref()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        let credentials = credentials.as_deref();
        let needs_https = call.state.enforces_encryption && connection.is_exposed();
        let needs_login = match right {
            Right::Probe | Right::Status | Right::Reset => false,
            Right::Metrics => is_enforced && has_credentials && !needs_https,
            _ if needs_https => {
                call.audit_denial();
                return Err(call.refuse(HttpResponse::refusal(403, NEEDS_HTTPS)));
            }
            Right::Read | Right::Client if is_stranger && !has_credentials => {
                call.audit_denial();
                return Err(call.refuse(HttpResponse::refusal(401, NEEDS_REMOTE_LOGIN)));
            }
            Right::Client => {
                return match call.identify_client(connection, credentials).await {
                    Ok(()) => Ok(call),
                    Err(refusal) => Err(call.refuse(refusal)),
                };
            }
            Right::Local => is_enforced || !is_local,
            Right::Paths | Right::Read => is_enforced || has_credentials,
            Right::Operator | Right::Backup | Right::Restore => true,
        };
        if needs_login {
            match call.log_in(credentials, right).await {
                Ok(ids) => call.ids = ids,
                // A proxy in front of the port may add its own credentials.
                Err(_) if right == Right::Metrics => {}
                Err(refusal) => return Err(call.refuse(refusal)),
            }
        }
        let disabled = match right {
            Right::Backup if !call.state.config.snapshot_enabled => "snapshot",
            Right::Restore if !call.state.config.restore_enabled => "restore",
            _ => return Ok(call),
        };
        call.audit_denial();
        let why = format!("This route is disabled by admin.{disabled}.enabled=false.");
        // ZooKeeper's AdminServer responds with 503.
        let as_command = HttpResponse {
            status: 503,
            ..HttpResponse::json(commands::failed(disabled, &why))
        };
        Err(call.refuse(if call.command_name().is_some() {
            as_command
        } else {
            HttpResponse::refusal(403, &why)
        }))
    }

    /// Gives an operator its rights, and any other caller the credentials that it would have on the
    /// client port.
    async fn identify_client(
        &mut self,
        connection: &Connection,
        credentials: Option<&str>,
    ) -> Outcome<()> {
        if let Some(header) = credentials {
            // An operator's wrong password must be an error, not a feed that omits protected nodes.
            let root = self.root_acl().await?;
            let names_operator = self.state.operators.names_operator(header, &root);
            self.login = ApplicationLogin::parse(header).filter(|_| !names_operator);
            if self.login.is_none() {
                self.ids = self.log_in(credentials, Right::Client).await?;
                return Ok(());
            }
        }

        let why = match (connection.certified_name(), self.state.certificates) {
            (Some(name), CertificateRule::Optional | CertificateRule::Required) => {
                self.ids = self.state.operators.auth().schemes.of_certificate(name);
                return Ok(());
            }
            // The client port enforces this in its handshake, so the shard would not notice.
            (None, CertificateRule::Required) => NEEDS_CERTIFICATE,
            _ if self.state.enforces_authentication && self.login.is_none() => NEEDS_LOGIN,
            _ => return Ok(()),
        };
        self.audit_denial();
        Err(HttpResponse::refusal(401, why))
    }

    /// Returns a copy, because a throttled login must not keep an old version of the tree in memory.
    async fn root_acl(&self) -> Outcome<Vec<Acl>> {
        let view = self.state.view().await?;
        let root = view.find(path::ROOT).expect("the root always exists");
        Ok(view.acl(root.acl_id()).to_vec())
    }

    /// Returns an operator's identities. The diagnostic routes, and a backup that may be stale,
    /// accept the token and the super user even while there is no leader.
    async fn log_in(&self, credentials: Option<&str>, right: Right) -> Outcome<Vec<AuthId>> {
        let needs_leader = match right {
            Right::Metrics | Right::Paths | Right::Local => false,
            _ if self.head.uri.path() == "/settings" => false,
            _ => self.head.uri.path() != "/backup" || self.parameter("stale") != "true",
        };
        let root = match self.root_acl().await {
            Err(unavailable) if needs_leader => return Err(unavailable),
            root => root,
        };
        let Some(credentials) = credentials else {
            self.audit_denial();
            return Err(HttpResponse::refusal(401, NEEDS_LOGIN));
        };
        if let Some(ids) = self
            .state
            .operators
            .log_in(
                credentials,
                self.peer.ip(),
                root.as_deref().unwrap_or_default(),
            )
            .await
        {
            return Ok(ids);
        }
        self.audit_denial();
        root.and(Err(HttpResponse::refusal(
            401,
            "The credentials are wrong, or the user has no operator rights.",
        )))
    }

    fn refuse(&self, refusal: HttpResponse) -> HttpResponse {
        tokio::spawn(discard(self.take_body()));
        refusal
    }

    /// Returns the part of the URL path that follows `admin.command_path`.
    pub(super) fn command_name(&self) -> Option<&str> {
        self.head
            .uri
            .path()
            .strip_prefix(&self.state.config.command_path)?
            .strip_prefix('/')
    }

    pub(super) fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }

    /// Returns a query parameter, or an empty string if it is absent.
    pub(super) fn parameter(&self, name: &str) -> String {
        web::parameter(self.query(), name)
    }

    pub(super) fn take_body(&self) -> Body {
        std::mem::take(&mut self.body.lock().expect("the lock is not poisoned"))
    }

    /// Reads a body of at most one client request's size.
    pub(super) async fn read_body(&self) -> Outcome<Bytes> {
        match timeout(
            self.state.idle_timeout(),
            Limited::new(self.take_body(), self.state.body_bytes_max).collect(),
        )
        .await
        {
            Ok(Ok(body)) => Ok(body.to_bytes()),
            Ok(Err(_)) => Err(HttpResponse::refusal(
                413,
                "The request body exceeds client.frame_bytes_max.",
            )),
            Err(_) => Err(HttpResponse::refusal(
                408,
                "The request body did not arrive within admin.idle_timeout_ms.",
            )),
        }
    }

    /// Returns the caller's name, or an empty string for an anonymous caller.
    pub(super) fn user(&self) -> &str {
        self.ids
            .iter()
            .map(|id| shown_user(&id.id))
            .find(|name| !name.is_empty())
            .unwrap_or_default()
    }

    /// Returns a function that replaces a path unless the caller could find it by listing its
    /// ancestors.
    pub(super) async fn path_mask(&self) -> impl Fn(&mut String) + Send + use<> {
        let state = self.state.clone();
        let is_operator = self.ids.iter().any(|id| id.scheme == OPERATOR);
        // A stranger may list no node, so without a view every path is hidden.
        let view = if is_operator || self.is_stranger {
            None
        } else {
            state.view().await.ok()
        };
        move |path| {
            let is_visible = view.as_ref().is_some_and(|view| {
                let mut ancestors = path
                    .match_indices('/')
                    .map(|(at, _)| view.find(&path[..at.max(1)]));
                // An ancestor that no longer exists may have been protected.
                ancestors.all(|node| {
                    node.is_some_and(|node| {
                        permits(
                            state.operators.auth(),
                            view.acl(node.acl_id()),
                            perm::READ,
                            &Identities::default(),
                        )
                    })
                })
            });
            if !is_operator && !is_visible && path.starts_with('/') {
                *path = PROTECTED.into();
            }
        }
    }

    fn audit_denial(&self) {
        self.audit("http", &[], false);
    }

    /// Writes a line to the audit log, with the route and the node that the request names.
    pub(super) fn audit(&self, operation: &str, details: &[(&str, &str)], is_success: bool) {
        let Some(audit) = &self.state.server.audit else {
            return;
        };
        let ip = self.peer.ip().to_string();
        let route = format!("{} {}", self.head.method, self.head.uri.path());
        let znode = self.parameter("path");
        let mut fields = vec![
            ("session", "0x0"),
            ("user", self.user()),
            ("ip", &ip),
            ("operation", operation),
        ];
        fields.extend((!znode.is_empty()).then_some(("znode", &*znode)));
        fields.extend(details);
        fields.extend([
            ("route", &*route),
            ("result", if is_success { "success" } else { "failure" }),
        ]);
        audit.record(&fields, self.state.server.now().wall_ms);
    }
}

/// Drains an unwanted request body for a limited time. A client that is still sending when the
/// connection closes misses the response.
pub(super) async fn discard(mut body: Body) {
    let _ = timeout(DISCARD_TIMEOUT, async {
        while let Some(Ok(_)) = body.frame().await {}
    })
    .await;
}

/// Keeps other web sites from using the port through an operator's browser.
fn check_origin(head: &Parts, right: Right, listener: IpAddr) -> Outcome<()> {
    let headers = &head.headers;
    let is_rebound = listener.is_loopback() && !names_loopback(headers);
    let is_change = !matches!(head.method, Method::GET | Method::HEAD);
    Err(match right {
        Right::Probe | Right::Metrics => return Ok(()),
        Right::Operator | Right::Restore
            if is_change && (is_rebound || is_cross_origin(headers)) =>
        {
            HttpResponse::refusal(403, CROSS_ORIGIN)
        }
        _ if is_rebound => HttpResponse::text(
            403,
            "host name not allowed: use localhost or 127.0.0.1 in the URL\n",
        ),
        Right::Reset if is_cross_origin(headers) => {
            HttpResponse::text(403, format!("{CROSS_ORIGIN}\n"))
        }
        Right::Local if headers.contains_key(ORIGIN) => {
            HttpResponse::text(403, "the log level cannot be changed from a browser\n")
        }
        _ => return Ok(()),
    })
}

/// Whether the `Host` header is absent, an IP address or `localhost`. This prevents DNS rebinding:
/// a foreign site can resolve its name to this machine and read the responses, but its requests
/// carry that name.
fn names_loopback(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else {
        return true;
    };
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Whether a proxy has passed the request on. Its caller may be anywhere, and so may the author of
/// the header, whose value therefore does not count.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.keys().map(HeaderName::as_str).any(|name| {
        matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-")
    })
}

/// Whether this is a cross-origin request from a browser.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let is_foreign =
        |origin: &str| origin.split_once("://").map(|(_, host)| host) != header("host");
    header("sec-fetch-site").is_some_and(|site| !matches!(site, "same-origin" | "none"))
        || header("origin").is_some_and(is_foreign)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_listener_rejects_a_foreign_host_name() {
        let (head, ()) = Request::post("/")
            .header(HOST, "zk1.example")
            .body(())
            .unwrap()
            .into_parts();
        let check = |listener: [u8; 4]| {
            check_origin(&head, Right::Operator, listener.into()).map_err(|refusal| refusal.status)
        };
        assert_eq!(check([0; 4]), Ok(()));
        assert_eq!(check([127, 0, 0, 1]), Err(403));
    }
}
