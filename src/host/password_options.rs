//! Recognises the words of a command line that contain a password.

/// The options of all programs whose value is or contains a password.
const OPTIONS: [&str; 5] = [
    "--auth",
    "--sasl",
    "--source-auth",
    "--source-sasl",
    "--tls-password",
];
/// The variables with such a value, which a command may assign.
const VARIABLES: [&str; 5] = [
    "FALCONER_AUTH",
    "FALCONER_SASL",
    "FALCONER_SOURCE_AUTH",
    "FALCONER_SOURCE_SASL",
    "FALCONER_TLS_PASSWORD",
];

/// Returns the offset at which a password starts in `word`, which follows `previous`. The password
/// may extend to the end of the word. A word may be a whole command, as after `sh -c`.
pub fn password_start(previous: &[u8], word: &[u8]) -> Option<usize> {
    let mut previous = previous;
    let mut offset = 0;
    for part in word.split(u8::is_ascii_whitespace) {
        if let Some(start) = start_in_part(previous, part) {
            return Some(offset + start);
        }
        offset += part.len() + 1;
        previous = part;
    }
    None
}

/// Like [`password_start`], for a word without spaces.
fn start_in_part(previous: &[u8], part: &[u8]) -> Option<usize> {
    let is_option = |name: &[u8]| OPTIONS.iter().any(|option| option.as_bytes() == name);
    if is_option(previous) {
        return Some(0);
    }
    let name_bytes = part.iter().position(|byte| *byte == b'=')?;
    let name = &part[..name_bytes];
    let is_variable = VARIABLES.iter().any(|variable| variable.as_bytes() == name);
    // A key does not show whether its value is secret: it may be misspelt, or another program's.
    let is_property = previous == b"-D" || name.starts_with(b"-D");
    (is_option(name) || is_variable || is_property).then_some(name_bytes + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_found_in_every_form_of_an_option() {
        for (previous, word, password) in [
            ("--auth", "digest:a:b=c", Some("digest:a:b=c")),
            ("ls", "--sasl=a:b", Some("a:b")),
            ("serve", "-Dssl.keyStore.password=b", Some("b")),
            ("-D", "digest_auth.super_digest=a:b=", Some("a:b=")),
            ("serve", "-Dsasl.jaas.config=a b", Some("a b")),
            ("-c", "falconer ls / --sasl a:b | wc", Some("a:b | wc")),
            ("1s", "FALCONER_AUTH=digest:a:b x", Some("digest:a:b x")),
            ("/a", "password=b", None),
            ("--server", "a:1", None),
        ] {
            let start = password_start(previous.as_bytes(), word.as_bytes());
            assert_eq!(start.map(|start| &word[start..]), password, "{word}");
        }
    }
}
