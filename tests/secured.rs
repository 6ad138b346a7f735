//! Tests of security features with the real binary: an ensemble with TLS on every port,
//! `falconer tls check`, trust store reloads and the audit log.

use falconer_auth::tls::{client_config, read_store};
use rustls::{ClientConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command and returns its exit code and combined output.
fn falconer(line: &str) -> (i32, String) {
    falconer_with_input(line, "")
}

fn falconer_with_input(line: &str, input: &str) -> (i32, String) {
    let mut command = crate::process::falconer();
    command
        .args(line.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary starts");
    // A command that does not read its input may have exited already.
    let _ = child
        .stdin
        .take()
        .expect("stdin is piped")
        .write_all(input.as_bytes());
    let output = child.wait_with_output().expect("the command exits");
    (
        output.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// Fetches a page over HTTPS and returns the response with its headers.
fn page(port: u16, path: &str, certs: &Path) -> String {
    let trusted = read_store(&std::fs::read(certs.join("ca.pem")).unwrap(), "").unwrap();
    let tls = ClientConnection::new(
        client_config(&trusted, None).unwrap(),
        "localhost".try_into().unwrap(),
    )
    .unwrap();
    http_get(
        &mut StreamOwned::new(tls, TcpStream::connect(("127.0.0.1", port)).unwrap()),
        path,
    )
}

fn http_get(stream: &mut (impl Read + Write), path: &str) -> String {
    stream
        .write_all(
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .unwrap();
    let mut answer = Vec::new();
    // The server may close the connection without a TLS close_notify.
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn five_commands_make_a_secured_ensemble() {
    let dir = crate::process::data_dir();
    let certs = dir.path().join("certs");
    let base = crate::process::free_base_port();
    let at = certs.display();
    assert_eq!(falconer(&format!("certs init --dir {at}")).0, 0);
    assert_eq!(
        falconer(&format!(
            "certs add server --host localhost,127.0.0.1 --dir {at}"
        ))
        .0,
        0
    );
    assert_eq!(falconer(&format!("certs add alice --dir {at}")).0, 0);
    let mut ensemble = crate::process::falconer();
    ensemble
        .args(["ensemble", "--base-port", &base.to_string(), "--certs"])
        .arg(&certs)
        .arg("--data-dir")
        .arg(dir.path().join("three"));
    ensemble.stdin(Stdio::null()).stderr(Stdio::piped());
    // The command prints its ready line once all three servers serve.
    let _ensemble = crate::process::Server::spawn(ensemble, base);
    let ca = format!("--tls-ca {at}/ca.pem");
    let own = format!("--tls-cert {at}/alice.pem");
    assert_eq!(
        falconer(&format!(
            "create /hello world --server 127.0.0.1:{base} {ca} {own}"
        )),
        (0, "/hello\n".into())
    );
    // Opening a session is a write, so the second server has applied the create before it answers
    // the read.
    assert_eq!(
        falconer(&format!(
            "get /hello --server localhost:{} {ca} {own}",
            base + 1
        )),
        (0, "world".into())
    );
    assert!(
        falconer(&format!("whoami --server localhost:{base} {ca} {own}"))
            .1
            .contains("CN=alice")
    );
    let properties = certs.join("client.properties");
    let text = format!(
        "zookeeper.client.secure=true\nzookeeper.ssl.trustStore.location={at}/ca.pem\nzookeeper.ssl.keyStore.location={at}/alice.pem\n"
    );
    std::fs::write(&properties, text).unwrap();
    let by_file = format!(
        "get /hello --server localhost:{base} --client-configuration {}",
        properties.display()
    );
    assert_eq!(falconer(&by_file), (0, "world".into()));
    let (_, said) = falconer(&format!("status --server 127.0.0.1:{base} {ca} {own}"));
    assert!(
        said.contains("leader") && !said.contains("no answer"),
        "{said}"
    );
    assert!(
        falconer(&format!("status --server 127.0.0.1:{base}"))
            .1
            .contains("no answer"),
        "a plaintext request must get no response"
    );

    let check = |more: &str| falconer(&format!("tls check 127.0.0.1:{base} {more}"));
    let (code, said) = check(&format!("{ca} {own}"));
    assert!(
        code == 0
            && said.contains("TLSv1.3 and TLSv1.2")
            && said.contains("accepts your certificate"),
        "{said}"
    );
    let (code, said) = check(&ca);
    assert!(
        code == 1
            && said.contains("FAIL the server requires a client certificate: pass --tls-cert"),
        "{said}"
    );
    let foreign = format!("--tls-ca {}/tests/tls/ca.pem", env!("CARGO_MANIFEST_DIR"));
    let (code, said) = check(&format!("{foreign} {own}"));
    assert!(
        code == 1
            && said.contains(
                "FAIL the certificate was not issued by a CA in --tls-ca, which contains CN="
            ),
        "{said}"
    );

    let http = base + 200;
    assert!(page(http, "/readyz", &certs).starts_with("HTTP/1.1 200"));
    let all = page(http, "/api/ensemble", &certs);
    assert!(
        all.matches("\"status\":{").count() == 3 || all.matches("\"mode\"").count() >= 3,
        "the server must report the status of its peers: {all}"
    );
    let plain = http_get(
        &mut TcpStream::connect(("127.0.0.1", http)).unwrap(),
        "/readyz",
    );
    assert!(
        plain.starts_with("HTTP/1.1 403") && plain.contains("HTTPS"),
        "{plain}"
    );
    let (code, said) = falconer(&format!("tls check localhost:{http} {ca}"));
    assert!(
        code == 0 && said.contains("requests no client certificate"),
        "{said}"
    );
}

#[test]
fn tls_check_explains_each_failure() {
    let dir = crate::process::data_dir();
    let file = |name: &str| format!("{}/tests/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    let port = crate::process::free_port();
    let tls_port = crate::process::free_port();
    let config = dir.path().join("f.toml");
    let text = format!(
        "client.address = '0.0.0.0'\nclient.tls_port = {tls_port}\n[tls]\ncertificate = {:?}\ntrust = {:?}\nrevocations = {:?}\n",
        file("server.pem"),
        file("ca.pem"),
        file("revocations.pem")
    );
    std::fs::write(&config, text).unwrap();
    let mut command = crate::process::command(&dir.path().join("data"), port);
    command.arg(&config);
    let _server = crate::process::Server::spawn(command, port);
    let greeter = TcpListener::bind("127.0.0.1:0").unwrap();
    let greets = greeter.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in greeter.incoming() {
            let _ = stream.unwrap().write_all(b"220 mail ESMTP\r\n");
        }
    });

    let ca = format!("--tls-ca {}", file("ca.pem"));
    let alice = format!("--tls-cert {}", file("alice.pem"));
    let with = |name: &str| format!("localhost:{tls_port} {ca} --tls-cert {}", file(name));
    for (asked, told) in [
        (
            format!("127.0.0.2:{tls_port} {ca} {alice}"),
            "FAIL the certificate is for localhost, 127.0.0.1, ::1, not 127.0.0.2",
        ),
        (
            format!("localhost:{tls_port} --tls-ca {} {alice}", file("self.pem")),
            "FAIL the certificate was not issued by a CA in --tls-ca, which contains CN=",
        ),
        (
            with("expired.pem"),
            "FAIL your certificate was valid until Fri Jan 01 00:00:00 UTC 2021",
        ),
        (with("revoked.pem"), "FAIL your certificate was revoked"),
        (
            with("foreign.pem"),
            "FAIL the server does not trust the issuer of your certificate",
        ),
        (
            format!("localhost:{port}"),
            "FAIL no TLS: this is a plain text client port",
        ),
        (
            greets.to_string(),
            "FAIL no TLS: another service sent a plain text greeting: \"220 mail ESMTP\"",
        ),
        (
            format!("127.0.0.1:{}", crate::process::free_port()),
            "connection refused",
        ),
    ] {
        let (code, said) = falconer(&format!("tls check {asked}"));
        assert!(code == 1 && said.contains(told), "{asked}: {said}");
    }
    assert_eq!(falconer(&format!("tls check {}", with("alice.pem"))).0, 0);
}

/// Sends `request` as one frame of the client protocol and returns the body of the response frame.
fn exchange(stream: &mut (impl Read + Write), request: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(request.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(request);
    stream.write_all(&frame).unwrap();
    stream.flush().unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).unwrap();
    response
}

/// Opens a session over TLS with this client certificate. In TLS 1.3 the client finishes its
/// handshake first, so only the session response proves that the server has accepted the
/// certificate.
fn open_session(port: u16, certificate: &str) -> StreamOwned<ClientConnection, TcpStream> {
    let store = |name: &str| {
        read_store(
            &std::fs::read(format!("{}/tests/tls/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap(),
            "",
        )
        .unwrap()
    };
    let config = client_config(&store("ca.pem"), Some(&store(certificate))).unwrap();
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut stream = StreamOwned::new(
        ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap(),
        socket,
    );
    // Connect request: protocol version, last zxid, timeout, session id, password of 16 bytes,
    // read-only flag.
    let mut connect = [0; 45];
    connect[12..16].copy_from_slice(&40_000_i32.to_be_bytes());
    connect[24..28].copy_from_slice(&16_i32.to_be_bytes());
    let response = exchange(&mut stream, &connect);
    assert_ne!(response[8..16], [0_u8; 8], "the response has a session id");
    stream
}

#[test]
fn only_clients_that_are_no_longer_trusted_are_disconnected() {
    let dir = crate::process::data_dir();
    let file = |name: &str| {
        std::fs::read(format!("{}/tests/tls/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    };
    let trust = dir.path().join("trust.pem");
    let port = crate::process::free_port();
    let tls_port = crate::process::free_port();
    std::fs::write(&trust, [file("ca.pem"), file("self.pem")].concat()).unwrap();
    let config = dir.path().join("f.toml");
    let own = format!("{}/tests/tls/server.pem", env!("CARGO_MANIFEST_DIR"));
    let text =
        format!("client.tls_port = {tls_port}\n[tls]\ncertificate = {own:?}\ntrust = {trust:?}\n");
    std::fs::write(&config, text).unwrap();
    let mut command = crate::process::command(&dir.path().join("data"), port);
    command.arg(&config);
    let server = crate::process::Server::spawn(command, port);
    let mut alice = open_session(tls_port, "alice.pem");
    let mut by_hand = open_session(tls_port, "self.pem");
    std::fs::write(&trust, file("ca.pem")).unwrap();
    server.signal("-HUP");
    let mut answer = Vec::new();
    let _ = by_hand.read_to_end(&mut answer);
    assert!(answer.is_empty());
    server.wait_for("its certificate is no longer trusted");
    // A ping has xid -2 and opcode 11. Its response has the xid, a zxid and an error code.
    let pong = exchange(
        &mut alice,
        &[(-2_i32).to_be_bytes(), 11_i32.to_be_bytes()].concat(),
    );
    assert_eq!(pong[..4], (-2_i32).to_be_bytes());
    assert_eq!(pong[12..], [0_u8; 4]);
}

/// Returns the lines of an audit log without their timestamp and logger prefix.
fn audited(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .map(|line| {
            line.split_once(" o.a.z.a.Slf4jAuditLogger: ")
                .expect(line)
                .1
                .replace('\t', " ")
        })
        .collect()
}

#[test]
fn the_audit_log_records_each_change_and_its_client() {
    let dir = crate::process::data_dir();
    let log = dir.path().join("audit.log");
    let port = crate::process::free_port();
    let config = dir.path().join("f.toml");
    std::fs::write(
        &config,
        format!("[audit]\nenabled = true\nfile = {log:?}\n"),
    )
    .unwrap();
    let mut command = crate::process::command(&dir.path().join("data"), port);
    command.arg(&config);
    let server = crate::process::Server::spawn(command, port);
    let run = |line: &str| {
        falconer(&format!(
            "{line} --server {} --auth digest:bob:verysecret",
            server.address
        ))
    };
    assert_eq!(run("create /a hidden").0, 0);
    falconer_with_input(
        &format!(
            "shell --server {} --auth digest:bob:verysecret",
            server.address
        ),
        "create -e -s /a/n- hidden\nquit\n",
    );
    assert_eq!(run("setacl /a digest:bob:c2VjcmV0:cdrwa").0, 0);
    assert_eq!(run("get /a").0, 1);
    assert_eq!(run("set /a hidden").0, 1);
    assert_eq!(run("create /a hidden").0, 1);
    server.terminate();
    let lines = audited(&log);
    let session = |line: &str| {
        line.split_once(' ')
            .map_or(String::new(), |(_, rest)| rest.to_owned())
    };
    let all: Vec<String> = lines
        .iter()
        .map(|line| {
            if line.starts_with("session=0x") {
                session(line)
            } else {
                line.clone()
            }
        })
        .collect();
    let user = lines[0]
        .strip_prefix("user=")
        .and_then(|line| line.strip_suffix(" operation=serverStart result=success"))
        .expect(&lines[0]);
    let bob = "user=127.0.0.1,bob ip=127.0.0.1";
    let expected = [
        format!("user={user} operation=serverStart result=success"),
        format!("{bob} operation=create znode=/a znode_type=persistent result=success"),
        format!(
            "{bob} operation=create znode=/a/n-0000000000 znode_type=ephemeral_sequential result=success"
        ),
        format!(
            "user={user} operation=ephemeralZNodeDeletionOnSessionCloseOrExpire znode=/a/n-0000000000 result=success"
        ),
        format!("{bob} operation=setAcl znode=/a acl=digest:bob:cdrwa result=success"),
        format!("{bob} operation=getData znode=/a result=failure"),
        format!("{bob} operation=setData znode=/a result=failure"),
        format!("{bob} operation=create znode=/a znode_type=persistent result=failure"),
        format!("user={user} operation=serverStop result=invoked"),
    ];
    assert_eq!(all, expected);
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(
        !text.contains("hidden") && !text.contains("secret") && !text.contains("c2VjcmV0"),
        "{text}"
    );
}
