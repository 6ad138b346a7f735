//! Publish and subscribe: every handler receives every event in order. A handler can run as several
//! processes, of which one is active.
//!
//!     cargo run --example events -- [ADDRESS] PATH publish TEXT...
//!     cargo run --example events -- [ADDRESS] PATH ask HANDLER TEXT
//!     cargo run --example events -- [ADDRESS] PATH handle HANDLER [COUNT]
//!     cargo run --example events -- [ADDRESS] PATH trim
//!
//! Events are never lost or published twice, and every redelivery is flagged. examples/events.py is
//! an interoperable Python version. See docs/recipes/publish-subscribe.md.

mod session;

use session::{EPHEMERAL, NUMBERED, PERSISTENT, arguments, close, connect, persist};
use zk::{Error, MultiWriteError};
use zookeeper_client as zk;

/// Number of recent events that `trim` always keeps, because a publisher may still look for one
/// after a lost response.
const KEPT: usize = 100;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (address, rest) = arguments();
    let words: Vec<&str> = rest.iter().map(String::as_str).collect();
    let [path, action @ ..] = words.as_slice() else {
        return Err("usage: events [ADDRESS] PATH publish|ask|handle ...".into());
    };
    let client = connect(&address).await?;
    for part in ["events", "handlers", "answers"] {
        let part = format!("{path}/{part}");
        persist(|| client.mkdir(&part, &PERSISTENT)).await?;
    }
    match action {
        ["publish", texts @ ..] => {
            for text in texts {
                println!(
                    "published {} {text}",
                    publish(&client, path, "tell", text).await?
                );
            }
        }
        ["ask", handler, text] => {
            let answer = format!(
                "{path}/answers/{}-{handler}",
                publish(&client, path, "ask", text).await?
            );
            println!("answer {}", wait_for(&client, &answer).await?);
            client.delete(&answer, None).await?;
        }
        ["handle", name] => Handler::new(&client, path, name).run(u64::MAX).await?,
        ["handle", name, count] => {
            Handler::new(&client, path, name)
                .run(count.parse()?)
                .await?
        }
        ["trim"] => trim(&client, path).await?,
        _ => {
            return Err(
                "expected publish TEXT..., ask HANDLER TEXT, handle HANDLER [COUNT] or trim".into(),
            );
        }
    }
    close(client).await;
    Ok(())
}

/// Parses the ten-digit sequence number at the end of a node name.
fn number(name: &str) -> u64 {
    name.get(name.len().saturating_sub(10)..)
        .and_then(|digits| digits.parse().ok())
        .unwrap_or(0)
}

/// Stores the event and returns its number. Handlers respond to events of the kind `ask`.
async fn publish(client: &zk::Client, path: &str, kind: &str, text: &str) -> Result<u64, Error> {
    let mark = format!(
        "{kind}-{:016x}{:016x}",
        rand::random::<u64>(),
        rand::random::<u64>()
    );
    let (events, prefix) = (format!("{path}/events"), format!("{path}/events/{mark}-"));
    loop {
        match client.create(&prefix, text.as_bytes(), &NUMBERED).await {
            Ok((_, sequence)) => return Ok(number(&sequence.to_string())),
            Err(Error::ConnectionLoss | Error::Custom(_)) => {}
            Err(error) => return Err(error),
        }
        // The response was lost. Look for the unique prefix to see whether the event was stored.
        let names = persist(|| client.list_children(&events)).await?;
        if let Some(name) = names.iter().find(|name| name.starts_with(&mark)) {
            return Ok(number(name));
        }
    }
}

/// Waits until the node exists and returns its data.
async fn wait_for(client: &zk::Client, path: &str) -> Result<String, Error> {
    loop {
        let (there, changed) = persist(|| client.check_and_watch_stat(path)).await?;
        if there.is_some() {
            let (data, _) = persist(|| client.get_data(path)).await?;
            return Ok(String::from_utf8_lossy(&data).into_owned());
        }
        changed.changed().await;
    }
}

