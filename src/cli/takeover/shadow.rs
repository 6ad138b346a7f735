//! `falconer takeover shadow`: runs a new server from its initial copy until the switch. It then
//! becomes the server in the same process, because loading the tree again would prolong the pause.

use super::channel::ControlKey;
use super::control::ControlHandler;
use super::link::ZkLeaderLink;
use super::new::NewEnsemble;
use super::old::{OldEnsemble, undialable};
use super::plan::unknown_address;
use super::relay::Relay;
use super::store::ShadowStore;
use super::{TakeoverFailure, failed, load};
use crate::Exit;
use clap::Args;
use falconer_config::{ConfigSources, SettingFlag, Settings};
use falconer_runtime::{
    ServeOptions, handle_signals, logging, prepare_process, restart_with, serve,
};
use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

/// Maximum number of control connections; further ones are closed.
const CONTROL_CONNECTIONS_MAX: usize = 64;
/// Delay between serving and freeing the copy of ZooKeeper's tree, so that reconnecting clients get
/// the CPU first.
const FREE_DELAY: Duration = Duration::from_secs(2);

/// Replicate the old ensemble as a non-voting follower.
///
/// Keeps a copy of the data in memory and proxies clients to the old servers. Can be stopped at any
/// time.
#[derive(Args, Debug)]
pub(super) struct ShadowArgs {
    /// Configuration file that this server will use after the switch.
    config: PathBuf,
    /// The zoo.cfg of one of the old servers.
    #[arg(long, value_name = "ZOO_CFG")]
    from: PathBuf,
}

impl ShadowArgs {
    /// Shadows the old ensemble until the switch, and then serves until the process is told to
    /// stop.
    pub(super) fn run(&self) -> Result<Exit, TakeoverFailure> {
        let (loaded, ensemble) = load(&self.sources())?;
        let config = loaded.config;
        let new = NewEnsemble::of(&config, &ensemble)?;
        let mut old = OldEnsemble::read(&self.from).map_err(|text| (Exit::Usage, text))?;
        logging::start(&config).map_err(|text| (Exit::Usage, text))?;
        for warning in &loaded.warnings {
            tracing::warn!("{warning}");
        }
        prepare_process();
        handle_signals().map_err(failed)?;
        let store = ShadowStore::open(&config);
        let is_sealed = store
            .as_ref()
            .is_ok_and(|store| store.sealed_attempt().is_some());
        // After the switch, this server would wait for an ensemble that has stopped.
        if let Some(done) = new.done(&new.survey()).filter(|_| !is_sealed) {
            return Err(failed(format!(
                "{done}. Run `falconer serve {}` on this machine",
                falconer_wire::shell::quote(self.config.display())
            )));
        }
        old.resolve_wildcards();
        for server in undialable(&old.members) {
            tracing::warn!("{}", unknown_address(server));
        }
        let link = Arc::new(ZkLeaderLink::new(old, config.server.id, is_sealed));
        let relay = Arc::new(Relay::new(&config, &new.members, link.clone()));
        let (open, mut opened) = mpsc::channel(1);
        let handler = Arc::new(ControlHandler::new(
            &config,
            link.clone(),
            relay.clone(),
            store.map_err(failed)?,
            open,
        ));

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let place = ensemble.listen_places()[0];
        let listener = runtime.block_on(TcpListener::bind(place));
        let listener = listener.map_err(|error| {
            failed(format!("cannot listen on {}:{}: {error}", place.0, place.1))
        })?;
        runtime.spawn(accept_control_connections(
            listener,
            new.key.clone(),
            handler.clone(),
        ));
        runtime.block_on(relay.start()).map_err(|error| {
            failed(format!(
                "cannot listen on {}: {error}",
                config.client_address()
            ))
        })?;
        let follower = link.clone();
        let watcher = handler.clone();
        thread::Builder::new()
            .name("follower".into())
            .spawn(move || follower.run())
            .map_err(failed)?;
        thread::Builder::new()
            .name("watcher".into())
            .spawn(move || watcher.watch_for_completion(&new))
            .map_err(failed)?;

        let store = runtime
            .block_on(opened.recv())
            .expect("the handler keeps the sender");
        link.stop();
        // Closes both ports and the proxied connections.
        runtime.shutdown_background();
        self.serve(config, store, &handler)
    }

    /// Returns the sources that `falconer serve CONFIG` would use.
    fn sources(&self) -> ConfigSources {
        let runtime = std::env::var("FALCONER_RUNTIME")
            .ok()
            .map(|value| SettingFlag {
                name: "FALCONER_RUNTIME",
                key: "threads.runtime",
                value,
            });
        ConfigSources {
            profile: None,
            file: Some(self.config.clone()),
            flags: runtime.into_iter().collect(),
        }
    }

    fn serve(
        &self,
        config: Settings,

        store: ShadowStore,
        handler: &ControlHandler,
    ) -> Result<Exit, TakeoverFailure> {
        tracing::info!("the old ensemble has stopped; starting the server");
        restart_with(vec!["serve".into(), self.config.clone().into()]);
        let running = config.clone();
        let reload = || {
            let loaded = falconer_config::load(&self.sources());
            let loaded = loaded
                .inspect_err(|error| {
                    tracing::error!(
                        %error,
                        "configuration reload failed; keeping the current settings"
                    )
                })
                .ok()?;
            let changed = running.changed_settings(&loaded.config);
            if !changed.is_empty() {
                tracing::warn!(
                    settings = changed.join(","),
                    "changed settings are not in effect until the server restarts"
                );
            }
            Some(loaded.config)
        };
        let (prepared, follower) = store.into_prepared().map_err(failed)?.unzip();
        let is_prepared = prepared.is_some();
        if !is_prepared {
            handler.on_slow_start();
        }
        let follower = Cell::new(follower.flatten());
        let on_serving = |_| {
            if is_prepared {
                handler.on_serving();
                let follower = follower.take();
                thread::spawn(move || (thread::sleep(FREE_DELAY), drop(follower)));
            }
        };
        let profile = config.tuning.profile.clone();
        let options = ServeOptions {
            is_new: false,
            profile: profile.as_deref().unwrap_or("default"),
            prepared,
            reload: &reload,
            on_serving: &on_serving,
        };
        if let Err(error) = serve(config, options) {
            logging::announce_fatal(
                error.to_string()
                    + &format!(
                        ". Fix this and run `falconer serve {}`",
                        falconer_wire::shell::quote(self.config.display())
                    ),
            );
            std::process::exit(error.exit_code().into());
        }
        Ok(Exit::Clean)
    }
}

/// Handles each connection on its own thread, which outlives the listener.
async fn accept_control_connections(
    listener: TcpListener,
    key: ControlKey,
    handler: Arc<ControlHandler>,
) {
    let permits = Arc::new(Semaphore::new(CONTROL_CONNECTIONS_MAX));
    loop {
        let (stream, _) = super::relay::accept(&listener).await;
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            continue;
        };
        let stream = stream.into_std();
        let key = key.clone();
        let handler = handler.clone();
        thread::spawn(move || {
            if let Err(error) = stream.and_then(|stream| handler.on_connection(stream, &key)) {
                tracing::debug!(%error, "control request failed");
            }
            drop(permit);
        });
    }
}
