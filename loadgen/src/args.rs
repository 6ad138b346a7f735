//! Command-line arguments and their validation.

use crate::actions::Action;
use crate::arrivals::{Arrivals, RateStep, Schedule};
use crate::background::BackgroundCommand;
use crate::clock::StartTime;
use crate::content::SizeDistribution;
use crate::gates::Gates;
use crate::group::own_rate;
use crate::help::with_headings;
use crate::knob::Knob;
use crate::pace::Speed;
use crate::profile::Profile;
use crate::security::Security;
use crate::server::Server;
use crate::side::{Side, parse_side};
use crate::spec::{OperationKind, Recipe, WorkloadSpec};
use crate::unused_flags::{NOT_FOR_RATINGS, NOT_FOR_TRACES};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use falconer_client::blocking::error::ClientError;
use falconer_client::blocking::tls_options::{CredentialOptions, TlsOptions};
use falconer_host::duration::parse_duration;
use falconer_wire::acl_text;
use std::path::PathBuf;
use std::time::Duration;

/// Load generator for servers that speak the ZooKeeper client protocol. Verifies every response and
/// exits with status 1 if one is wrong.
#[derive(Parser, Debug)]
#[command(
    name = "falconer-loadgen",
    version,
    args_conflicts_with_subcommands = true
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub run: RunArgs,
}

impl Arguments {
    /// Parses the command line, rejects flags without an effect, and loads the TLS files.
    pub(crate) fn read() -> Result<Arguments, String> {
        let matches = with_headings(Arguments::command()).get_matches();
        let mut arguments =
            Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let unused = crate::unused_flags::unused(&Arguments::command(), &matches);
        if !unused.is_empty() {
            return Err(format!("{}; remove such flags", unused.join(", ")));
        }
        // Each side of a comparison has its own servers, and so its own credentials.
        let is_comparison = matches!(arguments.command, Some(Command::Compare(_)));
        let target = match &mut arguments.command {
            None => &mut arguments.run.target,
            Some(Command::Replay(run)) => &mut run.target,
            Some(
                Command::Tune(TuneArgs { local, .. }) | Command::Scale(ScaleArgs { local, .. }),
            ) if local.restart.is_some() => &mut local.target,
            Some(Command::Compare(compare)) => &mut compare.target,
            Some(Command::Fill(fill)) => &mut fill.target,
            Some(Command::Clean { target, .. }) => target,
            Some(_) => return Ok(arguments),
        };
        if !is_comparison {
            target.security = target.load_security().map_err(|error| error.to_string())?;
        }
        target.apply_chroot()?;
        crate::acl::set_default(target.acl.as_ref());
        Ok(arguments)
    }

