//! A handler that processes each event once, by committing its checkpoint in the same multi as its
//! work.
//!
//!     cargo run --example feed_handler -- [ADDRESS] ORDERS LEDGER
//!
//! Adds the number in each node that is created below ORDERS to the node LEDGER/total. Any number
//! of processes may run and crash: the version of LEDGER/checkpoint lets only one of them commit an
//! event. See docs/recipes/events.md.

mod session;

use falconer_client::{ConsumerError, FeedChangeKind, FeedEvent, FeedStart, NodeUpdate};
use session::{PERSISTENT, arguments, connect};
use std::error::Error;
use std::time::{Duration, Instant};
use zookeeper_client as zk;

/// Saving a position is a write, which moves the position again. An idle handler therefore saves it
/// only this often.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (address, rest) = arguments();
    let [orders, ledger] = rest.as_slice() else {
        return Err("usage: feed_handler [ADDRESS] ORDERS LEDGER".into());
    };
    loop {
        // It does not matter whether the last multi was applied: the stored checkpoint says where
        // to continue.
        let Err(error) = handle(&address, orders, ledger).await;
        if !is_temporary(&*error) {
            return Err(error.to_string().into());
        }
        eprintln!("continuing from the checkpoint: {error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn is_temporary(error: &(dyn Error + 'static)) -> bool {
    use zk::Error::{BadVersion, ConnectionLoss, Custom, SessionExpired, Timeout};
    matches!(
        error.downcast_ref::<zk::Error>(),
        Some(BadVersion | ConnectionLoss | Custom(_) | SessionExpired | Timeout)
    ) || matches!(
        error.downcast_ref::<ConsumerError>(),
        Some(ConsumerError::Unreachable(_))
    )
}

/// Follows the feed from the stored checkpoint until something fails.
async fn handle(
    address: &str,
    orders: &str,
    ledger: &str,
) -> Result<std::convert::Infallible, Box<dyn Error>> {
    let client = connect(address).await?;
    let checkpoint_path = format!("{ledger}/checkpoint");
    let total_path = format!("{ledger}/total");
    client.mkdir(&checkpoint_path, &PERSISTENT).await?;
    client.mkdir(&total_path, &PERSISTENT).await?;
    // If another process commits between these reads, the version is outdated and the first multi
    // fails.
    let (checkpoint, zk::Stat { mut version, .. }) = client.get_data(&checkpoint_path).await?;
    let mut total = number(&client.get_data(&total_path).await?.0);
    let start = if checkpoint.is_empty() {
        FeedStart::Snapshot
    } else {
        FeedStart::Position(String::from_utf8(checkpoint)?.parse()?)
    };

    let mut feed = session::feed_options(address, orders).open(start)?;
    let mut saved = Instant::now();
    loop {
        let (position, updates) = match tokio::task::block_in_place(|| feed.recv())? {
            FeedEvent::Snapshot { position, nodes } => (position, nodes),
            FeedEvent::Changes {
                position, changes, ..
            } => (position, changes),
            FeedEvent::Progress { position } if saved.elapsed() >= IDLE_SAVE_INTERVAL => {
                (position, Vec::new())
            }
            _ => continue,
        };
        total += updates.iter().map(amount).sum::<i64>();
        let mut multi = client.new_multi_writer();
        multi.add_set_data(
            &checkpoint_path,
            position.to_string().as_bytes(),
            Some(version),
        )?;
        multi.add_set_data(&total_path, total.to_string().as_bytes(), None)?;
        multi.commit().await.map_err(zk::Error::from)?;
        version = version.wrapping_add(1);
        saved = Instant::now();
        println!("total {total} at zxid {}", position.zxid);
    }
}

fn amount(update: &NodeUpdate) -> i64 {
    match (update.kind, &update.data) {
        (FeedChangeKind::Created | FeedChangeKind::Existing, Some(data)) => number(data),
        _ => 0,
    }
}

/// Data that is not a number counts as 0.
fn number(data: &[u8]) -> i64 {
    String::from_utf8_lossy(data).parse().unwrap_or(0)
}
