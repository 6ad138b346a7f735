//! Shared configuration, stored as lines of KEY=VALUE in one node. Watchers always converge on the
//! latest version.
//!
//!     cargo run --example configuration -- [ADDRESS] PATH set KEY=VALUE...
//!     cargo run --example configuration -- [ADDRESS] PATH watch
//!
//! Every write is conditional on the version that was read, so concurrent edits are never lost. See
//! docs/recipes/configuration.md.

mod session;

use session::{PERSISTENT, arguments, close, connect, persist};
use std::collections::BTreeMap;
use zk::Error;
use zookeeper_client as zk;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = arguments();
    let words: Vec<&str> = rest.iter().map(String::as_str).collect();
    match words.as_slice() {
        [path, "watch"] => loop {
            // A watcher owns no nodes, so it can continue with a new session.
            match watch(&connect(&address).await?, path).await {
                Error::SessionExpired => {
                    eprintln!("configuration: session expired; opening a new one")
                }
                error => return Err(error.into()),
            }
        },
        [path, "set", edits @ ..] if !edits.is_empty() => {
            let edits: Option<Vec<(&str, &str)>> =
                edits.iter().map(|edit| edit.split_once('=')).collect();
            let edits = edits.ok_or("each edit must have the form KEY=VALUE")?;
            let client = connect(&address).await?;
            let version = persist(|| edit(&client, path, &edits)).await?;
            println!("version {version}");
            close(client).await;
            Ok(())
        }
        _ => Err("usage: configuration [ADDRESS] PATH set KEY=VALUE... | watch".into()),
    }
}

/// Applies `edits` with a compare-and-set loop and returns the new version. Edits are idempotent,
/// so the caller can retry after a lost response.
async fn edit(client: &zk::Client, path: &str, edits: &[(&str, &str)]) -> Result<i32, Error> {
    client.mkdir(path, &PERSISTENT).await?;
    loop {
        let (data, stat) = client.get_data(path).await?;
        let text = String::from_utf8_lossy(&data).into_owned();
        let mut values: BTreeMap<&str, &str> = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .collect();
        values.extend(edits.iter().copied());
        let changed: String = values
            .iter()
            .map(|(key, value)| format!("{key}={value}\n"))
            .collect();
        match client
            .set_data(path, changed.as_bytes(), Some(stat.version))
            .await
        {
            Ok(stat) => return Ok(stat.version),
            Err(Error::BadVersion) => continue, // Another client wrote first: read again.
            Err(error) => return Err(error),
        }
    }
}

/// Prints the configuration at the start and after each change, until the session ends. Quick
/// changes may be coalesced, but the latest version is always printed.
async fn watch(client: &zk::Client, path: &str) -> Error {
    loop {
        // One request reads the data and sets the watch, so no change is missed.
        let changed = match persist(|| client.get_and_watch_data(path)).await {
            Ok((data, stat, changed)) => {
                let text = String::from_utf8_lossy(&data);
                println!(
                    "version {}: {}",
                    stat.version,
                    text.lines().collect::<Vec<_>>().join(" ")
                );
                changed
            }
            Err(Error::NoNode) => match persist(|| client.check_and_watch_stat(path)).await {
                Ok((None, created)) => {
                    println!("absent");
                    created
                }
                Ok((Some(_), _)) => continue, // The node was created between the two requests.
                Err(error) => return error,
            },
            Err(error) => return error,
        };
        changed.changed().await;
    }
}
