//! `falconer top`: a live view of the busiest clients of an ensemble.
//!
//! Falconer servers report samples of the last minute. For Apache ZooKeeper, rates are the
//! differences between two `cons` responses.

use crate::Exit;
use crate::access::ClientSettings;
use crate::backup::AdminPort;
use crate::error::CliError;
use crate::output::print;
use crate::terminal::interrupt::DeferredSignals;
use crate::tls_options::TlsOptions;
use clap::Args;
use falconer_admin::fourletter;
use falconer_admin::threads::ThreadStats;
use falconer_admin::top::{LoadReport, Slow, TopEntry};
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;
use falconer_runtime::survey::{SurveyOptions, four_letters, survey};
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Row, Table};
use serde::Deserialize;
use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const STATUS_TIMEOUT: Duration = Duration::from_millis(700);
/// The server queries the other members before it responds.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Show the busiest clients, slowest requests and thread load, live.
#[derive(Args, Debug)]
pub struct TopArguments {
    /// One server is enough; the other members are discovered. Uses the four-letter command `wtop`
    /// (Apache ZooKeeper: `cons`), or the admin port if that command is not allowed. Default:
    /// 127.0.0.1:2181.
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        env = "FALCONER_SERVER",
        hide_env_values = true
    )]
    server: Option<String>,
    /// Print one report as JSON and exit.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Result of one poll.
#[derive(Clone, Default)]
struct TopReport {
    load: LoadReport,
    /// The period covered, and the servers that were polled.
    about: String,
    /// The reason if the result is incomplete.
    warning: Option<String>,
}

/// The admin port's report, which covers all members except the `silent` ones.
#[derive(Deserialize)]
struct AdminTop {
    #[serde(flatten)]
    load: LoadReport,
    silent: Vec<serde_json::Value>,
}

pub(crate) fn run(arguments: &TopArguments) -> Exit {
    let ((addresses, tls), access) = match arguments
        .tls
        .servers(arguments.server.as_deref())
        .and_then(|servers| Ok((servers, arguments.tls.access()?)))
    {
        Ok(servers) => servers,
        Err(error) => {
            stderr_line!("{error}");
            return CliError::from(error).exit();
        }
    };
    let mut poller = TopPoller::new(
        SurveyOptions {
            patience: STATUS_TIMEOUT,
            tls,
        },
        access,
    );
    if arguments.json {
        let report = poller.poll_once(&addresses);
        let exit = print(
            format!(
                "{}\n",
                Escaped(serde_json::to_string(&report.load).expect("plain values"))
            ),
            Exit::Clean,
        );
        return report.warning.map_or(exit, |warning| fail(&warning));
    }
    if !std::io::stdout().is_terminal() {
        return fail("top needs a terminal; use --json in scripts");
    }
    let report = Arc::new(Mutex::new(TopReport::default()));
    let sink = report.clone();
    // The thread runs until the process exits.
    thread::spawn(move || {
        loop {
            let begin = Instant::now();
            let report = poller.poll(&addresses);
            *sink.lock().expect("no panic under this lock") = report;
            thread::sleep(POLL_INTERVAL.saturating_sub(begin.elapsed()));
        }
    });
    // A signal must not leave the terminal in raw mode.
    let signals = DeferredSignals::new();
    let shown = ratatui::run(|terminal| -> Result<(), CliError> {
        let mut view = TopScreen::default();
        loop {
            signals.check()?;
            let now = report.lock().expect("no panic under this lock").clone();
            terminal.draw(|frame| view.draw(frame, &now))?;
            if event::poll(KEY_POLL_INTERVAL)?
                && let Event::Key(key) = event::read()?
                && !view.press(key)
            {
                return Ok(());
            }
        }
    });
    shown.map_or_else(|error| fail(&error.to_string()), |()| Exit::Clean)
}

fn fail(why: &str) -> Exit {
    stderr_line!("{why}");
    Exit::Failed
}

/// Polls the servers. Keeps the per-connection request counts of Apache ZooKeeper from the previous
/// poll.
struct TopPoller {
    options: SurveyOptions,
    /// For the admin port.
    access: ClientSettings,
    before: HashMap<String, u64>,
    at: Option<Instant>,
}

impl TopPoller {
    fn new(options: SurveyOptions, access: ClientSettings) -> TopPoller {
        TopPoller {
            options,
            access,
            before: HashMap::new(),
            at: None,
        }
    }