    /// Returns the options of a command that applies a workload.
    pub(crate) fn into_load(self) -> Option<(TargetArgs, LoadArgs)> {
        match self.command {
            None => Some((self.run.target, self.run.load)),
            Some(
                Command::Replay(RunArgs { target, load, .. })
                | Command::Compare(CompareArgs { target, load, .. }),
            ) => Some((target, load)),
            Some(
                Command::Tune(TuneArgs { local, load, .. })
                | Command::Scale(ScaleArgs { local, load, .. }),
            ) => Some((
                local.target,
                LoadArgs {
                    is_rating: true,
                    ..load
                },
            )),
            Some(_) => None,
        }
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// List the built-in workloads, or print the TOML of one.
    List { workload: Option<String> },
    /// Run the same load against several services in alternating rounds, and print ratios with
    /// confidence intervals.
    #[command(mut_arg("servers", |arg| arg.hide(true)), mut_arg("server_pids", |arg| arg.hide(true)))]
    Compare(CompareArgs),
    /// Forward clients to their servers, and write their traffic to a trace. Stores no values or
    /// credentials.
    Record(RecordArgs),
    /// Make a trace from ZooKeeper's transaction logs, or from an export of ClickHouse's
    /// system.zookeeper_log.
    Import(ImportArgs),
    /// Replay a trace, and report how many results differ from the recording.
    #[command(mut_args = replay_arg)]
    Replay(RunArgs),
    /// Act as one of the generators of a command with --generators, which starts this itself.
    #[command(hide = true)]
    Worker,
    /// Write the trace of `record`, which starts this itself.
    #[command(hide = true)]
    Recorder {
        sorting_bytes: usize,
        #[command(flatten)]
        trace: NewTraceArgs,
    },
    /// Generate the man pages.
    Man {
        /// Output directory. Receives falconer-loadgen.1 and one page per command.
        directory: PathBuf,
    },
    /// Combine the saved reports of generators that ran with the same --start-at.
    Merge {
        /// Reports written with --save or --json.
        #[arg(required = true, num_args = 2.., value_name = "FILE")]
        reports: Vec<PathBuf>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Start or restart Falconer with candidate settings, and write the best as a profile.
    #[command(mut_args = local_load_arg)]
    Tune(TuneArgs),
    /// Start or restart Falconer and raise the load until it saturates. Report the highest rates,
    /// what limits them, and whether a profile or more shards help.
    #[command(mut_args = local_load_arg, mut_arg("budget", |arg| arg.hide(true)))]
    Scale(ScaleArgs),
    /// Create many nodes in a two-level tree and keep them.
    Fill(FillOptions),
    /// Delete the root node (--root) and everything below it, unless the root has data.
    Clean {
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// Run one workload against one service.
#[derive(Args, Clone, Debug)]
pub(crate) struct RunArgs {
    /// A workload from `falconer-loadgen list`, a TOML file or a trace. Defaults to mixed.
    pub workload: Option<String>,
    /// Start to measure at this Unix time, together with other generators. Give each its own
    /// --root, and `merge` their reports.
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = StartTime::parse,
        conflicts_with_all = ["ops", "repeat", "find_max", "generators"]
    )]
    pub start_at: Option<StartTime>,
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub load: LoadArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Run the same load against several services.
#[derive(Args, Clone, Debug)]
pub(crate) struct CompareArgs {
    /// Services as NAME=HOST:PORT, with commas between servers. Append @PID to report CPU and
    /// memory: zk=127.0.0.1:2182@4711.
    #[arg(required = true, num_args = 2.., value_parser = parse_side)]
    pub sides: Vec<Side>,
    /// A workload from `falconer-loadgen list`, a TOML file or a trace.
    #[arg(long, default_value = "mixed")]
    pub workload: String,
    /// Number of runs per service. More rounds detect smaller differences.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Run a shell command repeatedly while the named service is under load: backup='falconer
    /// backup /tmp/all'. Use the same servers on both sides to measure the command's impact on
    /// clients.
    #[arg(long, value_name = "NAME=COMMAND", value_parser = BackgroundCommand::parse)]
    pub during: Vec<BackgroundCommand>,
    /// Write an HTML report with each service's latency percentiles and each round's throughput.
    /// With --find-max, it plots latency against rate.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Print the ratios and the report of every run as one line of JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub load: LoadArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RecordArgs {
    /// The address at which clients connect. The servers see this machine as their client.
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Server,
    /// Comma-separated HOST:PORT list. Connections are spread over these servers.
    #[arg(
        long = "server",
        default_value = "127.0.0.1:2181",
        value_delimiter = ','
    )]
    pub servers: Vec<Server>,
    /// Stop after this time instead of at Ctrl-C.
    #[arg(long, short, value_name = "TIME", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Memory for traffic that waits to be recorded. If that is not enough, the trace ends and is
    /// marked as incomplete.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub buffer_mib: u32,
    #[command(flatten)]
    pub trace: NewTraceArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ImportArgs {
    /// Transaction logs (version-2/log.*), or the result of `SELECT * FROM system.zookeeper_log
    /// ORDER BY event_time FORMAT JSONEachRow`.
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub trace: NewTraceArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct NewTraceArgs {
    /// The trace to write.
    #[arg(long, value_name = "FILE")]
    pub output: PathBuf,
    /// Replace node names consistently, so that the trace can be shared.
    #[arg(long, alias = "anonymize")]
    pub anonymise: bool,
}

/// Adapts an option of [`RunArgs`] to `replay`.
fn replay_arg(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "workload" => arg
            .required(true)
            .value_name("TRACE")
            .help("A file written by `record` or `import`"),
        id if NOT_FOR_TRACES.contains(&id) => arg.hide(true),
        "at" | "reconnect" => arg.hide(true),
        _ => arg,
    }
}

/// Search for the best server settings.
#[derive(Args, Clone, Debug)]
pub(crate) struct TuneArgs {
    /// A workload from `falconer-loadgen list`, a TOML file or a trace.
    #[arg(default_value = "mixed")]
    pub workload: String,
    /// Conditions under which the rate is maximised, such as 'p99<5ms'.
    #[arg(long, value_name = "CONDITIONS")]
    pub goal: Gates,
    /// Start from this profile instead of the default settings.
    #[arg(long, value_name = "NAME|FILE", value_parser = Profile::find)]
    pub profile: Option<Profile>,
    /// The profile to write.
    #[arg(long, value_name = "FILE", default_value = "tuned.toml")]
    pub output: PathBuf,
    /// Search these values of a setting instead of the built-in candidates: threads.shards=2,4. Can
    /// be repeated.
    #[arg(long = "try", value_name = "KEY=VALUES", value_parser = Knob::parse)]
    pub knobs: Vec<Knob>,
    /// Number of rounds that compare the best candidate with the default. More rounds detect
    /// smaller gains.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..=100))]
    pub rounds: u32,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub load: LoadArgs,
}

/// Find the server's ceiling.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScaleArgs {
    /// Workloads from `falconer-loadgen list`, TOML files or traces.
    #[arg(default_values = ["read", "write", "create"])]
    pub workloads: Vec<String>,
    /// Compare this profile with the default on every workload, instead of trying the shipped ones.
    /// Can be repeated.
    #[arg(long = "profile", value_name = "NAME|FILE", value_parser = Profile::find)]
    pub profiles: Vec<Profile>,
    /// Comma-separated shard counts to compare. Defaults to powers of two, as far as every thread
    /// has a CPU.
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=256))]
    pub shards: Vec<u32>,
    /// Number of runs at each ceiling and shard count. A profile's gain is confirmed in two more.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Write an HTML report with charts.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Print the report as one line of JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub load: LoadArgs,
}

