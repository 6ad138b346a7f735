//! An ordered work queue. One consumer at a time works on each item, and an item is removed only
//! when it is finished.
//!
//!     cargo run --example queue -- [ADDRESS] PATH put ITEM...
//!     cargo run --example queue -- [ADDRESS] PATH take [COUNT]
//!
//! `take` prints `doing ITEM` and `done ITEM`, and runs forever without a count. A lost response
//! never causes an item to be added or finished twice. See docs/recipes/queue.md.

mod session;

use session::{EPHEMERAL, NUMBERED, PERSISTENT, arguments, close, connect, persist};
use zk::{Error, MultiWriteError};
use zookeeper_client as zk;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = arguments();
    let words: Vec<&str> = rest.iter().map(String::as_str).collect();
    let (queue, action) = match words.as_slice() {
        [path, action @ ..] if !action.is_empty() => (Queue::at(path), action),
        _ => return Err("usage: queue [ADDRESS] PATH put ITEM... | take [COUNT]".into()),
    };
    let client = connect(&address).await?;
    queue.prepare(&client).await?;
    match action {
        ["put", items @ ..] => queue.put(&client, items).await?,
        ["take"] => queue.take(&client, u64::MAX).await?,
        ["take", count] => queue.take(&client, count.parse()?).await?,
        _ => return Err("expected put ITEM... or take [COUNT]".into()),
    }
    close(client).await;
    Ok(())
}

/// The directories of a queue. They hold sequential items, an ephemeral claim for each item in
/// progress, and an ephemeral node for each producer, whose version counts that producer's items.
struct Queue {
    items: String,
    claims: String,
    producers: String,
}

impl Queue {
    fn at(path: &str) -> Queue {
        Queue {
            items: format!("{path}/items"),
            claims: format!("{path}/claims"),
            producers: format!("{path}/producers"),
        }
    }

    async fn prepare(&self, client: &zk::Client) -> Result<(), Error> {
        for path in [&self.items, &self.claims, &self.producers] {
            persist(|| client.mkdir(path, &PERSISTENT)).await?;
        }
        Ok(())
    }

    /// Adds the items in order, and prints each once it is stored.
    async fn put(&self, client: &zk::Client, items: &[&str]) -> Result<(), Error> {
        let producer = format!("{}/{}", self.producers, client.session_id());
        match persist(|| client.create(&producer, b"", &EPHEMERAL)).await {
            Ok(_) | Err(Error::NodeExists) => {} // The name is unique to this session, so an earlier attempt created the node.
            Err(error) => return Err(error),
        }
        for (count, item) in items.iter().enumerate() {
            persist(|| self.put_one(client, &producer, count as i32, item.as_bytes())).await?;
            println!("put {item}");
        }
        Ok(())
    }

    /// Adds this producer's item number `count`. The same multi increments the version of the
    /// producer's node, which makes a retry harmless.
    async fn put_one(
        &self,
        client: &zk::Client,
        producer: &str,
        count: i32,
        item: &[u8],
    ) -> Result<(), Error> {
        let mut both = client.new_multi_writer();
        both.add_set_data(producer, b"", Some(count))?;
        both.add_create(&format!("{}/item-", self.items), item, &NUMBERED)?;
        match both.commit().await {
            Ok(_)
            | Err(MultiWriteError::OperationFailed {
                index: 0,
                source: Error::BadVersion,
            }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Processes `count` items, one at a time, always taking the oldest unclaimed one.
    async fn take(&self, client: &zk::Client, count: u64) -> Result<(), Error> {
        for _ in 0..count {
            let name = self.claim_next(client).await?;
            let (data, _) = persist(|| client.get_data(&format!("{}/{name}", self.items))).await?;
            let item = String::from_utf8_lossy(&data);
            println!("doing {item}");
            // A real consumer does its work here. If it crashes, its claim expires with its session
            // and another consumer takes over.
            persist(|| self.finish(client, &name)).await?;
            println!("done {item}");
        }
        Ok(())
    }

    /// Waits for an unclaimed item, claims it and returns its name.
    async fn claim_next(&self, client: &zk::Client) -> Result<String, Error> {
        loop {
            // The watches are set together with the reads, so any later change ends the wait below.
            let (mut items, items_changed) =
                persist(|| client.list_and_watch_children(&self.items)).await?;
            let (claims, claims_changed) =
                persist(|| client.list_and_watch_children(&self.claims)).await?;
            items.sort_unstable();
            for item in items.into_iter().filter(|item| !claims.contains(item)) {
                if persist(|| self.claim(client, &item)).await? {
                    return Ok(item);
                }
            }
            tokio::select! {
                _ = items_changed.changed() => {}
                _ = claims_changed.changed() => {}
            }
        }
    }

    /// Tries to claim the item. Returns false if another consumer has claimed or finished it.
    async fn claim(&self, client: &zk::Client, item: &str) -> Result<bool, Error> {
        let claim = format!("{}/{item}", self.claims);
        let mut both = client.new_multi_writer();
        both.add_check_version(&format!("{}/{item}", self.items), 0)?;
        both.add_create(&claim, b"", &EPHEMERAL)?;
        match both.commit().await {
            Ok(_) => Ok(true),
            Err(MultiWriteError::OperationFailed {
                index: 0,
                source: Error::NoNode,
            }) => Ok(false),
            Err(MultiWriteError::OperationFailed {
                index: 1,
                source: Error::NodeExists,
            }) => {
                // This session owns the claim if an earlier attempt succeeded but its response was
                // lost.
                let owner = client
                    .check_stat(&claim)
                    .await?
                    .map(|stat| stat.ephemeral_owner);
                Ok(owner == Some(client.session_id().0))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes an item that this session has claimed, together with the claim.
    async fn finish(&self, client: &zk::Client, item: &str) -> Result<(), Error> {
        let mut both = client.new_multi_writer();
        both.add_delete(&format!("{}/{item}", self.claims), Some(0))?;
        both.add_delete(&format!("{}/{item}", self.items), Some(0))?;
        match both.commit().await {
            // Only this session deletes its claim, so `NoNode` means that an earlier attempt
            // succeeded.
            Ok(_)
            | Err(MultiWriteError::OperationFailed {
                index: 0,
                source: Error::NoNode,
            }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