    /// Polls for a single report. Apache ZooKeeper reports only totals, so it is polled twice.
    fn poll_once(&mut self, addresses: &[String]) -> TopReport {
        let report = self.poll(addresses);
        if self.before.is_empty() {
            return report;
        }
        thread::sleep(POLL_INTERVAL);
        self.poll(addresses)
    }

    fn poll(&mut self, addresses: &[String]) -> TopReport {
        let servers = survey(addresses, &self.options).servers;
        let mut all = LoadReport::default();
        let mut warning = None;
        let mut counted = HashMap::new();
        let mut not_whitelisted = None;
        for seen in &servers {
            let query = |word: [u8; 4]| {
                four_letters(
                    &seen.address,
                    &word,
                    Instant::now() + STATUS_TIMEOUT,
                    &self.options,
                )
            };
            match (&seen.error, load_of(seen.id, || query(fourletter::TOP))) {
                (Some(error), _) => warning = Some(format!("{}: {error}", seen.address)),
                (None, Err(error)) => warning = Some(format!("{}: {error}", seen.address)),
                (None, Ok(response)) => match serde_json::from_str::<LoadReport>(&response) {
                    Ok(load) => all.merge(load),
                    Err(_) if response.is_empty() => match query(*b"cons") {
                        Ok(response) if response.contains("recved=") => {
                            counted.extend(connections(&response))
                        }
                        _ => {
                            warning = Some(format!(
                                "{}: allow `cons` in 4lw.commands.whitelist",
                                seen.address
                            ))
                        }
                    },
                    Err(_) => not_whitelisted = Some(&seen.address),
                },
            }
        }
        if let Some(address) = not_whitelisted {
            match self.query_admin_port(addresses) {
                Ok(AdminTop { load, silent }) => {
                    all = load;
                    warning = silent
                        .first()
                        .map(|member| format!("no response from a member: {member}"))
                        .or(warning);
                }
                Err(error) => {
                    warning = Some(format!(
                        "{address}: allow `wtop` in 4lw.commands.whitelist, or use the admin port: {error}"
                    ))
                }
            }
        }
        all.merge(self.rates(counted));
        let responding = servers.iter().filter(|seen| seen.status.is_some()).count();
        let names: Vec<&str> = servers.iter().map(|seen| seen.address.as_str()).collect();
        let when = if self.before.is_empty() {
            "over the last minute"
        } else {
            "now"
        };
        TopReport {
            load: all,
            about: format!(
                "{when}, {responding} of {} servers: {}",
                servers.len(),
                names.join(", ")
            ),
            warning,
        }
    }

    fn query_admin_port(&self, addresses: &[String]) -> Result<AdminTop, CliError> {
        AdminPort::default()
            .open(Some(&addresses.join(",")), &self.access, ADMIN_TIMEOUT)?
            .get_json("/api/top")
    }

    /// Computes request rates by address from the current and the previous counts.
    fn rates(&mut self, counted: HashMap<String, u64>) -> LoadReport {
        let since = self
            .at
            .replace(Instant::now())
            .map_or(0.0, |at| at.elapsed().as_secs_f64());
        let mut addresses: HashMap<String, f64> = HashMap::new();
        for (connection, requests) in &counted {
            if let Some(before) = self.before.get(connection).filter(|_| since > 0.0) {
                let address = connection
                    .rsplit_once(':')
                    .map_or(connection.as_str(), |(address, _)| address);
                *addresses.entry(address.to_owned()).or_default() +=
                    requests.saturating_sub(*before) as f64 / since;
            }
        }
        self.before = counted;
        let share = |(name, requests_per_s)| TopEntry {
            name,
            requests_per_s,
            ..TopEntry::default()
        };
        LoadReport {
            addresses: addresses.into_iter().map(share).collect(),
            ..LoadReport::default()
        }
    }
}

/// Parses a `cons` response into the request count of each connection.
fn connections(response: &str) -> HashMap<String, u64> {
    let one = |line: &str| {
        let (address, rest) = line.trim().strip_prefix('/')?.split_once('[')?;
        let requests = rest
            .split_once("recved=")?
            .1
            .split(',')
            .next()?
            .parse()
            .ok()?;
        Some((address.to_owned(), requests))
    };
    response.lines().filter_map(one).collect()
}