/// The servers that a command starts or restarts.
#[derive(Args, Clone, Debug)]
pub(crate) struct LocalArgs {
    /// The server's binary. Defaults to `falconer` beside this program or in PATH.
    #[arg(long, value_name = "FILE")]
    pub falconer: Option<PathBuf>,
    /// A directory on the disk to use. The data is deleted afterwards.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Start an ensemble of this many servers on this machine instead of a standalone server.
    #[arg(
        long,
        value_name = "SERVERS",
        value_parser = clap::value_parser!(u32).range(2..=9),
        conflicts_with = "restart"
    )]
    pub ensemble: Option<u32>,
    /// Use the servers of --server. This shell command must restart them all with the profile in
    /// the file $CANDIDATE_PROFILE.
    #[arg(long, value_name = "COMMAND", requires = "servers")]
    pub restart: Option<String>,
    /// The CPUs of each restarted server, which determine the shard counts to try. Defaults to
    /// those of this machine.
    #[arg(long, value_name = "N", requires = "restart", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub server_cpus: Option<u32>,
    #[command(flatten)]
    pub target: TargetArgs,
}

/// Adapts an option of [`LoadArgs`] to the commands that perform many runs on their own servers.
fn local_load_arg(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "duration" => arg
            .default_value("2")
            .help("Duration of each run. A trace runs to its end"),
        "warmup" => arg.default_value("500ms"),
        "threads" => {
            let cpus = std::thread::available_parallelism().map_or(1, usize::from);
            arg.default_value(&*(cpus / 3).clamp(1, 16).to_string().leak())
        }
        id if NOT_FOR_RATINGS.contains(&id) => arg.hide(true),
        _ => arg,
    }
}

