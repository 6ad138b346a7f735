//! Entry point: parses the arguments, dispatches the command and returns its exit code.

use falconer_cli::{self as cli, Arguments, Command, Exit, Serve};
use falconer_runtime::{ServeOptions, StartError, logging};
use std::process::ExitCode;

// Sanitizers provide their own allocator.
#[cfg(not(asan))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    falconer_cli::set_commit(env!("FALCONER_BUILD_COMMIT"));
    let arguments = Arguments::read();
    let rebuild_options = arguments.rebuild_options();
    let ensemble_profile = arguments.ensemble_profile();
    match arguments.into_command() {
        Command::Backup(command) => cli::backup(&command).into(),
        Command::Certs(arguments) => cli::certs(&arguments).into(),
        Command::Client(command) => cli::run(&command).into(),
        Command::Digest(arguments) => cli::digest(&arguments).into(),
        Command::Doctor(arguments) => cli::doctor(&arguments).into(),
        Command::Ensemble(arguments) => {
            falconer_cli::ensemble_with(&arguments, ensemble_profile).into()
        }
        Command::Export(arguments) => cli::export(&arguments).into(),
        Command::Import(arguments) => cli::import(&arguments).into(),
        Command::Mirror(arguments) => cli::mirror(&arguments).into(),
        Command::Recover(arguments) => {
            falconer_cli::recover_with(&arguments, rebuild_options).into()
        }
        Command::Status(arguments) => cli::status(&arguments).into(),
        Command::Takeover(arguments) => cli::takeover(&arguments).into(),
        Command::Top(arguments) => cli::top(&arguments).into(),
        Command::Serve(arguments) => serve(&arguments),
        Command::Shell(arguments) => cli::shell(&arguments).into(),
        Command::Tls(arguments) => cli::tls(&arguments).into(),
        Command::Completions(arguments) => cli::completions(&arguments).into(),
        Command::Man(arguments) => cli::man(&arguments).into(),
        Command::Watch(arguments) => cli::hold(&arguments),
        Command::Lock(arguments) => cli::hold(&arguments),
        Command::Elect(arguments) => cli::hold(&arguments),
        Command::Member(arguments) => cli::hold(&arguments),
        Command::Queue(arguments) => cli::hold(&arguments),
    }
}

fn serve(arguments: &Serve) -> ExitCode {
    let loaded = match arguments.load_settings() {
        Ok(loaded) => loaded,
        Err(error) => {
            logging::print_line(format_args!("{error}"));
            return Exit::Usage.into();
        }
    };
    if arguments.settings.check {
        for warning in &loaded.warnings {
            logging::print_line(format_args!("{warning}"));
        }
        return cli::print(Serve::describe(&loaded.config), Exit::Clean).into();
    }
    if let Err(error) = logging::start(&loaded.config) {
        logging::print_line(format_args!("{error}"));
        return Exit::Usage.into();
    }
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    let running = loaded.config.clone();
    let reload = || match arguments.load_settings() {
        Ok(loaded) => {
            let changed = running.changed_settings(&loaded.config);
            if !changed.is_empty() {
                tracing::warn!(
                    settings = changed.join(","),
                    "changed settings are not in effect until the server restarts"
                );
            }
            Some(loaded.config)
        }
        Err(error) => {
            tracing::error!(%error, "configuration reload failed; keeping the current settings");
            None
        }
    };
    let import = arguments.suggest_import(&loaded.config);
    let log_profile = || {
        tracing::info!(
            profile = %arguments.settings.profile.as_deref().unwrap_or("default"),
            "started"
        )
    };
    falconer_runtime::prepare_process();
    let options = ServeOptions {
        is_new: arguments.settings.new,
        prepared: None,
        reload: &reload,
        on_serving: &log_profile,
    };
    match falconer_runtime::serve(loaded.config, options) {
        Ok(()) => Exit::Clean.into(),
        Err(error) => {
            let how = if matches!(error, StartError::ZooKeeper { .. }) {
                format!(": {import}")
            } else {
                String::new()
            };
            logging::announce_fatal(format_args!("{error}{how}"));
            ExitCode::from(error.exit_code())
        }
    }
}