const GROUPS: [&str; 7] = [
    "Addresses",
    "Identities",
    "Paths",
    "Operations",
    "Sessions",
    "Slow",
    "Threads",
];

/// Column headings for [`TopEntry::MEASURES`].
const COLUMNS: [&str; TopEntry::MEASURES.len()] = ["requests/s", "KiB/s", "CPU %", "watches"];
/// Their widths and that of the bar, which leave 30 of 80 columns for the name.
const COLUMN_WIDTHS: [usize; COLUMNS.len()] = [11, 9, 7, 8];
const BAR_WIDTH: usize = 10;
/// The terminal width from which a slow request and its path share a line.
const ONE_LINE_WIDTH_MIN: u16 = 110;

#[derive(Default)]
struct TopScreen {
    group: usize,
    measure: usize,
}

impl TopScreen {
    /// Handles a key. Returns false to quit.
    fn press(&mut self, key: KeyEvent) -> bool {
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return false,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return false,
            KeyCode::Char('s') => self.measure = (self.measure + 1) % COLUMNS.len(),
            KeyCode::Tab | KeyCode::Right => self.group = (self.group + 1) % GROUPS.len(),
            KeyCode::BackTab | KeyCode::Left => {
                self.group = (self.group + GROUPS.len() - 1) % GROUPS.len()
            }
            KeyCode::Char(digit @ '1'..='7') => self.group = digit as usize - '1' as usize,
            _ => {}
        }
        true
    }

    fn draw(&self, frame: &mut Frame<'_>, report: &TopReport) {
        let [head, tabs, _, body, foot] = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(1),
            Constraint::Length(1),
            Constraint::Min(1),
            Constraint::Length(1),
        ])
        .areas(frame.area());
        // `sum` would give -0 for an empty list.
        let per_second = report
            .load
            .addresses
            .iter()
            .fold(0.0, |sum, share| sum + share.requests_per_s);
        let title = vec![
            Span::from("falconer top  ").bold(),
            Span::from(format!(
                "{per_second:.0} requests/s {}",
                Escaped(&report.about)
            ))
            .dim(),
        ];
        frame.render_widget(Line::from(title), head);
        let tab = |(number, name): (usize, &&str)| {
            let style = if number == self.group {
                Style::new().fg(Color::Yellow).add_modifier(Modifier::BOLD)
            } else {
                Style::new().dim()
            };
            Span::styled(format!("{} {name}  ", number + 1), style)
        };
        frame.render_widget(
            Line::from(GROUPS.iter().enumerate().map(tab).collect::<Vec<_>>()),
            tabs,
        );
        let top = &report.load;
        match self.group {
            0 => frame.render_widget(self.shares(&top.addresses), body),
            1 => frame.render_widget(self.shares(&top.identities), body),
            2 => frame.render_widget(self.shares(&top.prefixes), body),
            3 => frame.render_widget(self.shares(&top.operations), body),
            4 => frame.render_widget(self.shares(&top.sessions), body),
            5 => frame.render_widget(slowest(&top.slowest, body.width), body),
            _ => frame.render_widget(threads(&report.load.threads), body),
        }
        let keys = "1-7, Tab: switch view   s: sort by the next column   q: quit";
        let last = match &report.warning {
            Some(warning) => Paragraph::new(Escaped(warning).to_string()).fg(Color::Red),
            None => Paragraph::new(keys).dim(),
        };
        frame.render_widget(last, foot);
    }

    fn shares<'a>(&self, shares: &'a [TopEntry]) -> Table<'a> {
        let value = TopEntry::MEASURES[self.measure];
        let mut sorted: Vec<&TopEntry> = shares.iter().collect();
        sorted.sort_by(|a, b| value(b).total_cmp(&value(a)));
        let total: f64 = shares.iter().map(value).sum();
        let row = |share: &'a TopEntry| {
            let part = if total > 0.0 {
                value(share) / total
            } else {
                0.0
            };
            let TopEntry {
                requests_per_s,
                bytes_per_s,
                cpu_percent,
                watches,
                ..
            } = share;
            let cells = [
                format!("{requests_per_s:.1}"),
                format!("{:.1}", bytes_per_s / 1024.0),
                format!("{cpu_percent:.2}"),
                watches.to_string(),
            ];
            let aligned = |(cell, width): (String, usize)| format!("{cell:>width$}");
            Row::new(cells.into_iter().zip(COLUMN_WIDTHS).map(aligned).chain([
                "█".repeat((part * BAR_WIDTH as f64).round() as usize),
                Escaped(&share.name).to_string(),
            ]))
        };
        let heading = |(number, name): (usize, &&str)| {
            let mark = if number == self.measure { "▼" } else { "" };
            let width = COLUMN_WIDTHS[number];
            format!("{:>width$}", format!("{mark}{name}"))
        };
        let head = COLUMNS
            .iter()
            .enumerate()
            .map(heading)
            .chain(["share".into(), "name".into()]);
        let fixed = COLUMN_WIDTHS.into_iter().chain([BAR_WIDTH]);
        let widths = fixed
            .map(|width| Constraint::Length(width as u16))
            .chain([Constraint::Fill(1)]);
        Table::new(sorted.into_iter().map(row), widths).header(Row::new(head).dim())
    }
}