/// The service under test.
#[derive(Args, Clone, Debug)]
pub(crate) struct TargetArgs {
    /// Comma-separated HOST:PORT list. Connections are spread over these servers; only this option
    /// selects the target. A trailing path is a chroot for --root.
    #[arg(
        value_parser = Server::with_chroot,
        long = "server",
        default_value = "127.0.0.1:2181",
        value_delimiter = ','
    )]
    pub servers: Vec<Server>,
    #[command(flatten)]
    pub tls: TlsOptions,
    #[command(flatten)]
    pub credentials: CredentialOptions,
    /// Derived from `tls` and `credentials` by [`Arguments::read`].
    #[arg(skip)]
    pub security: Security,
    /// Report the CPU time and memory of this server process. Can be repeated.
    #[arg(long = "server-pid", value_name = "PID")]
    pub server_pids: Vec<u32>,
    /// Read this /metrics endpoint instead of the admin ports of Falconer's servers. Can be
    /// repeated.
    #[arg(long, value_name = "HOST:PORT")]
    pub metrics: Vec<Server>,
    /// Measure durable writes in this directory on the server's disk for two seconds before the
    /// run.
    #[arg(long, value_name = "DIR")]
    pub disk: Option<PathBuf>,
    /// The node under which all test nodes are created.
    #[arg(long, default_value = "/falconer-loadgen", value_parser = root)]
    pub root: String,
    /// ACL of the test nodes, such as auth::cdrwa. Default: open to everyone.
    #[arg(long, env = "FALCONER_ACL", hide_env_values = true, value_parser = acl_text::typed)]
    pub acl: Option<acl_text::EncodedAcl>,
    /// Use a root that has data or children, and delete those children.
    #[arg(long)]
    pub force: bool,
    /// Requested session timeout, in ms.
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    pub session_timeout_ms: u32,
    /// Time after which a response counts as lost, in ms.
    #[arg(long, default_value_t = 30_000)]
    pub reply_timeout_ms: u64,
    /// Time limit for each phase.
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = parse_duration)]
    pub limit: Duration,
}

