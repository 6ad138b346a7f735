//! Parsing and manipulation of node paths. Invalid paths are rejected before connecting.
//!
//! A trailing slash is what an empty variable leaves of `/topics/$NAME`. Dropping it would turn a
//! command on one child into a command on the parent, so only the `_to_read` parsers accept it.

pub use falconer_wire::path::ROOT;

use falconer_wire::path::validate;

/// Explains why a path with a trailing slash is rejected.
pub const TRAILING_SLASH: &str = "the path ends with a slash, as after an empty variable; remove the slash if you mean that node";

/// Parses a node path.
pub fn node(path: &str) -> Result<String, String> {
    if validate(path) {
        return Ok(path.into());
    }
    Err(match path.strip_prefix('/') {
        None => "the path must start with /".into(),
        Some(rest) if rest.ends_with('/') => TRAILING_SLASH.into(),
        Some(rest) if rest.split('/').any(str::is_empty) => {
            "the path contains an empty component".into()
        }
        Some(rest) if rest.split('/').any(|name| matches!(name, "." | "..")) => {
            "the path must be absolute, without . or ..".into()
        }
        Some(_) => "the path contains a character that ZooKeeper does not allow".into(),
    })
}

/// Parses the path of a node that the command does not change. Trailing slashes are dropped.
pub fn node_to_read(text: &str) -> Result<String, String> {
    match text.trim_end_matches('/') {
        "" if !text.is_empty() => node(ROOT),
        path => node(path),
    }
}

/// Parses the path of a node to create. Keeps a trailing slash, because a sequential node's name
/// may be just its number. The caller rejects it for any other node.
pub fn new_node(text: &str) -> Result<String, String> {
    match text.strip_suffix('/') {
        None | Some("" | ROOT) => node(text),
        Some(parent) => Ok(node(parent)? + "/"),
    }
}

/// Returns the path of the child `name` of `parent`.
pub fn child(parent: &str, name: &str) -> String {
    format!("{}/{name}", parent.trim_end_matches('/'))
}

/// Returns `path` relative to `top`, where `top` itself is `/`. Returns `None` if `path` is outside
/// that subtree.
pub fn below<'p>(top: &str, path: &'p str) -> Option<&'p str> {
    match path.strip_prefix(top.trim_end_matches('/'))? {
        "" => Some(ROOT),
        rest => rest.starts_with('/').then_some(rest),
    }
}

/// The inverse of [`below`]: appends a relative path to `top`.
pub fn join(top: &str, below: &str) -> String {
    match (top, below) {
        (top, ROOT) => top.into(),
        (top, below) => format!("{}{below}", top.trim_end_matches('/')),
    }
}

/// A path with an optional server address that overrides `--server`.
#[derive(Clone, Debug)]
pub struct ServerPath {
    pub server: Option<String>,
    pub path: String,
}

/// Parses `/PATH` or `HOST:PORT,.../PATH`.
pub fn place(text: &str) -> Result<ServerPath, String> {
    place_with(text, node)
}

/// Like [`place`], for a subtree that the command does not change.
pub fn place_to_read(text: &str) -> Result<ServerPath, String> {
    place_with(text, node_to_read)
}

fn place_with(
    text: &str,
    parse_path: fn(&str) -> Result<String, String>,
) -> Result<ServerPath, String> {
    let at = text.find('/').ok_or("the path must start with /")?;
    let server = (at > 0).then(|| text[..at].to_owned());
    Ok(ServerPath {
        server,
        path: parse_path(&text[at..])?,
    })
}

/// Returns the last component of a path; empty for the root.
pub fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalised_or_rejected_with_a_reason() {
        for (typed, meant) in [("/", "/"), ("//", "/"), ("/a/", "/a"), ("/a/b//", "/a/b")] {
            assert_eq!(node_to_read(typed).unwrap(), meant);
        }
        for (typed, word) in [
            ("", "start"),
            ("a", "start"),
            ("/a/", "slash"),
            ("//", "slash"),
            ("/a//b", "empty"),
            ("/a/../b", "absolute"),
            ("/a\u{1}", "character"),
        ] {
            assert!(node(typed).unwrap_err().contains(word), "{typed:?}");
        }
        assert_eq!(
            (
                new_node("/a/").unwrap(),
                new_node("/a").unwrap(),
                new_node("/").unwrap()
            ),
            ("/a/".into(), "/a".into(), "/".into())
        );
        assert!(new_node("/a//").is_err() && new_node("//").is_err());
        assert!(place("h:1/").is_ok() && place("h:1/a/").is_err());
        assert_eq!(place_to_read("h:1/a/").unwrap().path, "/a");
        assert_eq!(
            (child("/", "a"), child("/a", "b"), name("/a/b")),
            ("/a".into(), "/a/b".into(), "b")
        );
    }

    #[test]
    fn relative_paths_round_trip() {
        for (top, path, short) in [
            ("/", "/", "/"),
            ("/", "/a/b", "/a/b"),
            ("/a", "/a", "/"),
            ("/a", "/a/b/c", "/b/c"),
        ] {
            assert_eq!(
                (below(top, path), join(top, short)),
                (Some(short), path.into())
            );
        }
        assert_eq!((below("/a", "/ab"), below("/a", "/")), (None, None));
    }
}
