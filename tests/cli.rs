//! Tests of the binary: exit codes, `serve --check`, and the client commands against a server that
//! the test starts. `FALCONER_TEST_SERVER=HOST:PORT` runs the client commands against another
//! server, such as ZooKeeper with TTL nodes enabled. The output must be the same.

use crate::process::falconer;
use std::io::Write;
use std::process::Stdio;
use tempfile::TempDir;

/// A server address, and the process and data directory if the test started the server.
struct Server {
    address: String,
    _running: Option<(crate::process::Server, TempDir)>,
}

impl Server {
    fn start() -> Server {
        if let Ok(address) = std::env::var("FALCONER_TEST_SERVER") {
            return Server {
                address,
                _running: None,
            };
        }
        let dir = crate::process::data_dir();
        let server = crate::process::Server::start(dir.path(), crate::process::free_port());
        Server {
            address: server.address.clone(),
            _running: Some((server, dir)),
        }
    }

    /// Runs a command against this server and returns its exit code, standard output and standard
    /// error.
    fn run(&self, line: &str) -> (i32, String, String) {
        self.run_with(line, &[])
    }

    fn run_with(&self, line: &str, input: &[u8]) -> (i32, String, String) {
        let mut child = falconer()
            .args(line.split(' '))
            .args(["--server", &self.address])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (
            output.status.code().unwrap(),
            text(output.stdout),
            text(output.stderr),
        )
    }

    #[track_caller]
    fn prints(&self, line: &str, want: &str) {
        assert_eq!(self.run(line), (0, want.into(), String::new()), "{line}");
    }

    #[track_caller]
    fn fails(&self, line: &str, want: &str) {
        assert_eq!(
            self.run(line),
            (1, String::new(), format!("falconer: {want}\n")),
            "{line}"
        );
    }
}

#[test]
fn basic_client_commands_work() {
    let server = Server::start();
    server.prints("create /app one", "/app\n");
    server.prints("get /app", "one");
    server.prints("set /app two --version 0", "");
    server.fails(
        "set /app three --version 0",
        "version No is not valid : /app",
    );
    server.prints("get /app", "two");
    server.prints("create /app/q x -s", "/app/q0000000000\n");
    server.prints("create /app/q y -s", "/app/q0000000001\n");
    server.prints("create /app/box -c", "/app/box\n");
    server.prints("create /app/ttl --ttl 60000", "/app/ttl\n");
    assert_eq!(
        server.run_with("create /app/box/in --stdin", b"a b\n"),
        (0, "/app/box/in\n".into(), String::new())
    );
    server.prints("get /app/box/in", "a b\n");
    server.prints("ls /app", "box\nq0000000000\nq0000000001\nttl\n");
    server.prints(
        "ls -R /app",
        "/app\n/app/box\n/app/box/in\n/app/q0000000000\n/app/q0000000001\n/app/ttl\n",
    );
    server.prints("ls /app/box /app/ttl", "/app/box:\nin\n/app/ttl:\n");
    // A missing path does not stop the other paths from being listed.
    let missing = |path: &str| format!("falconer: Node does not exist: {path}\n");
    assert_eq!(
        server.run("ls /no /app/box"),
        (1, "/app/box:\nin\n".into(), missing("/no"))
    );
    assert_eq!(
        server.run("get /no /app/q0000000000 /nor"),
        (1, "x".into(), missing("/no") + &missing("/nor"))
    );
    let (code, stat, _) = server.run("stat /app");
    let names: Vec<&str> = stat
        .lines()
        .map(|line| line.split(" = ").next().unwrap())
        .collect();
    let want = "cZxid ctime mZxid mtime pZxid cversion dataVersion aclVersion ephemeralOwner dataLength numChildren";
    assert_eq!((code, names.join(" ").as_str()), (0, want));
    assert!(
        stat.contains("cversion = 4\ndataVersion = 1\n")
            && stat.ends_with("dataLength = 3\nnumChildren = 4\n"),
        "{stat}"
    );
    assert_eq!(server.run("get -s /app").1, format!("two\n{stat}"));
    server.fails("delete /app", "Node not empty: /app");
    assert_eq!(
        server.run("delete /no /app/q0000000000 /app/q0000000001"),
        (1, String::new(), missing("/no"))
    );
    assert_eq!(
        server.run("delete -r /no /app"),
        (1, String::new(), missing("/no"))
    );
    server.fails("get /app", "Node does not exist: /app");
    server.fails("ls -R /app", "Node does not exist: /app");
    assert_eq!(server.run("create /app/").0, 2);
    server.prints("create /app", "/app\n");
    server.fails("create /app", "Node already exists: /app");
    server.prints("get /app/", "");
    server.prints("delete /app", "");
}