/// Lists the busiest threads first, because a large ensemble has more than fit on the screen.
fn threads(threads: &[ThreadStats]) -> Table<'_> {
    let mut sorted: Vec<&ThreadStats> = threads.iter().collect();
    sorted.sort_by(|a, b| b.percent().total_cmp(&a.percent()));
    let row = |thread: &ThreadStats| {
        let ThreadStats {
            server,
            name,
            busy_percent,
            waiting_percent,
            ..
        } = thread;
        let bar = "█".repeat((thread.percent() / 5.0).round() as usize);
        Row::new([
            format!("{busy_percent:>8.1}"),
            format!("{waiting_percent:>10.1}"),
            bar,
            server.to_string(),
            Escaped(name).to_string(),
        ])
    };
    let head = ["  busy %", "CPU wait %", "utilization", "server", "thread"];
    Table::new(
        sorted.into_iter().map(row),
        [8, 10, 20, 6, 16].map(Constraint::Length),
    )
    .header(Row::new(head).dim())
}

/// Lists the slowest requests. A narrow terminal shows each path below its operation and client.
fn slowest(requests: &[Slow], terminal_width: u16) -> Table<'_> {
    let is_narrow = terminal_width < ONE_LINE_WIDTH_MIN;
    let request = |operation: &str, client: &str, path: &str| {
        let separator = if is_narrow { '\n' } else { ' ' };
        format!("{operation:<14} {client:<16}{separator}{path}")
    };
    let height = 1 + u16::from(is_narrow);
    let ms = |us: u64| format!("{:>8.1}", us as f64 / 1000.0);
    let row = |slow: &Slow| {
        let stages = slow.stages.unwrap_or_default();
        let cells = [
            slow.us,
            stages.queue,
            stages.log,
            stages.quorum,
            stages.apply + stages.send,
        ]
        .map(ms);
        let [operation, client, path] =
            [&slow.operation, &slow.address, &slow.path].map(|text| Escaped(text).to_string());
        let last = request(&operation, &client, &path);
        Row::new(cells.into_iter().chain([last])).height(height)
    };
    let widths = [
        [Constraint::Length(8); 5].as_slice(),
        &[Constraint::Fill(1)],
    ]
    .concat();
    let times = ["took ms", "queue", "log", "quorum", "response"].map(|name| format!("{name:>8}"));
    let head = times
        .into_iter()
        .chain([request("operation", "client", "path")]);
    Table::new(requests.iter().map(row), widths).header(Row::new(head).height(height).dim())
}