/// Load intensity and duration. Omitted options take their values from the workload.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArgs {
    /// Number of connections, each with its own session. Groups keep their proportions.
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub connections: Option<u32>,
    /// Maximum in-flight operations per connection.
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub outstanding: Option<u32>,
    /// Bytes of data per node.
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(..=8 << 20))]
    pub size: Option<u32>,
    /// Number of nodes created before the run.
    #[arg(long, short, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: Option<u32>,
    /// Number of nodes created for each connection before the run.
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    pub population: Option<u32>,
    /// Number of connections that follow the change feed, in addition to the writers.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub consumers: Option<u32>,
    /// Put the test nodes this many levels further below the root. Each level adds 12 bytes to a
    /// path.
    #[arg(long, value_name = "LEVELS")]
    pub depth: Option<u32>,
    /// Number of further sessions that each watch a path that never changes.
    #[arg(long, value_name = "SESSIONS")]
    pub idle_watchers: Option<u32>,
    /// Percentage of reads, for workloads with only get and set.
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=100))]
    pub read_percent: Option<u32>,
    /// Number of load generator threads, for each group.
    #[arg(long, short, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub threads: u32,
    /// Duration of the measured phase. Defaults to 5 s, or to the whole of a trace.
    #[arg(long, short, value_name = "TIME", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Replay a trace at this multiple of its recorded speed, as fast as its `client` would go on
    /// this server, or at the `max` without any pause.
    #[arg(
        long,
        value_name = "FACTOR|client|max",
        value_parser = Speed::parse,
        conflicts_with_all = ["rate", "find_max"]
    )]
    pub speed: Option<Speed>,
    /// Replay this many independent copies of a trace at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub copies: u32,
    /// Send a trace's requests without waiting for the responses that its clients waited for. This
    /// measures the server's capacity, and not what the application would see.
    #[arg(long)]
    pub pipeline: bool,
    /// Set by the commands that rate settings.
    #[arg(skip)]
    pub is_rating: bool,
    /// Apply the load from these comma-separated hosts. They share --rate and --ops; every other
    /// option applies to each.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = host)]
    pub generators: Vec<String>,
    /// The shell command that starts falconer-loadgen on one of --generators.
    #[arg(
        long,
        value_name = "COMMAND",
        default_value = "ssh -o BatchMode=yes {host} falconer-loadgen"
    )]
    pub launch: String,
    /// Measure this many operations instead of a fixed duration.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub ops: Option<u64>,
    /// Duration of the unmeasured warm-up.
    #[arg(long, short, default_value = "2", value_name = "TIME", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Run an open loop at this many operations per second (50k), or in repeating steps
    /// (10k:5s,50k:1s). Groups keep the proportions of their rates.
    #[arg(long, value_parser = Schedule::parse, value_name = "RATE")]
    pub rate: Option<std::vec::Vec<RateStep>>,
    /// Distribution of arrival times in an open loop.
    #[arg(long, value_enum, default_value_t)]
    pub arrivals: Arrivals,
    /// Busy-wait in an open loop. Uses a full core but avoids about 50 us of timer delay.
    #[arg(long)]
    pub spin: bool,
    /// Resume sessions after a connection loss instead of ending the run.
    #[arg(long)]
    pub reconnect: bool,
    /// Start a shell command at this time in the measured phase and report the recovery time.
    /// Implies --reconnect. In `compare`, $FALCONER_SIDE names the service under load.
    #[arg(long, num_args = 2, value_names = ["TIME", "COMMAND"])]
    pub at: Vec<String>,
    /// Find the highest rate that meets conditions such as 'p99<5ms'. The search starts at --rate,
    /// or at 1000. On a trace, it starts near the maximum speed, and each run replays all of it.
    #[arg(long, value_name = "CONDITIONS", conflicts_with_all = ["ops", "repeat"])]
    pub find_max: Option<Gates>,
    /// Aim to finish a search within this time, by testing fewer rates or candidates.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub budget: Option<Duration>,
    /// Number of runs. Reports the run with the median throughput, and the range of all runs.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub repeat: u32,
    /// Random seed. The same seed selects the same keys.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Keep the test nodes after the run.
    #[arg(long)]
    pub keep: bool,
    /// Skip the final check that every acknowledged write is present.
    #[arg(long)]
    pub skip_final_check: bool,
}

/// Report options.
#[derive(Args, Clone, Debug)]
pub(crate) struct OutputArgs {
    /// Print a one-line summary.
    #[arg(long, short)]
    pub quiet: bool,
    /// Print the report as one line of JSON.
    #[arg(long)]
    pub json: bool,
    /// Save the JSON report, for use with --baseline.
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
    /// Write per-second stats as CSV.
    #[arg(long, value_name = "FILE")]
    pub csv: Option<PathBuf>,
    /// Write a Markdown summary.
    #[arg(long, value_name = "FILE")]
    pub md: Option<PathBuf>,
    /// Write the latency distribution in HdrHistogram's plot format.
    #[arg(long, value_name = "FILE")]
    pub hgrm: Option<PathBuf>,
    /// Write an HTML report with charts.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Exit with status 3 unless all conditions hold, such as 'set.p99<5ms,errors=0,worst>0.8*mean'.
    #[arg(long = "assert", value_name = "CONDITIONS")]
    pub gates: Option<Gates>,
    /// Exit with status 3 if the results are worse than this saved report (--save).
    #[arg(long, value_name = "FILE")]
    pub baseline: Option<PathBuf>,
    /// Allowed regression from the baseline, in percent.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=1000))]
    pub tolerance: u32,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct FillOptions {
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    /// Number of nodes to create.
    #[arg(long, short, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub nodes: u32,
    /// Bytes of data per node.
    #[arg(long, short, default_value_t = 100, value_parser = clap::value_parser!(u32).range(..=8 << 20))]
    pub size: u32,
    /// Create the tree of a large ClickHouse site: tables of 2,000 parts and blocks, with long
    /// paths and 46 bytes of data on average.
    #[arg(long, conflicts_with = "size")]
    pub clickhouse: bool,
    /// Number of connections.
    #[arg(long, short, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,
    /// Maximum in-flight creates per connection.
    #[arg(long, short, default_value_t = 250, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub outstanding: u32,
    /// Number of load generator threads.
    #[arg(long, short, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub threads: u32,
}

impl LoadArgs {
    /// Returns the duration of a workload that is not a trace.
    pub(crate) fn duration(&self) -> Duration {
        self.duration.unwrap_or(Duration::from_secs(5))
    }

