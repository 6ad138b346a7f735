//! Pages of the admin port: the stats that each needs, and its response. `http::routes` maps URLs
//! to them.

pub use super::response::HttpResponse;

use super::api::TreeLookup;
use super::commands::{self, AdminCommand};
use super::metrics;
use super::stats::ServerStats;
use super::status::ServerStatus;
use falconer_config::fourletter::STATUS;
use falconer_wire::batch::LogPosition;
use falconer_wire::zxid::Zxid;
use percent_encoding::percent_decode_str;
use serde_json::json;
use std::path::Path;

/// Name of the token file in the data directory. It is rewritten at each start and readable only by
/// its owner.
pub const TOKEN_FILE: &str = "token";
/// The liveness check fails once a core's event loop has been stalled for this long.
const STALL_TIMEOUT_MS: u64 = 30_000;
/// Maximum number of paths in a search result.
const SEARCH_RESULTS_MAX: usize = 200;

/// A page that needs at most the stats of this server.
pub enum Page {
    /// A static file of the console.
    Console(&'static ConsoleAsset),
    /// The OpenAPI description.
    OpenApi,
    /// Liveness probe.
    Live,
    /// Readiness probe.
    Ready,
    /// The status of this server, as `stts` reports it on the client port.
    Status,
    Metrics,
    Commands,
    Command {
        command: &'static AdminCommand,
        /// The mask passed to `set_trace_mask`.
        argument: i64,
    },
    /// An invalid command, reported as ZooKeeper does: the requested name and the error.
    Failed(String, String),
}

/// A streamed download. Requires administrator rights.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdminDownload {
    /// A snapshot of the current tree.
    Snapshot,
    /// The snapshot at which this server's log starts; empty if the log starts from an empty tree.
    Past,
    /// The committed batches that follow `after`.
    Changes { after: LogPosition },
    /// The current tree in ZooKeeper's snapshot format.
    ZooKeeper,
}

/// A console file embedded in the binary.
pub struct ConsoleAsset {
    pub path: &'static str,
    content_type: &'static str,
    body: &'static str,
}

macro_rules! asset {
    ($path:expr, $file:literal, $content_type:literal) => {
        ConsoleAsset {
            path: $path,
            content_type: concat!($content_type, "; charset=utf-8"),
            body: include_str!(concat!("console/", $file)),
        }
    };
}

macro_rules! script {
    ($file:literal) => {
        asset!(concat!("/console/", $file), $file, "text/javascript")
    };
}

pub static CONSOLE: &[ConsoleAsset] = &[
    asset!("/", "index.html", "text/html"),
    asset!("/console/falcon.svg", "falcon.svg", "image/svg+xml"),
    asset!("/console/style.css", "style.css", "text/css"),
    script!("acl-editor.js"),
    script!("api.js"),
    script!("app.js"),
    script!("backup.js"),
    script!("changes.js"),
    script!("charts.js"),
    script!("children.js"),
    script!("conflict.js"),
    script!("credentials.js"),
    script!("delete.js"),
    script!("dialog.js"),
    script!("disconnected.js"),
    script!("dom.js"),
    script!("download.js"),
    script!("format.js"),
    script!("frame.js"),
    script!("history.js"),
    script!("identity.js"),
    script!("members.js"),
    script!("node-feed.js"),
    script!("node-history.js"),
    script!("node.js"),
    script!("notice.js"),
    script!("outage.js"),
    script!("overview.js"),
    script!("patch.js"),
    script!("repeats.js"),
    script!("search.js"),
    script!("sessions.js"),
    script!("text.js"),
    script!("top.js"),
    script!("tree.js"),
    script!("upload.js"),
];

impl Page {
    pub fn command(name: &str, query: &str) -> Page {
        let Some(command) = AdminCommand::find(name) else {
            return Page::Failed(name.into(), format!("Unknown command: {name}"));
        };
        let mut argument = 0;
        if command.word == *b"stmk" {
            let mask = query
                .split('&')
                .find_map(|pair| pair.strip_prefix("traceMask="));
            let wrong = |got: &str| {
                Page::Failed(
                    name.into(),
                    format!("setTraceMask requires long traceMask argument{got}"),
                )
            };
            let Some(mask) = mask else { return wrong("") };
            let Ok(mask) = mask.parse() else {
                return wrong(&format!(", got {mask}"));
            };
            argument = mask;
        }
        Page::Command { command, argument }
    }

    /// Returns the four-letter command and argument that collect this route's stats, or `None` if
    /// it needs no stats.
    pub fn question(&self) -> Option<([u8; 4], Box<[u8]>)> {
        let word = match self {
            Page::Ready => *b"srvr",
            Page::Status => STATUS,
            Page::Metrics => *b"mntr",
            Page::Command { command, argument } => {
                return Some((command.word, Box::new(argument.to_be_bytes())));
            }
            Page::Console(_) | Page::Live | Page::Commands | Page::Failed(..) | Page::OpenApi => {
                return None;
            }
        };
        Some((word, Box::default()))
    }

