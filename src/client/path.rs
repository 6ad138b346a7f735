//! Parsing and manipulation of node paths. Trailing slashes are ignored; otherwise invalid paths
//! are rejected before connecting.

pub use falconer_wire::path::ROOT;

use falconer_wire::path::validate;

/// Parses a node path.
pub fn node(text: &str) -> Result<String, String> {
    let path = match text.trim_end_matches('/') {
        "" if !text.is_empty() => ROOT,
        path => path,
    };
    if validate(path) {
        return Ok(path.into());
    }
    Err(match path.strip_prefix('/') {
        None => "the path must start with /".into(),
        Some(rest) if rest.split('/').any(str::is_empty) => {
            "the path contains an empty component".into()
        }
        Some(rest) if rest.split('/').any(|name| matches!(name, "." | "..")) => {
            "the path must be absolute, without . or ..".into()
        }
        Some(_) => "the path contains a character that ZooKeeper does not allow".into(),
    })
}

/// Parses the path of a node to create. Keeps a trailing slash, because a sequential node's name
/// may be just its number.
pub fn new_node(text: &str) -> Result<String, String> {
    let path = node(text)?;
    Ok(if text.ends_with('/') && path != ROOT {
        path + "/"
    } else {
        path
    })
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
    let at = text.find('/').ok_or("the path must start with /")?;
    let server = (at > 0).then(|| text[..at].to_owned());
    Ok(ServerPath {
        server,
        path: node(&text[at..])?,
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
            assert_eq!(node(typed).unwrap(), meant);
        }
        for (typed, word) in [
            ("", "start"),
            ("a", "start"),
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
