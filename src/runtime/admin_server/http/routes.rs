//! The route table. Every route declares the right that it needs, and its handler can be reached
//! only through [`Call::admit`].

use super::guard::Call;
use super::listener::Connection;
use super::{HttpState, downloads, edits, ensemble, feed, pages, restore, sessions, tree};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::ALLOW;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use falconer_admin::commands::{self, RequiredBody};
use falconer_admin::web::{self, AdminDownload, HttpResponse, Page};
use falconer_config::rights::Right;
use http_body_util::BodyExt;
use std::pin::Pin;
use std::sync::Arc;

const GET: MethodFilter = MethodFilter::GET.or(MethodFilter::HEAD);
/// Like ZooKeeper's AdminServer, the routes outside `/api` treat POST as GET.
const GET_OR_POST: MethodFilter = GET.or(MethodFilter::POST);
/// A load balancer that probes with OPTIONS must get the true state, too.
const GET_POST_OR_OPTIONS: MethodFilter = GET_OR_POST.or(MethodFilter::OPTIONS);
const POST_OR_PUT: MethodFilter = MethodFilter::POST.or(MethodFilter::PUT);

const LIVENESS_PATH: &str = "/livez";

/// The routes other than AdminServer commands.
fn routes() -> Vec<Route> {
    let mut routes = vec![
        route(GET_POST_OR_OPTIONS, LIVENESS_PATH, Right::Probe, |call| {
            pages::page(call, Page::Live)
        }),
        route(GET_POST_OR_OPTIONS, "/readyz", Right::Probe, pages::ready),
        route(
            GET_POST_OR_OPTIONS,
            "/ready",
            Right::Probe,
            pages::keeper_ready,
        ),
        route(GET_OR_POST, "/metrics", Right::Metrics, |call| {
            pages::page(call, Page::Metrics)
        }),
        route(GET_OR_POST, "/statusz", Right::Status, |call| {
            pages::page(call, Page::Status)
        }),
        route(GET, "/can-stop", Right::Status, ensemble::can_stop),
        route(GET, "/settings", Right::Operator, ensemble::settings),
        route(GET, "/log", Right::Status, pages::log_usage),
        route(
            MethodFilter::POST,
            "/log",
            Right::Local,
            pages::set_log_filter,
        ),
        route(GET, "/api/openapi.json", Right::Status, |call| {
            pages::page(call, Page::OpenApi)
        }),
        route(GET, "/api/ensemble", Right::Status, ensemble::status),
        route(GET, "/api/history", Right::Status, ensemble::history),
        route(GET, "/api/top", Right::Paths, ensemble::top),
        route(GET, "/api/sessions", Right::Paths, sessions::list),
        route(
            MethodFilter::DELETE,
            "/api/sessions",
            Right::Operator,
            sessions::end,
        ),
        route(GET, "/api/node", Right::Read, tree::node),
        route(GET, "/api/children", Right::Read, tree::children),
        route(GET, "/api/search", Right::Read, tree::search),
        route(GET, "/api/size", Right::Read, tree::size),
        route(GET, "/api/feed", Right::Client, feed::stream),
        route(GET, "/api/identity", Right::Operator, tree::identity),
        route(
            MethodFilter::POST,
            "/api/node",
            Right::Operator,
            edits::write,
        ),
        route(
            MethodFilter::PUT,
            "/api/node",
            Right::Operator,
            edits::write,
        ),
        route(
            MethodFilter::DELETE,
            "/api/node",
            Right::Operator,
            edits::write,
        ),
        route(MethodFilter::PUT, "/api/acl", Right::Operator, edits::write),
        route(
            GET,
            "/api/node/history",
            Right::Backup,
            downloads::node_history,
        ),
        route(GET_OR_POST, "/backup", Right::Backup, |call| {
            downloads::download(call, AdminDownload::Snapshot)
        }),
        route(GET_OR_POST, "/backup/past", Right::Backup, |call| {
            downloads::download(call, AdminDownload::Past)
        }),
        route(
            GET_OR_POST,
            "/backup/changes",
            Right::Backup,
            downloads::changes,
        ),
    ];
    routes.extend(web::CONSOLE.iter().map(|asset| {
        route(GET_OR_POST, asset.path, Right::Status, move |call| {
            pages::page(call, Page::Console(asset))
        })
    }));
    routes
}

