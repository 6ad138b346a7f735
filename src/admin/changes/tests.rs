//! Tests of the translation between HTTP requests and client requests.

use super::*;

fn describe(method: &str, page: &str, query: &str, body: &str) -> String {
    match TreeWrite::of(method, page, query, body.as_bytes(), &AuthConfig::default()) {
        Some(Ok(change)) => format!("{} {:?}", change.write().opcode(), change.description()),
        Some(Err(why)) => why,
        None => "nothing".into(),
    }
}

#[test]
fn http_methods_map_to_write_requests() {
    let cases = [
        ("POST", "/api/node", "path=%2Fa", "x", r#"15 "creates /a""#),
        (
            "POST",
            "/api/node",
            "path=/a&kind=container",
            "",
            r#"19 "creates /a""#,
        ),
        (
            "POST",
            "/api/node",
            "path=/a&kind=ephemeral",
            "",
            "invalid kind=ephemeral: expected persistent, sequential or container",
        ),
        (
            "PUT",
            "/api/node",
            "path=/a&version=3",
            "xyz",
            r#"5 "sets /a to 3 bytes""#,
        ),
        (
            "PUT",
            "/api/node",
            "path=/a&version=x",
            "",
            "invalid version=x: not an integer, or out of range",
        ),
        (
            "PUT",
            "/api/node",
            "",
            "",
            "the path parameter must be an absolute path, such as path=/app",
        ),
        (
            "PUT",
            "/api/acl",
            "path=/a",
            "world:anyone:r\n",
            r#"7 "sets the ACL of /a to world:anyone:r""#,
        ),
        (
            "PUT",
            "/api/acl",
            "path=/a",
            r#"[{"scheme": "digest", "id": "ann", "password": "secret", "perms": 1}]"#,
            r#"7 "sets the ACL of /a to digest:ann:x:r""#,
        ),
        (
            "PUT",
            "/api/node",
            "path=/a&czxid=12",
            "",
            "invalid czxid=12: expected a zxid in hex, such as 0x100000007",
        ),
        ("DELETE", "/api/node", "path=/a", "", r#"2 "deletes /a""#),
        (
            "DELETE",
            "/api/node",
            "path=/a&below=true",
            "",
            r#"503 "deletes /a recursively""#,
        ),
        ("DELETE", "/api/acl", "path=/a", "", "nothing"),
    ];
    for (method, page, query, body, wanted) in cases {
        assert_eq!(
            describe(method, page, query, body),
            wanted,
            "{method} {page} {query}"
        );
    }
}

#[test]
fn errors_name_the_node() {
    let change = TreeWrite::of(
        "POST",
        "/api/node",
        "path=/a/b",
        b"",
        &AuthConfig::default(),
    )
    .unwrap()
    .unwrap();
    let answer = change.answer(Err(Code::NO_NODE));
    assert_eq!(
        (answer.status, answer.body.as_str()),
        (404, r#"{"error":"Parent node /a does not exist."}"#)
    );
    assert_eq!(change.answer(Err(Code::NODE_EXISTS)).status, 409);
}

/// The leader's checks are what closes the gap between the comparison and the write.
#[test]
fn a_precondition_is_checked_in_the_same_multi() {
    let query = "path=/a&czxid=0x5&mzxid=0x7";
    let change = TreeWrite::of("PUT", "/api/node", query, b"", &AuthConfig::default());
    let mut buffer = Vec::new();
    let change = change.unwrap().unwrap();
    let Request::Multi(ops) = change.request(&mut buffer) else {
        panic!("expected a multi")
    };
    let ops: Vec<_> = ops.iter().collect();
    let [
        Request::Extension(ExtensionRequest::CheckStat { path, stat, .. }),
        Request::SetData { .. },
    ] = &ops[..]
    else {
        panic!("{ops:?}")
    };
    assert_eq!(
        (&**path, stat.czxid, stat.mzxid, stat.pzxid),
        ("/a", 5, 7, -1)
    );
}

#[test]
fn a_rejected_acl_is_explained_by_its_entry_and_rule() {
    let auth = AuthConfig {
        digest_enabled: true,
        ..AuthConfig::default()
    };
    let cases = [
        (
            "world:anyone:r,ip:10.0.0.300:r",
            "entry 2 (ip:10.0.0.300) is invalid: the id must be an IP",
        ),
        ("world:all:r", "entry 1 (world:all) is invalid: the only id"),
        (
            "sasl:ann:r",
            "entry 1 (sasl:ann) is invalid: this scheme is not enabled",
        ),
        ("digest:ann:a:secret:r", "entry 1 (digest:ann:x) is invalid"),
        (
            "world:anyone:r,auth::r",
            "entry 2 (auth) stands for the caller",
        ),
        ("[]", "must have 1 to"),
    ];
    for (acl, wanted) in cases {
        let change = TreeWrite::of("PUT", "/api/acl", "path=/a", acl.as_bytes(), &auth);
        let answer = change.unwrap().unwrap().answer(Err(Code::INVALID_ACL));
        assert!(answer.body.contains(wanted), "{acl}: {}", answer.body);
    }
}

#[test]
fn a_rejected_path_is_explained_by_its_rule() {
    assert!(invalid::path("/a/b\u{1f600}").contains("It contains U+1F600."));
    assert!(invalid::path("/a.b/..").contains("A name cannot be empty"));
}
