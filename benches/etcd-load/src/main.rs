//! `etcd-load WORKLOAD NAME=VALUE...`: applies a load of `falconer-loadgen` to etcd, and prints
//! JSON with the same field names.
//!
//! `write`, `create` and `read` are closed loops. Reads are serializable, which is ZooKeeper's
//! guarantee. `feed` writes at `rate` while `consumers` connections watch all keys; its operations
//! are events, timed from when the put was sent. The scripts in `benches` run this program and pass
//! every parameter.

mod grpc;

use grpc::{Channel, Responses, fields, message};
use hdrhistogram::Histogram;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, LocalSet};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Field 7 of a range request, `serializable`, set to true.
const SERIALIZABLE: [u8; 2] = [7 << 3, 1];

/// The parameters and measurements that all tasks share.
struct Run {
    parameters: BTreeMap<String, String>,
    size: usize,
    keys: u64,
    begin: Instant,
    latencies: RefCell<Histogram<u64>>,
}

fn text<'a>(parameters: &'a BTreeMap<String, String>, name: &str) -> Outcome<&'a str> {
    Ok(parameters
        .get(name)
        .ok_or_else(|| format!("missing parameter {name}=VALUE"))?)
}

fn number(parameters: &BTreeMap<String, String>, name: &str) -> Outcome<f64> {
    Ok(text(parameters, name)?
        .parse()
        .map_err(|error| format!("{name}: {error}"))?)
}

fn key(number: u64) -> String {
    format!("/falconer-loadgen/d{:04}/k{number:07}", number / 1000)
}

impl Run {
    fn now_ns(&self) -> u64 {
        self.begin.elapsed().as_nanos() as u64
    }

    fn record(&self, sent_ns: u64) {
        self.latencies
            .borrow_mut()
            .saturating_record(self.now_ns() - sent_ns);
    }

    /// Opens as many connections as the parameter `count` says, spread over the servers.
    async fn connect(&self, count: &str) -> Outcome<Vec<Channel>> {
        let mut channels = Vec::new();
        for server in text(&self.parameters, "server")?
            .split(',')
            .cycle()
            .take(number(&self.parameters, count)? as usize)
        {
            channels.push(Channel::connect(server).await?);
        }
        Ok(channels)
    }

    /// Writes a value that starts with the current time.
    async fn put(&self, channel: &Channel, number: u64) -> Outcome<()> {
        let mut value = self.now_ns().to_be_bytes().to_vec();
        value.resize(self.size, b'x');
        channel
            .call(
                "KV/Put",
                &message(&[(1, key(number).as_bytes()), (2, &value)]),
            )
            .await
            .map(drop)
    }

    async fn get(&self, channel: &Channel, number: u64) -> Outcome<()> {
        let request = [&message(&[(1, key(number).as_bytes())])[..], &SERIALIZABLE].concat();
        let response = channel.call("KV/Range", &request).await?;
        match fields(&response, 2)
            .flat_map(|pair| fields(pair, 5))
            .any(|value| value.len() == self.size)
        {
            true => Ok(()),
            false => {
                Err(format!("{} does not have the value that was written", key(number)).into())
            }
        }
    }

    async fn consume(&self, mut responses: Responses) -> Outcome<()> {
        loop {
            let response = responses.next().await?;
            for value in fields(&response, 11)
                .flat_map(|event| fields(event, 2))
                .flat_map(|pair| fields(pair, 5))
            {
                self.record(u64::from_be_bytes(
                    *value
                        .first_chunk()
                        .ok_or("a value is shorter than its time stamp")?,
                ));
            }
        }
    }

    /// Returns the run time of all server threads.
    fn server_cpu_ns(&self) -> Outcome<u64> {
        let mut total = 0;
        for pid in text(&self.parameters, "pids")?.split(',') {
            for task in fs::read_dir(format!("/proc/{pid}/task"))? {
                total += fs::read_to_string(task?.path().join("schedstat"))?
                    .split(' ')
                    .next()
                    .unwrap_or_default()
                    .parse::<u64>()?;
            }
        }
        Ok(total)
    }
}