    /// Returns whether a run replays all of a trace, whatever `--duration` says. The beginning
    /// alone may be much easier than the rest.
    pub(crate) fn rates_whole_trace(&self) -> bool {
        self.is_rating || self.find_max.is_some()
    }

    /// Returns the number of copies of a trace on all generators together.
    pub(crate) fn total_copies(&self) -> u64 {
        u64::from(self.copies) * self.generators.len().max(1) as u64
    }

    /// Applies the command-line overrides to `spec` and validates it.
    pub(crate) fn apply(&self, spec: &mut WorkloadSpec) -> Result<(), String> {
        let set = |field: &mut u32, flag: Option<u32>| *field = flag.unwrap_or(*field);
        set(&mut spec.outstanding, self.outstanding);
        if let Some(trace) = &spec.trace {
            spec.connections = trace.header.lanes.saturating_mul(self.copies);
            if self.threads > self.copies {
                return Err(format!(
                    "{} threads for --copies {}: each thread needs at least one copy",
                    self.threads, self.copies
                ));
            }
            return spec.validate();
        }
        for group in &mut spec.group {
            set(&mut group.outstanding, self.outstanding);
        }
        if self.ops.is_some() && spec.group.len() > 1 {
            return Err("--ops does not apply to several groups; use --duration".into());
        }
        set(&mut spec.connections, self.connections);
        set(&mut spec.keys, self.keys);
        set(&mut spec.population, self.population);
        set(&mut spec.consumers, self.consumers);
        set(&mut spec.depth, self.depth);
        set(&mut spec.idle_watchers, self.idle_watchers);
        if let Some(size) = self.size {
            let has_only_sessions = matches!(spec.recipe, Recipe::Storm | Recipe::Idle);
            if has_only_sessions && spec.keys == 0 && spec.population == 0 {
                return Err("--size has no effect on a workload without nodes".into());
            }
            spec.size = SizeDistribution::Fixed(size);
        }
        if let Some(percent) = self.read_percent {
            set_read_percent(spec, percent)?;
        }
        spec.validate()?;
        if self.threads <= spec.connections {
            spec.validate_watches(self.threads)
        } else {
            Err(format!(
                "{} threads for {} connections: each thread needs at least one connection",
                self.threads, spec.connections
            ))
        }
    }

    /// Returns the open-loop schedule, or `None` for a closed loop.
    pub(crate) fn schedule(&self) -> Option<Schedule> {
        self.rate.clone().map(|steps| Schedule {
            steps,
            arrivals: self.arrivals,
        })
    }

    /// Like [`LoadArgs::schedule`], but defaults to the rates of the workload's groups.
    pub(crate) fn schedule_for(&self, spec: &WorkloadSpec) -> Option<Schedule> {
        let own = |rate| Schedule::steady(rate, self.arrivals);
        self.schedule().or(own_rate(&spec.group).map(own))
    }

    /// Returns the commands scheduled with `--at`, for one side of a comparison or for none.
    pub(crate) fn actions(&self, side: Option<&str>) -> Result<Vec<Action>, String> {
        let action = |pair: &[String]| {
            Ok(Action {
                at: parse_duration(&pair[0])?,
                command: pair[1].clone(),
                side: side.map(Into::into),
            })
        };
        self.at.chunks(2).map(action).collect()
    }
}

fn set_read_percent(spec: &mut WorkloadSpec, percent: u32) -> Result<(), String> {
    let kind = |wanted| {
        spec.operation
            .iter()
            .position(|operation| operation.kind == wanted)
    };
    match (
        kind(OperationKind::Get),
        kind(OperationKind::Set),
        spec.operation.len(),
    ) {
        (Some(get), Some(set), 2) => {
            spec.operation[get].weight = percent;
            spec.operation[set].weight = 100 - percent;
            Ok(())
        }
        _ => Err("--read-percent requires a workload with only `get` and `set`".into()),
    }
}

/// A host becomes part of a shell command.
fn host(text: &str) -> Result<String, &'static str> {
    let is_plain = text.starts_with(char::is_alphanumeric)
        && text
            .chars()
            .all(|c| c.is_alphanumeric() || "@.:_-/".contains(c));
    if is_plain {
        Ok(text.into())
    } else {
        Err("expected a name such as g1 or user@g1.example.com")
    }
}

