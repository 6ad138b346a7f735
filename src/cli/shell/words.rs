//! Splits a line of the shell into words, by zkCli's rules.
//!
//! A quote is special only at the start of a word, and a backslash is not special at all, so
//! `{"a":"b\n"}` is one word and stays as it is.

/// Returns the words of `line`, or `None` if a quote is not closed.
pub(super) fn split(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    // zkCli has no comments. These two forms leave `#ff0000`, and a `#` as the last word, for data.
    while !(rest.is_empty()
        || rest.starts_with("# ")
        || (words.is_empty() && rest.starts_with('#')))
    {
        // If the word continues after its quote, as in "say \"hi\"", POSIX rules give what was
        // meant.
        let (word, length) = first_word(rest).or_else(|| first_posix_word(rest))?;
        words.push(word);
        rest = rest[length..].trim_ascii_start();
    }
    Some(words)
}

/// Like [`split`], without comments. Also returns `None` for a word that continues after its quote:
/// zkCli cuts `"/a"/b` in two, and acts on `/a`.
pub(super) fn split_as_zkcli(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        let (word, length) = first_word(rest)?;
        words.push(word);
        rest = rest[length..].trim_ascii_start();
    }
    Some(words)
}

/// Returns the text that [`split`] reads as this one path, or `None` if quotes cannot enclose it.
pub(super) fn quote(path: &str) -> Option<String> {
    if !path.contains(' ') {
        return Some(path.into());
    }
    let quote = ['\'', '"']
        .into_iter()
        .find(|quote| !path.contains(*quote))?;
    Some(format!("{quote}{path}{quote}"))
}

/// Returns the word at the start of `text` and its length in `text`, or `None` if it starts with a
/// quote and does not end at the next one.
fn first_word(text: &str) -> Option<(String, usize)> {
    let quote @ (b'"' | b'\'') = text.as_bytes()[0] else {
        let length = word_ends(text).next()?;
        return Some((text[..length].to_owned(), length));
    };
    let (word, after) = text[1..].split_once(char::from(quote))?;
    (word_ends(after).next() == Some(0)).then(|| (word.to_owned(), word.len() + 2))
}

/// Like [`first_word`], by the rules of a POSIX shell.
fn first_posix_word(text: &str) -> Option<(String, usize)> {
    let length = posix_word_length(text);
    Some((shlex::split(&text[..length])?.pop()?, length))
}

/// Returns the offset of the first white space that is neither quoted nor escaped.
fn posix_word_length(text: &str) -> usize {
    let mut open_quote = None;
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match (open_quote, byte) {
            (None | Some(b'"'), b'\\') => drop(bytes.next()),
            (None, b'"' | b'\'') => open_quote = Some(byte),
            (None, _) if byte.is_ascii_whitespace() => return at,
            (Some(quote), _) if quote == byte => open_quote = None,
            _ => {}
        }
    }
    text.len()
}

/// Returns the offsets at which a word can end.
fn word_ends(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices(|c: char| c.is_ascii_whitespace())
        .map(|(at, _)| at)
        .chain([text.len()])
}

#[cfg(test)]
mod tests {
    use super::{quote, split};

    #[test]
    fn a_quoted_path_is_one_word() {
        for path in ["/a", "/a /b", "/it's # here", r#"/a "b" \"#] {
            assert_eq!(split(&quote(path).unwrap()).unwrap(), [path]);
        }
    }

    #[test]
    fn quotes_and_backslashes_inside_a_word_are_data() {
        for word in [
            r#"{"a":1}"#,
            "it's",
            r"C:\dir\",
            r#"a"b"#,
            "#ff0000",
            "#",
            "größe",
        ] {
            assert_eq!(
                split(&format!(" set\t/a {word} ")).unwrap(),
                ["set", "/a", word]
            );
        }
    }

    #[test]
    fn quotes_around_a_word_are_removed() {
        assert_eq!(
            split(r#""a b" '{"c": 1}' "" "d\\e\" 'f # g'"#).unwrap(),
            ["a b", r#"{"c": 1}"#, "", r"d\\e\", "f # g"]
        );
        assert_eq!(
            split(r#""say \"hi there\"" 'it'\''s' x"#).unwrap(),
            [r#"say "hi there""#, "it's", "x"]
        );
        assert_eq!((split("set /a 'x"), split(r#"set /a "x\"y"#)), (None, None));
    }

    #[test]
    fn comments_are_skipped() {
        assert_eq!(split("#it's a comment"), Some(Vec::new()));
        assert_eq!(split("ls / # the 'root").unwrap(), ["ls", "/"]);
    }
}
