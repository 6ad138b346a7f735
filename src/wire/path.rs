//! The rules for a valid node path, which servers and clients share.

/// The root.
pub const ROOT: &str = "/";

/// Returns whether ZooKeeper's `PathUtils.validatePath` accepts `path`.
///
/// It rejects a missing leading slash, a trailing slash, empty components, `.` and `..`, control
/// characters, private-use characters and UTF-16 surrogates, and therefore every character outside
/// the Basic Multilingual Plane.
#[inline]
pub fn validate(path: &str) -> bool {
    let Some(rest) = path.strip_prefix('/') else {
        return false;
    };
    rest.is_empty() || is_plain(path.as_bytes()) || rest.split('/').all(valid_component)
}

/// Branch-free fast path for nearly all paths: printable ASCII with no component that is empty or
/// starts with a dot.
#[inline]
fn is_plain(path: &[u8]) -> bool {
    let is_odd = |(before, byte): (&u8, &u8)| {
        !(b' '..=b'~').contains(byte) | (*before == b'/') & matches!(byte, b'/' | b'.')
    };
    let has_odd = |part: &[u8]| {
        part.iter()
            .zip(&part[1..])
            .fold(false, |any, pair| any | is_odd(pair))
    };
    // Parts of a fixed length compile to vector instructions. The last one may overlap the previous
    // one.
    let Some(last) = path.last_chunk::<17>() else {
        return !has_odd(path) && !path.ends_with(b"/");
    };
    !path.ends_with(b"/")
        && !has_odd(last)
        && !(0..path.len() - 17)
            .step_by(16)
            .any(|at| has_odd(&path[at..at + 17]))
}

fn valid_component(component: &str) -> bool {
    !matches!(component, "" | "." | "..") && component.chars().all(valid_char)
}

fn valid_char(c: char) -> bool {
    !matches!(c, '\u{0}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}' | '\u{10000}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_are_those_of_zookeeper() {
        let good = [
            "/",
            "/a",
            "/a/b",
            "/...",
            "/a..",
            "/.a",
            "/a b",
            "/\u{a0}",
            "/\u{d7ff}",
            "/\u{f900}",
            "/\u{ffef}",
            "/\u{7e}",
            "/ä/漢",
        ];
        let bad = [
            "",
            "a",
            "a/b",
            "/a/",
            "//",
            "//a",
            "/a//b",
            "/.",
            "/..",
            "/a/.",
            "/a/..",
            "/./a",
            "/../a",
            "/\u{0}",
            "/a\u{0}",
            "/\u{1}",
            "/\u{1f}",
            "/\u{7f}",
            "/\u{9f}",
            "/\u{e000}",
            "/\u{f8ff}",
            "/\u{fff0}",
            "/\u{fffd}",
            "/\u{ffff}",
            "/\u{10000}",
            "/😀",
        ];
        assert_eq!(good.iter().find(|p| !validate(p)), None);
        assert_eq!(bad.iter().find(|p| validate(p)), None);
    }
}
