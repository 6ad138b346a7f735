//! Runs the recipes in examples/ as competing processes against a real server, which is killed with
//! SIGKILL while locks and queues are in use.

use crate::process::{Process, Server, WAIT_TIMEOUT, data_dir, free_port, poll};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use zookeeper_client as zk;

fn example(name: &str) -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_falconer"))
        .parent()
        .expect("binaries have a folder")
        .join("examples")
        .join(name);
    assert!(
        built.exists(),
        "{} is missing: `cargo test` builds it, as does `cargo build --examples`",
        built.display()
    );
    built
}

/// A running example program.
struct Recipe(Process);

impl Recipe {
    fn start(name: &str, server: &Server, words: &[&str]) -> Recipe {
        let mut command = Command::new(example(name));
        Recipe(Process::spawn(
            command
                .arg(&server.address)
                .args(words)
                .stdin(Stdio::null())
                .stdout(Stdio::piped()),
        ))
    }

    fn lines(&self) -> Vec<String> {
        self.0.output().lines().map(str::to_owned).collect()
    }

    /// Returns the rest of each output line that starts with `word`.
    fn printed(&self, word: &str) -> Vec<String> {
        self.lines()
            .iter()
            .filter_map(|line| line.strip_prefix(word))
            .map(|rest| rest.trim().to_string())
            .collect()
    }

    fn last(&self) -> String {
        self.lines().pop().unwrap_or_default()
    }

    fn signal(&self, signal: &str) {
        self.0.signal(signal);
    }

    /// Waits until the process has closed its output and the reader thread has stored every line.
    fn wait_for_output(&self) {
        self.0.complete_output();
    }

    #[track_caller]
    fn wait_for_success(&mut self) {
        assert_eq!(self.exit_code(), Some(0));
        self.wait_for_output();
    }

    /// Waits for the process to exit and returns its exit code.
    fn exit_code(&mut self) -> Option<i32> {
        self.0.wait().code()
    }
}

#[track_caller]
fn eventually<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    poll(probe).unwrap_or_else(|| panic!("not within {WAIT_TIMEOUT:?}: {what}"))
}

#[track_caller]
fn holds(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, || condition().then_some(()));
}

/// Kills the server with SIGKILL and restarts it with the same port and data.
fn kill_and_restart(server: Server, dir: &Path, port: u16) -> Server {
    server.kill();
    Server::start(dir, port)
}