/// Starts the tasks of a workload. They end only with an error.
async fn start(workload: &str, run: &Rc<Run>) -> Outcome<JoinSet<Outcome<()>>> {
    let (channels, outstanding) = (
        run.connect("connections").await?,
        number(&run.parameters, "outstanding")? as usize,
    );
    let slots = (channels.len() * outstanding) as u64;
    let senders = || {
        (0..slots)
            .zip(channels.iter().cycle())
            .map(|(slot, channel)| (slot, channel.clone(), run.clone()))
    };
    let mut tasks = JoinSet::new();
    if workload != "create" {
        // etcd 3.4 copies a buffer for each read, and that buffer keeps the size of the largest
        // burst of writes.
        let fillers = if workload == "read" {
            1
        } else {
            slots as usize
        };
        for (slot, channel, run) in senders().take(fillers) {
            tasks.spawn_local(async move {
                for number in (slot..run.keys).step_by(fillers) {
                    run.put(&channel, number).await?;
                }
                Ok(())
            });
        }
        while let Some(filled) = tasks.join_next().await {
            filled??;
        }
    }
    if workload == "feed" {
        let watch = message(&[(
            1,
            &message(&[(1, b"/falconer-loadgen/"), (2, b"/falconer-loadgen0")]),
        )]);
        for channel in run.connect("consumers").await? {
            let (run, mut responses) = (
                run.clone(),
                channel.open("Watch/Watch", &watch, false).await?,
            );
            // The first response confirms the watch.
            responses.next().await?;
            tasks.spawn_local(async move { run.consume(responses).await });
        }
        let (interval, first) = (
            Duration::from_secs_f64(1.0 / number(&run.parameters, "rate")?),
            Instant::now(),
        );
        for (slot, channel, run) in senders() {
            tasks.spawn_local(async move {
                for turn in (slot..).step_by(slots as usize) {
                    tokio::time::sleep_until((first + interval * turn as u32).into()).await;
                    run.put(&channel, turn % run.keys).await?;
                }
                Ok(())
            });
        }
        return Ok(tasks);
    }
    let (creates, reads) = (workload == "create", workload == "read");
    for (slot, channel, run) in senders() {
        tasks.spawn_local(async move {
            for turn in (slot..).step_by(slots as usize) {
                let (sent_ns, number) = (
                    run.now_ns(),
                    if creates {
                        turn
                    } else {
                        turn * 7919 % run.keys
                    },
                );
                if reads {
                    run.get(&channel, number).await
                } else {
                    run.put(&channel, number).await
                }?;
                run.record(sent_ns);
            }
            Ok(())
        });
    }
    Ok(tasks)
}

/// Lets the tasks run for as many seconds as the parameter `seconds` says.
async fn keep_running(run: &Run, tasks: &mut JoinSet<Outcome<()>>, seconds: &str) -> Outcome<()> {
    match tokio::time::timeout(
        Duration::from_secs_f64(number(&run.parameters, seconds)?),
        tasks.join_next(),
    )
    .await
    {
        Ok(ended) => ended.ok_or("no connections")??,
        Err(_elapsed) => Ok(()),
    }
}

async fn measure(workload: &str, run: Rc<Run>) -> Outcome<()> {
    let mut tasks = start(workload, &run).await?;
    keep_running(&run, &mut tasks, "warmup").await?;
    run.latencies.borrow_mut().reset();
    let (cpu_before_ns, begin) = (run.server_cpu_ns()?, Instant::now());
    keep_running(&run, &mut tasks, "seconds").await?;
    let (seconds, cpu_us) = (
        begin.elapsed().as_secs_f64(),
        (run.server_cpu_ns()? - cpu_before_ns) as f64 / 1000.0,
    );
    let latencies = run.latencies.borrow();
    if latencies.is_empty() {
        return Err("no operation completed".into());
    }
    let ops = latencies.len() as f64;
    let [p50, p99] =
        [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64 / 1000.0);
    let (ops_per_s, cpu_us_per_op) = (ops / seconds, cpu_us / ops);
    println!(
        r#"{{"ops_per_s":{ops_per_s},"server_cpu_us_per_op":{cpu_us_per_op},"all":{{"p50_us":{p50},"p99_us":{p99}}}}}"#
    );
    Ok(())
}

fn main() -> Outcome<()> {
    let mut words = std::env::args().skip(1);
    let workload = words
        .next()
        .filter(|word| ["write", "create", "read", "feed"].contains(&word.as_str()));
    let workload = workload.ok_or("usage: etcd-load write|create|read|feed NAME=VALUE...")?;
    let parameter = |word: String| {
        word.split_once('=')
            .map(|(name, value)| (name.to_string(), value.to_string()))
    };
    let parameters = words
        .map(parameter)
        .collect::<Option<_>>()
        .ok_or("expected NAME=VALUE")?;
    let (size, keys) = (
        number(&parameters, "size")? as usize,
        (number(&parameters, "keys")? as u64).max(1),
    );
    let latencies = RefCell::new(Histogram::new_with_bounds(1000, 120_000_000_000, 3)?);
    let run = Rc::new(Run {
        parameters,
        size,
        keys,
        begin: Instant::now(),
        latencies,
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, measure(&workload, run))
}