    /// Builds the response. `stats` must be filled in if [`Page::question`] returns a command.
    /// `silent_ms` is the time since the slowest core's last event loop iteration.
    pub fn respond(&self, stats: &ServerStats, silent_ms: u64, commands: &str) -> HttpResponse {
        match self {
            Page::Console(asset) => HttpResponse {
                status: 200,
                content_type: asset.content_type,
                body: asset.body.into(),
            },
            Page::OpenApi => HttpResponse::json(include_str!("openapi.json").into()),
            Page::Live if silent_ms >= STALL_TIMEOUT_MS => HttpResponse::text(
                503,
                format!(
                    "an event loop has been stalled for {} s\n",
                    silent_ms / 1000
                ),
            ),
            Page::Live => HttpResponse::text(200, "ok\n"),
            Page::Status => {
                let mut status = json!(ServerStatus::of(stats, false));
                status["command_url"] = commands.into();
                status["host"] = stats.host.name.as_str().into();
                status["token_file"] = token_file(&stats.settings.data_dir).into();
                HttpResponse::json(status.to_string())
            }
            Page::Ready => match stats.not_ready_reason() {
                None => HttpResponse::text(200, "ok\n"),
                Some(why) => HttpResponse::text(503, why + "\n"),
            },
            Page::Metrics => HttpResponse {
                status: 200,
                content_type: "text/plain; version=0.0.4; charset=utf-8",
                body: metrics::prometheus(stats),
            },
            Page::Commands => HttpResponse::html(commands::index(commands)),
            Page::Command { command, .. } => {
                let status = if command.wants().is_some() { 405 } else { 200 };
                HttpResponse {
                    status,
                    ..HttpResponse::json(command.respond(stats))
                }
            }
            Page::Failed(name, why) => HttpResponse::json(commands::failed(name, why)),
        }
    }
}

/// Returns where to find the token, for a reader who is in another working directory.
fn token_file(data_dir: &str) -> String {
    let file = Path::new(data_dir).join(TOKEN_FILE);
    let absolute = std::path::absolute(&file).unwrap_or(file);
    absolute.display().to_string()
}

pub fn not_found() -> HttpResponse {
    HttpResponse::text(404, "not found\n")
}

pub fn children_lookup(query: &str) -> TreeLookup {
    let limit = parameter(query, "limit").parse().unwrap_or(i32::MAX);
    TreeLookup::Children {
        path: parameter(query, "path"),
        after: parameter(query, "after"),
        limit,
    }
}

pub fn search_limit(query: &str) -> usize {
    parameter(query, "limit")
        .parse()
        .unwrap_or(usize::MAX)
        .clamp(1, SEARCH_RESULTS_MAX)
}

/// Parses the parameter `after`, a batch boundary written as `ZXID-CHAIN`, both in hex.
pub fn log_position(query: &str) -> Option<LogPosition> {
    let text = parameter(query, "after");
    let (zxid, chain) = text.split_once('-')?;
    Some(LogPosition {
        zxid: Zxid::from_hex(zxid).ok()?,
        chain: u128::from_str_radix(chain, 16).ok()?,
    })
}