#[test]
fn a_lock_has_one_holder_at_a_time_across_a_kill_of_the_server() {
    const CONTENDERS: usize = 3;
    const ROUNDS: usize = 6;
    let dir = data_dir();
    let scratch = data_dir();
    let port = free_port();
    let mut server = Server::start(dir.path(), port);
    // The file system checks mutual exclusion independently of the server: a second holder would
    // fail to create the directory.
    let held = scratch.path().join("held");
    let tokens = scratch.path().join("tokens");
    let script = format!(
        "mkdir {0} && echo $LOCK_TOKEN >> {1} && sleep 0.1 && rmdir {0}",
        held.display(),
        tokens.display()
    );
    let run = |server: &Server| Recipe::start("lock", server, &["/locks/one", "sh", "-c", &script]);
    let seen = || {
        std::fs::read_to_string(&tokens)
            .unwrap_or_default()
            .lines()
            .count()
    };

    let mut running: Vec<Recipe> = (0..CONTENDERS).map(|_| run(&server)).collect();
    let mut started = CONTENDERS;
    let mut killed = false;
    while !running.is_empty() {
        if !killed && seen() >= CONTENDERS * ROUNDS / 3 {
            server = kill_and_restart(server, dir.path(), port);
            killed = true;
        }
        let mut still = Vec::new();
        for mut recipe in running {
            match recipe.0.exit_status() {
                None => still.push(recipe),
                Some(status) => {
                    assert!(
                        status.success(),
                        "{status:?}: two processes held the lock, or the holder lost it"
                    );
                    if started < CONTENDERS * ROUNDS {
                        started += 1;
                        still.push(run(&server));
                    }
                }
            }
        }
        running = still;
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(killed);
    let text = std::fs::read_to_string(&tokens).unwrap();
    let tokens: Vec<i64> = text.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(tokens.len(), CONTENDERS * ROUNDS);
    assert!(
        tokens.is_sorted_by(|a, b| a < b),
        "a later holder has a greater token: {tokens:?}"
    );
}

#[test]
fn a_lock_that_may_be_lost_stops_its_command() {
    let dir = data_dir();
    let scratch = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let running = scratch.path().join("pid");
    let script = format!("echo $$ > {} && exec sleep 60", running.display());
    let mut holder = Recipe::start("lock", &server, &["/locks/two", "sh", "-c", &script]);
    let pid = eventually("the command runs", || {
        std::fs::read_to_string(&running)
            .ok()
            .filter(|text| text.ends_with('\n'))
    });
    server.kill();
    assert_eq!(holder.exit_code(), Some(75));
    assert!(
        !Path::new("/proc").join(pid.trim()).exists(),
        "the command still runs"
    );
}

#[test]
fn a_queue_neither_loses_nor_repeats_across_a_kill_of_the_server() {
    const ITEMS: usize = 80;
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let mut producers = Vec::new();
    for producer in 0..3 {
        let items: Vec<String> = (0..ITEMS)
            .map(|item| format!("{producer}-{item:03}"))
            .collect();
        let mut words = vec!["/queue", "put"];
        words.extend(items.iter().map(String::as_str));
        producers.push(Recipe::start("queue", &server, &words));
    }
    let consumers: Vec<Recipe> = (0..3)
        .map(|_| Recipe::start("queue", &server, &["/queue", "take"]))
        .collect();
    let done = || {
        consumers
            .iter()
            .flat_map(|consumer| consumer.printed("done"))
            .collect::<Vec<_>>()
    };
    holds("processing has started", || done().len() >= ITEMS / 2);
    let _server = kill_and_restart(server, dir.path(), port);
    for producer in &mut producers {
        producer.wait_for_success();
    }
    holds("all items are processed", || done().len() >= 3 * ITEMS);
    std::thread::sleep(Duration::from_millis(300)); // time for a duplicate item to appear
    let mut put: Vec<String> = producers
        .iter()
        .flat_map(|producer| producer.printed("put"))
        .collect();
    let mut done = done();
    put.sort_unstable();
    done.sort_unstable();
    assert_eq!(put, done);
    assert_eq!(put.len(), 3 * ITEMS);
    // Each consumer receives a producer's items in the order in which they were enqueued.
    for consumer in &consumers {
        let mut last: BTreeMap<String, String> = BTreeMap::new();
        for item in consumer.printed("done") {
            let before = last.insert(item[..1].to_string(), item.clone());
            assert!(
                before.is_none_or(|before| before < item),
                "{item} is out of order"
            );
        }
    }
}

#[test]
fn a_consumer_that_dies_leaves_its_item_to_others() {
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    Recipe::start("queue", &server, &["/queue", "put", "a", "b", "c"]).wait_for_success();
    // A client claims the first item and later dies without closing its session, which then
    // expires.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let claimant = runtime.block_on(async {
        let client = zookeeper_client::Client::connector()
            .with_session_timeout(Duration::from_secs(10))
            .with_detached()
            .connect(&server.address)
            .await
            .unwrap();
        let ephemeral =
            zookeeper_client::CreateMode::Ephemeral.with_acls(zookeeper_client::Acls::anyone_all());
        client
            .create("/queue/claims/item-0000000000", b"", &ephemeral)
            .await
            .unwrap();
        client
    });
    let mut consumer = Recipe::start("queue", &server, &["/queue", "take", "3"]);
    holds("the unclaimed items are done", || {
        consumer.printed("done").len() >= 2
    });
    runtime.shutdown_background();
    drop(claimant);
    consumer.wait_for_success();
    assert_eq!(consumer.printed("done"), ["b", "c", "a"]);
}