/// Deletes the events that all handlers have finished, except the newest [`KEPT`].
async fn trim(client: &zk::Client, path: &str) -> Result<(), Error> {
    let handlers = format!("{path}/handlers");
    let events = format!("{path}/events");
    let mut done = u64::MAX;
    for name in persist(|| client.list_children(&handlers)).await? {
        let handler = format!("{handlers}/{name}");
        let (position, _) = persist(|| client.get_data(&handler)).await?;
        let position = String::from_utf8_lossy(&position).into_owned();
        done = done.min(
            position
                .split(' ')
                .next()
                .and_then(|number| number.parse().ok())
                .unwrap_or(0),
        );
    }
    let mut names = persist(|| client.list_children(&events)).await?;
    names.sort_by_key(|name| number(name));
    names.truncate(names.len().saturating_sub(KEPT));
    for name in names
        .iter()
        .filter(|name| done < u64::MAX && number(name) < done)
    {
        let event = format!("{events}/{name}");
        match persist(|| client.delete(&event, None)).await {
            Ok(()) | Err(Error::NoNode) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// One process of a named handler. One process per name is active, and the others are on standby.
struct Handler<'a> {
    client: &'a zk::Client,
    name: &'a str,
    events: String,
    answers: String,
    /// Path of the progress node. Its data `12` means that all events before 12 are finished.
    /// `12 begun` adds that event 12 was started.
    position: String,
    active: String,
}

impl<'a> Handler<'a> {
    fn new(client: &'a zk::Client, path: &str, name: &'a str) -> Handler<'a> {
        let position = format!("{path}/handlers/{name}");
        Handler {
            client,
            name,
            events: format!("{path}/events"),
            answers: format!("{path}/answers"),
            active: format!("{position}/active"),
            position,
        }
    }

    async fn run(&self, count: u64) -> Result<(), Error> {
        persist(|| self.client.mkdir(&self.position, &PERSISTENT)).await?;
        self.become_active().await?;
        let mut handled = 0;
        while handled < count {
            match self.handle_next().await {
                Ok(()) => handled += 1,
                // This process paused for so long that another one took over. That process sees any
                // event marked as begun.
                Err(Error::BadVersion) => {
                    eprintln!("another process has taken over");
                    self.become_active().await?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until this process is the active one for its handler.
    async fn become_active(&self) -> Result<(), Error> {
        loop {
            match persist(|| self.client.create(&self.active, b"", &EPHEMERAL)).await {
                Ok(_) => return Ok(()),
                Err(Error::NodeExists) => {}
                Err(error) => return Err(error),
            }
            let (other, changed) =
                persist(|| self.client.check_and_watch_stat(&self.active)).await?;
            match other {
                // This session owns the node: an earlier attempt succeeded, but its response was
                // lost.
                Some(stat) if stat.ephemeral_owner == self.client.session_id().0 => return Ok(()),
                Some(_) => drop(changed.changed().await),
                None => {}
            }
        }
    }

    async fn handle_next(&self) -> Result<(), Error> {
        let (data, stat) = persist(|| self.client.get_data(&self.position)).await?;
        let position = String::from_utf8_lossy(&data).into_owned();
        let (after, begun) = position.split_once(' ').unwrap_or((&position, ""));
        let event = self.next_event(after.parse().unwrap_or(0)).await?;
        let place = format!("{}/{event}", self.events);
        let (text, _) = persist(|| self.client.get_data(&place)).await?;
        let number = number(&event);
        let text = String::from_utf8_lossy(&text).into_owned();

        self.step(stat.version, &format!("{number} begun"), None)
            .await?;
        println!(
            "{} {number} {text}",
            if begun.is_empty() {
                "handling"
            } else {
                "again"
            }
        );
        let answer = text.to_uppercase(); // A real handler does its work here.
        let answer = event
            .starts_with("ask")
            .then(|| (format!("{}/{number}-{}", self.answers, self.name), answer));
        self.step(stat.version + 1, &(number + 1).to_string(), answer)
            .await
    }

    /// Waits for the first event whose number is at least `after`.
    async fn next_event(&self, after: u64) -> Result<String, Error> {
        loop {
            let (names, changed) =
                persist(|| self.client.list_and_watch_children(&self.events)).await?;
            if let Some(next) = names
                .into_iter()
                .filter(|name| number(name) >= after)
                .min_by_key(|name| number(name))
            {
                return Ok(next);
            }
            changed.changed().await;
        }
    }

    /// Atomically updates the position and stores the response, if any. Fails with `BadVersion` if
    /// another process has taken over.
    async fn step(
        &self,
        version: i32,
        position: &str,
        answer: Option<(String, String)>,
    ) -> Result<(), Error> {
        loop {
            let mut both = self.client.new_multi_writer();
            both.add_set_data(&self.position, position.as_bytes(), Some(version))?;
            if let Some((path, text)) = &answer {
                both.add_create(path, text.as_bytes(), &PERSISTENT)?;
            }
            match both.commit().await {
                Ok(_) => return Ok(()),
                Err(MultiWriteError::OperationFailed { source, .. }) => return Err(source),
                Err(MultiWriteError::RequestFailed {
                    source: Error::ConnectionLoss | Error::Custom(_),
                }) => {}
                Err(error) => return Err(error.into()),
            }
            // The response was lost. The node's data and version show whether the multi was
            // applied.
            let (data, stat) = persist(|| self.client.get_data(&self.position)).await?;
            if (data.as_slice(), stat.version) == (position.as_bytes(), version + 1) {
                return Ok(());
            }
        }
    }
}