#[test]
fn the_server_option_takes_a_list_and_a_chroot() {
    let server = Server::start();
    server.prints("create /root", "/root\n");
    let under = Server {
        address: format!("127.0.0.1:1,{}/root", server.address),
        _running: None,
    };
    under.prints("create /a x --auth digest:u:p", "/a\n");
    under.prints("ls /", "a\n");
    under.prints("ls -R /", "/\n/a\n");
    server.prints("get /root/a", "x");
    server.fails("ls / --auth nosuch:x", "Authentication failed");
    server.prints("delete -r /root", "");
}

#[test]
fn a_missing_chroot_is_named_in_the_error() {
    let server = Server::start();
    let under = Server {
        address: format!("{}/nowhere", server.address),
        _running: None,
    };
    under.fails("ls /", "the chroot in --server does not exist: /nowhere");
    under.fails(
        "create /a",
        "the chroot in --server does not exist: /nowhere",
    );
}

#[test]
fn usage_errors_omit_options_from_the_environment() {
    let output = falconer()
        .arg("get")
        .env("FALCONER_SERVER", "a:1")
        .output()
        .unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(2) && text.contains("\nUsage: falconer get <PATHS>...\n"),
        "{text}"
    );
}

#[test]
fn config_checks_and_usage_errors_set_the_exit_code() {
    let dir = TempDir::new().unwrap();
    let run = |arguments: &[&str]| {
        let output = falconer()
            .args(arguments)
            .current_dir(dir.path())
            .output()
            .unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (
            output.status.code(),
            text(output.stdout),
            text(output.stderr),
        )
    };
    std::fs::write(
        dir.path().join("zoo.cfg"),
        "dataDir=/d\nclientPort=2181\nsnapshot.trust.empty=true\n",
    )
    .unwrap();
    std::fs::write(dir.path().join("bad.cfg"), "dataDir=/d\nclientPort=x\n").unwrap();
    let (code, out, err) = run(&["serve", "zoo.cfg", "--client-port", "2199", "--check"]);
    assert_eq!(
        (code, err.as_str()),
        (
            Some(0),
            "falconer: zoo.cfg:3: snapshot.trust.empty: no effect, Falconer uses its own file formats\n"
        )
    );
    assert!(
        out.starts_with("[server]\nid = 0\n") && out.contains("\nport = 2199\n"),
        "{out}"
    );
    let (code, out, err) = run(&["serve", "bad.cfg", "--check"]);
    let want = "falconer: bad.cfg:2: clientPort: bad value \"x\", allowed: 0 to 65535\n";
    assert_eq!((code, out.as_str(), err.as_str()), (Some(2), "", want));
    assert_eq!(run(&["serve", "--frob"]).0, Some(2));
    assert_eq!(run(&["ls", "a"]).0, Some(2));
    assert!(
        run(&["--client-port", "2199", "--check"])
            .1
            .contains("\nport = 2199\n")
    );
    let (code, _, err) = run(&["ls", "/", "--server", "127.0.0.1:1"]);
    assert_eq!(code, Some(75));
    assert!(
        err.starts_with("falconer: cannot connect to any server: 127.0.0.1:1: Connection refused"),
        "{err}"
    );
}

