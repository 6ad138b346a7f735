//! `worker`: performs the job of one generator for a command with `--generators`, whose module
//! describes the messages.

use crate::args::{Arguments, LoadArgs, TargetArgs};
use crate::coordinator::RunStep;
use crate::generators::{Job, Message, VERSION};
use crate::output::print_line;
use crate::plan::RunPlan;
use crate::progress::ProgressDisplay;
use crate::report::Report;
use crate::run::{run_once, spec_of};
use clap::Parser;
use falconer_client::Password;
use std::error::Error;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const ALIVE_INTERVAL: Duration = Duration::from_secs(1);

fn send(message: &Message) {
    let json = serde_json::to_string(message).expect("numbers and strings only");
    // A login script may have printed something without a line end.
    print_line(format_args!("\n{json}"));
}

/// Returns whether the job produced a report.
pub(crate) fn serve(interrupted: &Arc<AtomicBool>) -> bool {
    thread::spawn(|| {
        loop {
            thread::sleep(ALIVE_INTERVAL);
            send(&Message::Alive);
        }
    });
    let message = perform(interrupted).map_or_else(
        |error| Message::Failed(error.to_string()),
        |report| Message::Report(Box::new(report)),
    );
    send(&message);
    matches!(message, Message::Report(_))
}

fn perform(interrupted: &Arc<AtomicBool>) -> Result<Report, Box<dyn Error>> {
    let line = crate::input::lines(io::stdin().lock()).next().transpose()?;
    let job: Job = serde_json::from_slice(&line.unwrap_or_default())
        .ok()
        .filter(|job: &Job| job.version == VERSION)
        .ok_or_else(|| {
            format!(
                "expected a job from a falconer-loadgen of the same version, {VERSION}, that was \
                 started with --generators"
            )
        })?;
    let mut file = None;
    if let Some(bytes) = job.file_bytes {
        io::copy(
            &mut io::stdin().take(bytes),
            file.insert(tempfile::NamedTempFile::new()?),
        )?;
    }
    let (target, load) = options(&job)?;
    let (_, spec) = spec_of(
        &file.as_ref().map_or(job.workload.as_str().into(), |file| {
            file.path().to_string_lossy()
        }),
        &load,
    )?;

    let (go, gone) = std::sync::mpsc::channel();
    let stop = interrupted.clone();
    thread::spawn(move || {
        let _ = crate::input::lines(io::stdin().lock())
            .map_while(Result::ok)
            .try_for_each(|_| go.send(()));
        stop.store(true, Ordering::Relaxed);
    });
    let on_step = |step| {
        send(&Message::Step(step));
        if step == RunStep::Opened {
            // Without a message, the run is interrupted.
            let _ = gone.recv();
        }
    };
    let plan = RunPlan {
        on_step: Some(&on_step),
        // The job has this generator's share of any rates in the file.
        schedule: load.schedule(),
        ..RunPlan::new(&target, &spec, &load)
    };
    Ok(run_once(
        &job.workload,
        &plan,
        &mut ProgressDisplay::new(false),
        interrupted,
    )?)
}

/// Returns the options of the original command, without what that command does itself.
fn options(job: &Job) -> Result<(TargetArgs, LoadArgs), Box<dyn Error>> {
    let (mut target, load) = Arguments::try_parse_from(&job.arguments)?
        .into_load()
        .ok_or("the command applies no load")?;
    crate::acl::set_default(target.acl.as_ref());
    let credentials = &mut target.credentials;
    if credentials.sasl.is_none() {
        credentials.sasl = job.sasl.as_deref().map(str::parse).transpose()?;
    }
    if credentials.auth.is_empty() {
        credentials.auth.extend(job.auth.clone().map(Password));
    }
    let mut target = TargetArgs {
        servers: job
            .servers
            .iter()
            .map(|server| server.parse())
            .collect::<Result<_, _>>()?,
        root: job.root.clone(),
        server_pids: Vec::new(),
        metrics: Vec::new(),
        disk: None,
        ..target
    };
    target.security = target.load_security()?;
    let load = LoadArgs {
        rate: job.rates.clone(),
        reconnect: load.reconnect || !load.at.is_empty(),
        generators: Vec::new(),
        speed: job.speed,
        ops: job.ops,
        outstanding: job.outstanding,
        seed: job.seed,
        ..load
    };
    Ok((target, load))
}
