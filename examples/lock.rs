//! A distributed flock(1): waits for the lock, runs a command, and releases the lock.
//!
//!     cargo run --example lock -- [ADDRESS] PATH COMMAND [ARGUMENT...]
//!
//! The command receives a fencing token in `LOCK_TOKEN`, which increases with each holder. It is
//! killed if the session may have expired. See docs/recipes/lock.md.

mod session;

use session::{arguments, close, connect, lock_options, lost, persist};
use std::process::ExitCode;
use tokio::process::Command;
use zookeeper_client as zk;

/// Exit code for a lost lock: `EX_TEMPFAIL` from sysexits.h, which commands rarely use themselves.
const LOCK_LOST: u8 = 75;

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let (address, rest) = arguments();
    let [path, command @ ..] = rest.as_slice() else {
        return usage();
    };
    if command.is_empty() {
        return usage();
    }
    loop {
        let client = connect(&address).await?;
        let code = run_locked(&client, path, command).await;
        close(client).await;
        if let Some(code) = code? {
            return Ok(code);
        }
    }
}

fn usage() -> Result<ExitCode, Box<dyn std::error::Error>> {
    eprintln!("usage: lock [ADDRESS] PATH COMMAND [ARGUMENT...]");
    Ok(ExitCode::from(2))
}

/// Runs the command under the lock and returns its exit code. Returns `None` if the connection was
/// reset while acquiring the lock; the caller must then retry with a new session.
async fn run_locked(
    client: &zk::Client,
    path: &str,
    command: &[String],
) -> Result<Option<ExitCode>, Box<dyn std::error::Error>> {
    // Uses the node names of Curator's InterProcessMutex, so Java and Rust programs can share a
    // lock.
    let prefix = zk::LockPrefix::new_curator(path, "lock-")?;
    let options = lock_options()?;
    let lock = match client.lock(prefix, command[0].as_bytes(), options).await {
        // The connection was reset, so the lock node may or may not exist. Closing the session
        // deletes it.
        Err(zk::Error::Custom(_)) => return Ok(None),
        lock => lock?,
    };

    // Each holder's node is newer than its predecessor's, so its czxid is a fencing token.
    let Some(stat) = persist(|| client.check_stat(lock.lock_path())).await? else {
        return Err(format!(
            "lock node {} was deleted by another client",
            lock.lock_path()
        )
        .into());
    };
    let mut child = Command::new(&command[0])
        .args(&command[1..])
        .env("LOCK_TOKEN", stat.czxid.to_string())
        .spawn()?;
    let code = tokio::select! {
        status = child.wait() => status?.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1),
        () = lost(client) => {
            child.kill().await?;
            eprintln!("lock: the session may have expired; killed the command");
            LOCK_LOST
        }
    };
    // Dropping the lock deletes its node, which wakes the next contender.
    drop(lock);
    Ok(Some(ExitCode::from(code)))
}