#[test]
fn an_invalid_ensemble_is_rejected_before_it_starts() {
    let dir = crate::process::data_dir();
    let run = |arguments: &[&str]| {
        let mut command = falconer();
        let output = command
            .arg("ensemble")
            .args(arguments)
            .arg("--data-dir")
            .arg(dir.path())
            .output()
            .unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    assert_eq!(run(&["--servers", "0"]).0, 2);
    assert_eq!(run(&["--base-port", "65500"]).0, 2);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let file = dir.path().join("1").join("falconer.toml");
    std::fs::create_dir(dir.path().join("1")).unwrap();
    std::fs::write(&file, "[client]\nprot = 1\n").unwrap();
    let (code, text) = run(&[]);
    assert!(
        code == 2 && text.contains("falconer.toml:2: unknown key \"client.prot\""),
        "{code}: {text}"
    );
    std::fs::write(&file, "[client]\nport = 1\n").unwrap();
    let (code, text) = run(&[]);
    let want = "lists 1 servers (0 observers), but 3 (0 observers) were requested: pass --servers 1 --observers 0, or use another directory";
    assert!(code == 2 && text.contains(want), "{code}: {text}");
}

#[test]
fn doctor_measures_the_disk_and_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let doctor = |path: &str, more: &[&str]| {
        let command = ["doctor", "--seconds", "1", "--data-dir", path];
        let output = falconer()
            .args(command)
            .args(more)
            .current_dir(dir.path())
            .output()
            .unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    // The verdicts depend on the machine, so only their agreement with the exit code is checked.
    let (code, text) = doctor(".", &[]);
    assert!(
        text.contains("durable 4 KiB writes")
            && text.contains("io_uring")
            && code == i32::from(text.contains("BAD")),
        "{code}: {text}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let (code, text) = doctor("missing", &[]);
    assert!(
        code == 1 && text.contains("BAD    missing"),
        "{code}: {text}"
    );
    let (code, text) = doctor("missing", &["--json"]);
    assert!(
        code == 1
            && text.contains(r#""verdict":"bad"}"#)
            && text.lines().all(|line| line.starts_with('{')),
        "{code}: {text}"
    );
}

#[test]
fn recover_names_the_corruption_and_the_loss() {
    let dir = crate::process::data_dir();
    let empty = falconer()
        .args(["recover", "--show", "--data-dir"])
        .arg(dir.path())
        .output()
        .unwrap();
    let said = String::from_utf8(empty.stdout).unwrap();
    assert!(
        empty.status.success() && said.ends_with("contains no data\n"),
        "{said}"
    );
    let server = crate::process::Server::start(dir.path(), crate::process::free_port());
    let to = ["--server", &server.address];
    for i in 0..20 {
        let status = falconer()
            .args(["create", &format!("/n{i}"), "data"])
            .args(to)
            .output()
            .unwrap();
        assert!(status.status.success());
    }
    let recover = || {
        let mut command = falconer();
        let output = command
            .args(["recover", "--show", "--data-dir"])
            .arg(dir.path())
            .output()
            .unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    assert_eq!(recover().0, 1, "a running server locks the directory");
    assert!(server.terminate().0.success());
    let (code, text) = recover();
    assert!(
        code == 0 && text.starts_with("intact: no snapshot and the log up to zxid 0x"),
        "{text}"
    );
    let log = dir.path().join("log.0000");
    let mut bytes = std::fs::read(&log).unwrap();
    let at = bytes
        .windows(4)
        .position(|w| w == b"/n10")
        .expect("the log contains the path");
    bytes[at] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let (code, text) = recover();
    assert!(
        code == 3 && text.contains("log.0000") && text.contains("lost:"),
        "{text}"
    );
    let output = crate::process::command(dir.path(), crate::process::free_port())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(3) && said.contains("log.0000") && said.contains("recover"),
        "{said}"
    );
}

/// Imports files that tests/interop/capture_files.py captured from ZooKeeper.
#[test]
fn import_output_matches_the_guide() {
    let guide = include_str!("../docs/operating/migrate-from-zookeeper.md");
    let (options, rest) = guide
        .split_once("$ falconer import")
        .unwrap()
        .1
        .split_once('\n')
        .unwrap();
    let want: String = rest
        .lines()
        .take_while(|line| !line.is_empty())
        .map(|line| format!("{}\n", line.strip_prefix("       ").unwrap()))
        .collect();
    let dir = crate::process::data_dir();
    let place = |text: &str| {
        let files = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/files/gzip");
        text.replace("/backup/zk1", files)
            .replace("/srv/falconer", dir.path().to_str().unwrap())
    };
    let import = || {
        let output = falconer()
            .args(place(&format!("import{options}")).split(' '))
            .output()
            .unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (
            output.status.code().unwrap(),
            text(output.stdout),
            text(output.stderr),
        )
    };
    assert_eq!(import(), (0, place(&want), String::new()));
    let (code, _, complaint) = import();
    assert!(
        code == 1 && complaint.contains("already contains data"),
        "{complaint}"
    );
    let server = crate::process::Server::start(dir.path(), crate::process::free_port());
    let output = falconer()
        .args(["get", "/all/bytes", "--server", &server.address])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "version 2");
}

/// Inspects the captured ZooKeeper files and the Falconer files that result from importing them.
#[test]
fn inspect_identifies_each_data_file() {
    let run = |arguments: &[&str]| {
        let output = falconer().args(arguments).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/files/gzip");
    let dir = crate::process::data_dir();
    let own = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    assert_eq!(
        run(&["import", "--from", golden, "--data-dir", &own("")]).0,
        0
    );
    let server = crate::process::Server::start(dir.path(), crate::process::free_port());
    assert_eq!(
        run(&["create", "/seen-in-the-log", "--server", &server.address]).0,
        0
    );
    let snapshot = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let snapshot = snapshot
        .into_iter()
        .find(|name| name.starts_with("snapshot."))
        .unwrap();
    for (file, shown) in [
        (own("superblock"), "promised epoch"),
        (own(&snapshot), "/all/bytes  persistent, version"),
        (own("log.0000"), "/seen-in-the-log  created"),
        (format!("{golden}/log.1"), "session begun, timeout"),
        (
            format!("{golden}/snapshot.34.gz"),
            "/all/bytes  persistent, version",
        ),
    ] {
        let (code, text) = run(&["inspect", &file]);
        assert!(code == 0 && text.contains(shown), "{file}: {text}");
        let (code, text) = run(&["inspect", "--json", &file]);
        assert!(
            code == 0 && text.lines().all(|line| line.starts_with('{')),
            "{file}: {text}"
        );
    }
    let (code, text) = run(&["inspect", &own("")]);
    assert!(
        code == 2 && text.contains("is a directory: name the files in it"),
        "{text}"
    );
}
