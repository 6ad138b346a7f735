//! Leader election: waits to be elected, then leads until Ctrl-C or until the session may have
//! expired.
//!
//!     cargo run --example election -- [ADDRESS] PATH NAME
//!
//! The node PATH holds the leader's name and epoch. A disconnected leader stops leading before its
//! session can expire. See docs/recipes/election.md.

mod session;

use session::{arguments, close, connect, lock_options, lost, persist};
use zk::Error;
use zookeeper_client as zk;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = arguments();
    let [path, name] = rest.as_slice() else {
        return Err("usage: election [ADDRESS] PATH NAME".into());
    };
    loop {
        let client = connect(&address).await?;
        let ended = tokio::select! {
            ended = campaign(&client, path, name) => ended,
            pressed = tokio::signal::ctrl_c() => {
                println!("{name} resigns");
                close(client).await; // Deletes this candidate's node, so the next candidate leads.
                return Ok(pressed?);
            }
        };
        match ended {
            // `Custom`: the connection was reset during the campaign, so the candidate's node may
            // or may not exist.
            Ok(()) | Err(Error::SessionExpired | Error::RuntimeInconsistent | Error::Custom(_)) => {
                println!("{name} starts over")
            }
            Err(error) => return Err(error.into()),
        }
        close(client).await;
    }
}

/// Waits for leadership, then leads until the session may have expired.
async fn campaign(client: &zk::Client, path: &str, name: &str) -> Result<(), Error> {
    // Uses the node names of Curator's LeaderLatch, so Java and Rust programs can take part in the
    // same election.
    let prefix = zk::LockPrefix::new_curator(path, "latch-")?;
    let options = lock_options()?;
    let leadership = client.lock(prefix, name.as_bytes(), options).await?;

    // Each leader's node is newer than its predecessor's, so its czxid is an increasing epoch.
    let stat = persist(|| client.check_stat(leadership.lock_path())).await?;
    let epoch = stat.ok_or(Error::RuntimeInconsistent)?.czxid;

    // A write through `leadership` fails unless the leader's node still exists. Making every write
    // this way fences off a leader that has been replaced without noticing.
    let announcement = format!("{name} {epoch}");
    persist(|| leadership.set_data(path, announcement.as_bytes(), None)).await?;
    println!("{name} leads, epoch {epoch}");

    lost(client).await;
    println!("{name} leads no more");
    Ok(())
}