/// Returns the response of server `id` to `query`. A load balancer may pass the query to another
/// server, whose load would then count twice.
fn load_of(id: u16, query: impl Fn() -> std::io::Result<String>) -> std::io::Result<String> {
    const REPEATS_MAX: usize = 16;
    let is_foreign = |load: LoadReport| load.threads.iter().any(|thread| thread.server != id);
    for _ in 0..REPEATS_MAX {
        let response = query()?;
        if !serde_json::from_str(&response).is_ok_and(is_foreign) {
            return Ok(response);
        }
    }
    Err(std::io::Error::other(
        "only other servers respond at this address",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    #[test]
    fn a_plain_zookeeper_is_measured_by_its_connections() {
        let cons = |requests| {
            connections(&format!(
                " /10.0.0.7:4711[1](queued=0,recved={requests},sent=9,sid=0x1)\n \
                 /10.0.0.8:1[0](queued=0,recved=1,sent=0)\n\n"
            ))
        };
        let mut poller = TopPoller::new(
            SurveyOptions {
                patience: STATUS_TIMEOUT,
                tls: None,
            },
            ClientSettings::default(),
        );
        assert_eq!(poller.rates(cons(5)).addresses.len(), 0);
        thread::sleep(Duration::from_millis(20));
        let top = poller.rates(cons(5000));
        let busy = top
            .addresses
            .iter()
            .find(|share| share.name == "10.0.0.7")
            .unwrap();
        assert!(busy.requests_per_s > 0.0 && top.addresses.len() == 2);
    }

    /// Starts a mock Apache ZooKeeper with one client that sends 100 requests between two polls.
    fn zookeeper() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || {
            let mut requests = 0;
            for mut stream in listener.incoming().flatten() {
                let mut word = [0; 4];
                stream.read_exact(&mut word).unwrap();
                requests += if word == *b"cons" { 100 } else { 0 };
                let response = match &word {
                    b"srvr" => "Zookeeper version: 3.9.3\nMode: standalone\n".into(),
                    b"cons" => {
                        format!(" /10.0.0.7:4711[1](queued=0,recved={requests},sent=9,sid=0x1)\n\n")
                    }
                    _ => String::new(),
                };
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        address
    }

    #[test]
    fn a_single_report_polls_zookeeper_twice() {
        let mut poller = TopPoller::new(
            SurveyOptions {
                patience: Duration::from_secs(5),
                tls: None,
            },
            ClientSettings::default(),
        );
        let report = poller.poll_once(&[zookeeper()]);
        let busy: Vec<_> = report
            .load
            .addresses
            .iter()
            .map(|share| (share.name.as_str(), share.requests_per_s > 10.0))
            .collect();
        assert_eq!((busy, report.warning), (vec![("10.0.0.7", true)], None));
    }

    /// Renders `found` and returns the rows of the screen.
    fn screen(view: &TopScreen, report: &TopReport) -> Vec<String> {
        let mut screen = Terminal::new(TestBackend::new(80, 10)).unwrap();
        screen.draw(|frame| view.draw(frame, report)).unwrap();
        (0..10)
            .map(|y| {
                (0..80)
                    .map(|x| screen.backend().buffer()[(x, y)].symbol())
                    .collect()
            })
            .collect()
    }

    #[test]
    fn the_screen_sorts_by_the_selected_column() {
        let share = |name: &str, requests_per_s, watches| TopEntry {
            name: name.into(),
            requests_per_s,
            bytes_per_s: 100.0 / requests_per_s,
            cpu_percent: requests_per_s,
            watches,
        };
        let mut top = LoadReport {
            addresses: vec![share("10.0.0.1", 1.0, 8)],
            ..LoadReport::default()
        };
        top.merge(LoadReport {
            addresses: vec![share("10.0.0.2", 5.0, 9), share("10.0.0.1", 1.0, 8)],
            ..LoadReport::default()
        });
        let report = TopReport {
            load: top,
            ..TopReport::default()
        };
        let mut view = TopScreen::default();
        for (column, first) in [
            ("▼requests/s", "10.0.0.2"),
            ("▼KiB/s", "10.0.0.1"),
            ("▼CPU %", "10.0.0.2"),
            ("▼watches", "10.0.0.1"),
        ] {
            let rows = screen(&view, &report);
            assert!(
                rows[3].contains(column)
                    && rows[3].matches('▼').count() == 1
                    && rows[4].contains(first),
                "{rows:?}"
            );
            assert!(view.press(KeyCode::Char('s').into()));
        }
        assert!(!view.press(KeyCode::Char('q').into()));
    }

    #[test]
    fn the_busiest_thread_comes_first() {
        let json = r#"{"threads": [{"server": 1, "name": "pipeline", "busy_percent": 5}, {"server": 2, "name": "shard-3", "busy_percent": 99}]}"#;
        let report = TopReport {
            load: serde_json::from_str(json).unwrap(),
            ..TopReport::default()
        };
        let mut view = TopScreen::default();
        view.press(KeyCode::Char('7').into());
        let rows = screen(&view, &report);
        assert!(
            rows[1].contains("7 Threads")
                && rows[4].contains("99.0")
                && rows[4].contains("2      shard-3"),
            "{rows:?}"
        );
    }

    #[test]
    fn an_empty_report_shows_zero_requests() {
        assert!(screen(&TopScreen::default(), &TopReport::default())[0].contains("  0 requests/s"));
    }
}