#[test]
fn configuration_keeps_every_edit_and_watchers_see_the_last() {
    const EDITORS: usize = 8;
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let watchers: Vec<Recipe> = (0..2)
        .map(|_| Recipe::start("configuration", &server, &["/config", "watch"]))
        .collect();
    holds("watchers report the absent node", || {
        watchers.iter().all(|watcher| watcher.last() == "absent")
    });
    let edits: Vec<String> = (0..EDITORS)
        .map(|key| format!("key{key}={}", key * key))
        .collect();
    let mut editors: Vec<Recipe> = edits
        .iter()
        .map(|edit| Recipe::start("configuration", &server, &["/config", "set", edit]))
        .collect();
    for editor in &mut editors {
        editor.wait_for_success();
    }
    let mut versions: Vec<String> = editors
        .iter()
        .map(|editor| {
            editor
                .printed("version")
                .pop()
                .expect("the command prints the version")
        })
        .collect();
    versions.sort_unstable();
    assert_eq!(
        versions,
        (1..=EDITORS)
            .map(|version| version.to_string())
            .collect::<Vec<_>>()
    );
    let last = format!("version {EDITORS}: {}", edits.join(" "));
    holds("watchers see the last version", || {
        watchers.iter().all(|watcher| watcher.last() == last)
    });

    let server = kill_and_restart(server, dir.path(), port);
    Recipe::start("configuration", &server, &["/config", "set", "key0=again"]).wait_for_success();
    let last = last.replace(
        &format!("version {EDITORS}: key0=0"),
        &format!("version {}: key0=again", EDITORS + 1),
    );
    holds("watches outlive the restart", || {
        watchers.iter().all(|watcher| watcher.last() == last)
    });
}

#[test]
fn group_members_see_joins_and_departures() {
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let join = |name| Recipe::start("membership", &server, &["/group", name]);
    let one = join("one");
    let mut two = join("two");
    let three = join("three");
    let all_see = |members: &[&Recipe], text: &str| {
        holds(text, || members.iter().all(|member| member.last() == text));
    };
    all_see(&[&one, &two, &three], "members: one three two");
    two.signal("-INT");
    two.wait_for_success();
    all_see(&[&one, &three], "members: one three");
    // A member that restarts while its old session is alive joins after that session expires.
    let owner = || {
        let stat = crate::process::falconer()
            .args(["stat", "/group/three", "--server", &server.address])
            .output()
            .unwrap();
        String::from_utf8(stat.stdout)
            .unwrap()
            .lines()
            .find(|line| line.starts_with("ephemeralOwner"))
            .expect("a member")
            .to_owned()
    };
    let old_session = owner();
    three.signal("-KILL");
    let again = join("three");
    all_see(&[&one, &again], "members: one three");
    assert_ne!(owner(), old_session);
    // A watcher may miss the short gap between those two sessions, but not a member that stays
    // away.
    again.signal("-KILL");
    all_see(&[&one], "members: one");
}

#[test]
fn an_election_has_one_leader_and_the_next_in_line_follows() {
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let mut candidates: Vec<(&str, Recipe)> = ["anna", "ben", "cleo"]
        .map(|name| {
            (
                name,
                Recipe::start("election", &server, &["/election", name]),
            )
        })
        .into();
    let mut epochs: Vec<i64> = Vec::new();
    for signal in ["-INT", "-KILL", "-INT"] {
        let epoch_of =
            |name: &str, recipe: &Recipe| recipe.printed(&format!("{name} leads, epoch")).pop();
        let (leader, epoch) = eventually("a leader is elected", || {
            candidates
                .iter()
                .enumerate()
                .find_map(|(at, (name, recipe))| Some((at, epoch_of(name, recipe)?)))
        });
        std::thread::sleep(Duration::from_millis(200)); // time for a second leader to appear
        let leaders = candidates
            .iter()
            .filter(|(name, recipe)| epoch_of(name, recipe).is_some())
            .count();
        assert_eq!(leaders, 1);
        epochs.push(epoch.parse().unwrap());
        candidates.remove(leader).1.signal(signal);
    }
    assert!(epochs.is_sorted_by(|a, b| a < b), "{epochs:?}");
}