/// Returns the percent-decoded value of a query parameter, or an empty string if it is absent.
pub fn parameter(query: &str, name: &str) -> String {
    let value = query
        .split('&')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    percent_decode_str(value.unwrap_or_default())
        .decode_utf8_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::TreeStats;
    use crate::stats::{Loading, ReplicationStats, ServerMode};
    use serde_json::Value;

    fn ask(path: &str, stats: &ServerStats) -> HttpResponse {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let page = match path {
            "/commands" => Page::Commands,
            "/readyz" => Page::Ready,
            _ => Page::command(path.trim_start_matches("/commands/"), query),
        };
        page.respond(stats, 0, "/commands")
    }

    fn fields(path: &str, stats: &ServerStats) -> Value {
        serde_json::from_str(&ask(path, stats).body).unwrap()
    }

    fn serving() -> ServerStats {
        ServerStats {
            serving: true,
            tree: TreeStats {
                zxid: Zxid::new(7, 3),
                ..TreeStats::default()
            },
            trace_mask: 306,
            ..ServerStats::default()
        }
    }

    #[test]
    fn every_command_answers_with_its_name() {
        let list = ask("/commands", &serving()).body;
        let names: Vec<&str> = list
            .split("<a href=\"/commands/")
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap())
            .collect();
        assert_eq!(names.len(), 29);
        for name in names.into_iter().filter(|name| *name != "snapshot") {
            let answer = fields(&format!("/commands/{name}?traceMask=1"), &serving());
            assert_eq!(answer["command"], name);
            let alone = ["leader", "zabstate"].contains(&name);
            let command = AdminCommand::find(name).unwrap();
            assert_eq!(
                answer["error"] == Value::Null,
                command.wants().is_none() && !alone,
                "{answer}"
            );
        }
    }

    #[test]
    fn invalid_commands_report_an_error() {
        assert_eq!(
            fields("/commands/nonsense", &serving())["error"],
            "Unknown command: nonsense"
        );
        assert_eq!(ask("/commands/restore", &serving()).status, 405);
        assert_eq!(ask("/commands/shed", &serving()).status, 405);
        let asked = [r#"{"percentage": 25}"#, r#"{"percentage": 101}"#, "25", ""]
            .map(|body| commands::percentage(body.as_bytes()));
        assert_eq!(asked, [Some(25), None, None, None]);
        let starting = ServerStats::default();
        assert_eq!(
            fields("/commands/mntr", &starting)["error"],
            "This ZooKeeper instance is not currently serving requests"
        );
        assert_eq!(fields("/commands/ruok", &starting)["error"], Value::Null);
        assert_eq!(
            fields("/commands/stmk?traceMask=x", &serving())["error"],
            "setTraceMask requires long traceMask argument, got x"
        );
    }

    #[test]
    fn readiness_reports_the_reason() {
        assert_eq!(ask("/readyz", &serving()), HttpResponse::text(200, "ok\n"));
        let mut stats = ServerStats {
            loading: Some(Loading {
                done_bytes: 3 << 20,
                total_bytes: 9 << 20,
            }),
            ..ServerStats::default()
        };
        assert_eq!(
            ask("/readyz", &stats),
            HttpResponse::text(503, "loading data: 3 of 9 MiB\n")
        );
        let replication = ReplicationStats {
            mode: ServerMode::Follower,
            state: "looking - election",
            ..ReplicationStats::default()
        };
        stats.loading = None;
        stats.replication = Some(replication);
        assert_eq!(
            ask("/readyz", &stats),
            HttpResponse::text(503, "no leader: looking - election\n")
        );
        stats.replication.as_mut().unwrap().obstacle = "not heard from: 3".into();
        assert_eq!(
            ask("/readyz", &stats),
            HttpResponse::text(
                503,
                "no leader: looking - election. Reason: not heard from: 3\n"
            )
        );
    }

    #[test]
    fn query_parameters_are_percent_decoded() {
        assert_eq!(
            children_lookup("path=%2Fa%20b%2F%C3%A9&after=x%26y&limit=7"),
            TreeLookup::Children {
                path: "/a b/é".into(),
                after: "x&y".into(),
                limit: 7
            }
        );
    }

    #[test]
    fn a_log_position_has_a_zxid_and_a_chain() {
        let after = LogPosition {
            zxid: Zxid::new(2, 1),
            chain: 0xff,
        };
        assert_eq!(log_position("after=200000001-ff"), Some(after));
        assert_eq!(log_position("after=2"), None);
    }

    #[test]
    fn the_console_loads_only_embedded_files() {
        for asset in CONSOLE {
            for part in asset
                .body
                .split(['"', '\''])
                .filter(|part| part.starts_with("./") || part.starts_with("console/"))
            {
                let path = format!(
                    "/console/{}",
                    part.trim_start_matches("./").trim_start_matches("console/")
                );
                assert!(
                    CONSOLE.iter().any(|other| other.path == path),
                    "{part} in {}",
                    asset.path
                );
            }
            assert!(
                !asset.body.contains("https://"),
                "{} loads an external resource",
                asset.path
            );
        }
    }

    #[test]
    fn the_modules_of_the_console_have_no_import_cycle() {
        let imports = |one: &ConsoleAsset, other: &ConsoleAsset| {
            let file = other.path.trim_start_matches("/console/");
            one.body.contains(&format!("from \"./{file}\""))
        };
        let mut left = Vec::from_iter(CONSOLE);
        while !left.is_empty() {
            let is_leaf = |one: &&ConsoleAsset| !left.iter().any(|other| imports(one, other));
            let Some(leaf) = left.iter().position(is_leaf) else {
                let paths = Vec::from_iter(left.iter().map(|asset| asset.path));
                panic!("an import cycle among {paths:?}");
            };
            left.remove(leaf);
        }
    }

    #[test]
    fn a_stalled_core_fails_the_liveness_probe() {
        let status = |silent_ms| {
            Page::Live
                .respond(&ServerStats::default(), silent_ms, "/commands")
                .status
        };
        assert_eq!(
            [
                status(0),
                status(STALL_TIMEOUT_MS - 1),
                status(STALL_TIMEOUT_MS)
            ],
            [200, 200, 503]
        );
    }
}