/// The routes of the AdminServer commands, relative to `admin.command_path`.
fn command_routes() -> Vec<Route> {
    let index = |path| {
        route(GET_OR_POST, path, Right::Status, |call| {
            pages::page(call, Page::Commands)
        })
    };
    let mut routes = vec![
        index(""),
        index("/"),
        route(
            GET_OR_POST,
            "/{*unknown}",
            Right::Status,
            pages::unknown_command,
        ),
    ];
    for command in &commands::COMMANDS {
        for name in command.names {
            let path = &format!("/{name}");
            let right = command.right;
            let respond = move |call| pages::command(call, name);
            // A GET request for a command that needs a body is answered with its usage.
            routes.extend(
                command
                    .wants()
                    .map(|_| route(GET, path, Right::Status, respond)),
            );
            routes.push(match command.wants() {
                Some(RequiredBody::Snapshot) => route(POST_OR_PUT, path, right, restore::restore),
                Some(RequiredBody::Percentage) => route(POST_OR_PUT, path, right, pages::shed),
                None if command.is_download() => route(GET_OR_POST, path, right, |call| {
                    downloads::download(call, AdminDownload::ZooKeeper)
                }),
                None => route(GET_OR_POST, path, right, respond),
            });
        }
    }
    routes
}

type Handler = dyn Fn(Call) -> Pin<Box<dyn Future<Output = Response> + Send>> + Send + Sync;

#[derive(Clone)]
struct Route {
    methods: MethodFilter,
    path: String,
    right: Right,
    handler: Arc<Handler>,
}

fn route<F>(
    methods: MethodFilter,
    path: &str,
    right: Right,
    handler: impl Fn(Call) -> F + Send + Sync + 'static,
) -> Route
where
    F: Future<Output: IntoResponse> + Send + 'static,
{
    let handler: Arc<Handler> = Arc::new(move |call| {
        let response = handler(call);
        Box::pin(async { response.await.into_response() })
    });
    Route {
        methods,
        path: path.into(),
        right,
        handler,
    }
}

impl Route {
    async fn serve(self, state: Arc<HttpState>, request: Request) -> Response {
        if state.is_recovering() && self.path != LIVENESS_PATH {
            return HttpResponse::text(
                503,
                state
                    .server
                    .progress
                    .describe()
                    .unwrap_or_else(|| "starting".into())
                    + "\n",
            )
            .into_response();
        }
        let connection = request
            .extensions()
            .get::<Arc<Connection>>()
            .expect("the listener adds the connection")
            .clone();
        let call = match Call::admit(state, &connection, self.right, request).await {
            Ok(call) => call,
            Err(refusal) => return refusal.into_response(),
        };
        let permit = if self.right == Right::Probe {
            None
        } else {
            Some(connection.begin_request().await)
        };
        // The body owns the permit, so a download counts until it ends.
        (self.handler)(call).await.map(|body| {
            Body::new(body.map_err(move |error| {
                let _held = &permit;
                error
            }))
        })
    }
}

/// Builds the router of the admin port, or of the metrics port, which serves only probes and
/// metrics.
pub(super) fn router(state: &Arc<HttpState>, is_admin: bool) -> Router {
    let build = |base: &str, routes: Vec<Route>| {
        let router =
            routes
                .into_iter()
                .fold(Router::new().without_v07_checks(), |router, route| {
                    let path = format!("{base}{}", route.path);
                    let methods = route.methods;
                    let state = state.clone();
                    router.route(
                        &path,
                        on(methods, move |request: Request| route.serve(state, request)),
                    )
                });
        let state = state.clone();
        let fallback = move |request: Request| unmatched(state, is_admin, request);
        let unknown_path = fallback.clone();
        let other_method = move |request: Request| async move {
            // HAProxy's health checks use OPTIONS. Browsers do too, and get no CORS header.
            if request.method() == Method::OPTIONS && !is_api(&request) {
                return HttpResponse::text(200, "").into_response();
            }
            fallback(request).await
        };
        router
            .method_not_allowed_fallback(other_method)
            .fallback(unknown_path)
    };
    let mut routes = routes();
    if !is_admin {
        routes.retain(|route| matches!(route.right, Right::Probe | Right::Metrics));
        let keeper = &state.server.keeper;
        for (path, alias) in [
            ("/ready", &keeper.ready_path),
            ("/metrics", &keeper.metrics_path),
        ] {
            let original = routes.iter().find(|route| route.path == path).cloned();
            routes.retain(|route| route.path != *alias);
            routes.extend(original.map(|route| Route {
                path: alias.clone(),
                ..route
            }));
        }
        return build("", routes);
    }
    // The command path is configurable and may overlap other routes, so the commands have their own
    // router, which comes first.
    let base = state
        .config
        .command_path
        .replace('{', "{{")
        .replace('}', "}}");
    build(&base, command_routes()).fallback_service(build("", routes))
}