impl TargetArgs {
    /// Reads the files that the options name.
    pub(crate) fn load_security(&self) -> Result<Security, ClientError> {
        Security::of(&self.servers, &self.tls, &self.credentials)
    }

    /// Prefixes the root with the chroot of `--server`. No request leaves the root.
    fn apply_chroot(&mut self) -> Result<(), String> {
        let (last, others) = self.servers.split_last().expect("--server has a default");
        if others.iter().any(|server| !server.chroot.is_empty()) {
            return Err("--server: a chroot must follow the last server".into());
        }
        self.root = root(&format!("{}{}", last.chroot, self.root))
            .map_err(|why| format!("--server: invalid chroot: {why}"))?;
        Ok(())
    }
}

fn root(text: &str) -> Result<String, String> {
    let right = text.len() > 1
        && text
            .split('/')
            .skip(1)
            .all(|part| !part.is_empty() && part != "." && part != "..");
    if right && text.starts_with('/') && !text.starts_with("/zookeeper") {
        Ok(text.into())
    } else {
        Err("expected an absolute path such as /falconer-loadgen, other than / and outside /zookeeper".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<(RunArgs, WorkloadSpec), String> {
        let words = std::iter::once("x").chain(line.split_whitespace());
        let arguments = Arguments::try_parse_from(words).map_err(|error| error.to_string())?;
        let (_, mut spec) =
            WorkloadSpec::find(arguments.run.workload.as_deref().unwrap_or("mixed"))?;
        arguments.run.load.apply(&mut spec)?;
        Ok((arguments.run, spec))
    }

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn the_default_workload_takes_its_options_from_the_flags() {
        let (run, spec) =
            parse("--connections 7 --warmup 500ms --rate 10k --read-percent 90").unwrap();
        assert_eq!(
            (spec.connections, spec.keys, run.load.warmup),
            (7, 10_000, Duration::from_millis(500))
        );
        assert_eq!(
            (spec.operation[0].weight, spec.operation[1].weight),
            (90, 10)
        );
        assert_eq!(
            run.load.schedule().unwrap().steps,
            [RateStep {
                rate: 10_000.0,
                length: None
            }]
        );
    }

    #[test]
    fn the_at_option_takes_a_time_and_a_command() {
        let arguments = Arguments::try_parse_from([
            "x",
            "read",
            "--at",
            "2s",
            "kill -9 7",
            "--at",
            "5s",
            "true",
        ])
        .unwrap();
        let actions = arguments.run.load.actions(None).unwrap();
        assert_eq!(
            actions
                .iter()
                .map(|action| action.at.as_secs())
                .collect::<Vec<_>>(),
            [2, 5]
        );
        assert_eq!(actions[0].command, "kill -9 7");
    }

    #[test]
    fn invalid_input_is_rejected() {
        for line in [
            "read --server nowhere",
            "write --connections 0",
            "write --duration -1",
            "write -c 20 -k 10",
            "idle -c 2 --threads 3",
            "nonsense",
            "write --consumers 5",
            "feed --size 4",
            "storm --size 4",
            "idle --size 4",
            "feed -c 20 -k 10",
            "create --read-percent 5",
            "read --root /",
            "read --root /a//b",
            "read --root /zookeeper/x",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert!(parse("write -c 20 -k 20 --server 127.0.0.1:1,127.0.0.1:2").is_ok());
    }
}