#[test]
fn every_handler_sees_every_event_with_one_active_process_each() {
    const EVENTS: usize = 40;
    let dir = data_dir();
    let port = free_port();
    let server = Server::start(dir.path(), port);
    let handle = |name| Recipe::start("events", &server, &["/news", "handle", name]);
    let mut mailers = vec![handle("mailer"), handle("mailer")];
    let billing = handle("billing");
    let texts: Vec<String> = (0..EVENTS).map(|event| format!("e{event:02}")).collect();
    let mut words = vec!["/news", "publish"];
    words.extend(texts.iter().map(String::as_str));
    let mut publisher = Recipe::start("events", &server, &words);
    let seen = |recipe: &Recipe| {
        recipe
            .printed("handling")
            .into_iter()
            .chain(recipe.printed("again"))
            .collect::<Vec<_>>()
    };
    holds("processing has started", || seen(&billing).len() > 5);
    // Kill the active mailer and the server.
    let active = eventually("one mailer is active", || {
        mailers.iter().position(|mailer| !mailer.lines().is_empty())
    });
    let dead = mailers.remove(active);
    dead.signal("-KILL");
    dead.wait_for_output();
    let server = kill_and_restart(server, dir.path(), port);
    publisher.wait_for_success();
    let published = publisher.printed("published");
    assert_eq!(published.len(), EVENTS);
    holds("billing has received every event", || {
        seen(&billing).len() >= EVENTS
    });
    assert_eq!(
        billing.printed("handling"),
        published,
        "in order, and none twice"
    );
    // Counting lines would not do: both mailers may print the event that was in progress at the
    // kill.
    holds("the other mailer has taken over", || {
        [&dead, &mailers[0]]
            .into_iter()
            .any(|mailer| seen(mailer).contains(&published[EVENTS - 1]))
    });
    let begun_twice = mailers[0].printed("again");
    let mut both = dead.printed("handling");
    both.extend(
        mailers[0]
            .lines()
            .iter()
            .filter_map(|line| line.split_once(' '))
            .map(|(_, event)| event.to_string()),
    );
    both.dedup();
    assert_eq!(
        both, published,
        "the second mailer resumes where the first stopped"
    );
    assert!(begun_twice.len() <= 1, "{begun_twice:?}");
    let mut question = Recipe::start("events", &server, &["/news", "ask", "billing", "how much?"]);
    question.wait_for_success();
    assert_eq!(question.printed("answer"), ["HOW MUCH?"]);
    Recipe::start("events", &server, &["/news", "trim"]).wait_for_success();
}

#[tokio::test]
async fn the_feed_keeps_a_cache_and_a_total_exact_across_kills() {
    const ORDERS: u32 = 30;
    let dir = data_dir();
    let port = free_port();
    let mut server = Server::start(dir.path(), port);
    let open = zk::CreateMode::Persistent.with_acls(zk::Acls::anyone_all());
    let mut client = zk::Client::connect(&server.address).await.unwrap();
    client.create("/orders", b"", &open).await.unwrap();
    client.create("/orders/0", b"1", &open).await.unwrap();
    let cache = Recipe::start("feed_cache", &server, &["/orders"]);
    let handle = |server: &Server| Recipe::start("feed_handler", server, &["/orders", "/ledger"]);
    let mut handlers = [handle(&server), handle(&server)];
    holds("both have their snapshot", || {
        !cache.lines().is_empty() && handlers.iter().any(|handler| !handler.lines().is_empty())
    });
    for order in 1..ORDERS {
        // Every order has its own bit, so a lost and a repeated one cannot cancel out.
        let mut multi = client.new_multi_writer();
        multi
            .add_create(
                &format!("/orders/{order}"),
                (1u64 << order).to_string().as_bytes(),
                &open,
            )
            .unwrap();
        multi
            .add_delete(&format!("/orders/{}", order - 1), None)
            .unwrap();
        multi.commit().await.unwrap();
        if order % 8 == 0 {
            handlers[0].signal("-KILL");
            handlers[0] = handle(&server);
        }
        if order == ORDERS / 2 {
            // The next changes happen while the cache is disconnected.
            cache.signal("-STOP");
            server = kill_and_restart(server, dir.path(), port);
            client = zk::Client::connect(&server.address).await.unwrap();
        }
    }
    cache.signal("-CONT");
    let states: Vec<_> = (0..ORDERS)
        .map(|order| format!(r#"{{"/orders":"","/orders/{order}":"{}"}}"#, 1u64 << order))
        .collect();
    holds("the cache has caught up", || {
        cache.lines().len() >= states.len()
    });
    assert_eq!(cache.lines(), states);
    let total = ((1u64 << ORDERS) - 1).to_string();
    holds("the last order is handled", || {
        handlers
            .iter()
            .any(|handler| !handler.printed(&format!("total {total} ")).is_empty())
    });
    let client = zk::Client::connect(&server.address).await.unwrap();
    assert_eq!(
        client.get_data("/ledger/total").await.unwrap().0,
        total.as_bytes()
    );
}