fn is_api(request: &Request) -> bool {
    request.uri().path().starts_with("/api/")
}

async fn unmatched(state: Arc<HttpState>, is_admin: bool, request: Request) -> Response {
    let is_api = is_api(&request);
    match *request.method() {
        Method::GET | Method::HEAD => web::not_found().into_response(),
        _ if is_api && is_admin => {
            let refuse = |_| async {
                HttpResponse::refusal(405, "This method is not allowed for this path.")
            };
            route(GET, "", Right::Operator, refuse)
                .serve(state, request)
                .await
        }
        _ if is_api || request.method() == Method::POST => web::not_found().into_response(),
        _ => (
            [(ALLOW, "GET, HEAD, POST")],
            HttpResponse::text(405, "method not allowed\n"),
        )
            .into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_config::fourletter;
    use std::collections::BTreeSet;

    fn method(route: &Route) -> &'static str {
        let named = [
            (GET, "GET"),
            (GET_OR_POST, "GET"),
            (GET_POST_OR_OPTIONS, "GET"),
            (MethodFilter::PUT, "PUT"),
            (MethodFilter::DELETE, "DELETE"),
        ];
        named
            .into_iter()
            .find(|(methods, _)| *methods == route.methods)
            .map_or("POST", |(_, name)| name)
    }

    /// `tests/interop/security/test_guard_matrix.py` checks every entry of the documented table
    /// against a running server.
    #[test]
    fn the_documented_rights_are_those_of_the_code() {
        let page = include_str!("../../../../docs/security.md");
        let table = page
            .split("## Routes and commands")
            .nth(1)
            .unwrap()
            .split("\n## ")
            .next()
            .unwrap();
        let rows = table
            .lines()
            .filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
        let documented: BTreeSet<(String, String)> = rows
            .flat_map(|(right, cells)| {
                cells
                    .split('`')
                    .skip(1)
                    .step_by(2)
                    .map(move |name| (name.into(), right.into()))
            })
            .collect();

        let http = routes()
            .into_iter()
            .filter(|route| !route.path.starts_with("/console/"));
        let http = http.map(|route| (format!("{} {}", method(&route), route.path), route.right));
        let commands = command_routes().into_iter().filter_map(|route| {
            let name = route
                .path
                .strip_prefix('/')
                .and_then(commands::AdminCommand::find)
                .map(|command| command.names[0])?;
            Some((format!("{} /commands/{name}", method(&route)), route.right))
        });
        let words = fourletter::COMMANDS
            .iter()
            .map(|(word, right)| (String::from_utf8_lossy(*word).into_owned(), *right));
        let declared: BTreeSet<_> = http
            .chain(commands)
            .chain(words)
            .map(|(name, right)| (name, format!("{right:?}")))
            .collect();
        assert_eq!(
            declared
                .symmetric_difference(&documented)
                .collect::<Vec<_>>(),
            Vec::<&(String, String)>::new()
        );
    }

    /// `tests/interop/test_http_api.py` checks that the responses match the description.
    #[test]
    fn openapi_describes_every_api_route() {
        let description: serde_json::Value =
            serde_json::from_str(include_str!("../../../admin/openapi.json")).unwrap();
        for route in routes()
            .iter()
            .filter(|route| route.path.starts_with("/api/"))
        {
            assert!(
                description["paths"][&route.path][method(route).to_lowercase()].is_object(),
                "{}",
                route.path
            );
        }
    }
}
