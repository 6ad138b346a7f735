//! Java's regular expressions, for the rules that map Kerberos principals.
//!
//! The `regex` crate accepts much of Java's syntax with another meaning. So a pattern is translated
//! construct by construct, and one that has no exact counterpart is refused by its name. The results
//! equal Java's for any text without a line terminator.

use regex::Regex;
use std::ops::RangeInclusive;

/// Java matches `.` and `$` differently around these.
pub(crate) const LINE_TERMINATORS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

/// Java's classes are ASCII unless a flag says otherwise.
const CLASSES: [(&str, &str); 11] = [
    ("d", "[:digit:]"),
    ("D", "[:^digit:]"),
    ("s", "[:space:]"),
    ("S", "[:^space:]"),
    ("w", "[:word:]"),
    ("W", "[:^word:]"),
    ("p{Alnum}", "[:alnum:]"),
    ("p{Alpha}", "[:alpha:]"),
    ("p{Digit}", "[:digit:]"),
    ("p{Lower}", "[:lower:]"),
    ("p{Upper}", "[:upper:]"),
];
const ANCHORS: [(&str, &str); 5] = [
    ("^", r"\A"),
    ("$", r"\z"),
    (r"\A", r"\A"),
    (r"\z", r"\z"),
    (r"\Z", r"\z"),
];
const OTHER_GROUPS: [(&str, &str); 5] = [
    ("?=", "lookahead"),
    ("?!", "lookahead"),
    ("?<=", "lookbehind"),
    ("?<!", "lookbehind"),
    ("?>", "an atomic group"),
];

#[derive(Clone, Debug)]
pub(crate) struct JavaRegex(Regex);

impl JavaRegex {
    /// For searching a text.
    pub(crate) fn new(pattern: &str) -> Result<JavaRegex, String> {
        JavaRegex::compile(&translate(pattern)?)
    }

    /// Matches only a whole text.
    pub(crate) fn whole(pattern: &str) -> Result<JavaRegex, String> {
        JavaRegex::compile(&format!(r"\A(?:{})\z", translate(pattern)?))
    }

    fn compile(translated: &str) -> Result<JavaRegex, String> {
        let regex = Regex::new(translated)
            .map_err(|_| "an invalid range, a repeated group name or too many repetitions");
        Ok(JavaRegex(regex?))
    }

    pub(crate) fn group_count(&self) -> usize {
        self.0.captures_len() - 1
    }

    pub(crate) fn is_match(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    /// Replaces the first match, or all. `to` has the syntax of [`Regex::replace`]. Unlike that
    /// function, Java also replaces an empty match that directly follows another match.
    pub(crate) fn replace(&self, text: &str, to: &str, all: bool) -> String {
        let mut result = String::new();
        let mut copied = 0;
        let mut next = Some(0);
        while let Some(groups) = next.and_then(|start| self.0.captures_at(text, start)) {
            let found = groups.get(0).expect("group 0 is the match").range();
            result += &text[copied..found.start];
            groups.expand(to, &mut result);
            copied = found.end;
            next = match text[found.end..].chars().next() {
                _ if !all => None,
                _ if !found.is_empty() => Some(found.end),
                skipped => skipped.map(|skipped| found.end + skipped.len_utf8()),
            };
        }
        result + &text[copied..]
    }
}

fn translate(pattern: &str) -> Result<String, String> {
    let unquoted = without_quotes(pattern);
    let without_flag = unquoted.strip_prefix("(?i)");
    let mut translator = Translator {
        rest: without_flag.unwrap_or(&unquoted),
        ignores_case: without_flag.is_some(),
        out: String::new(),
    };
    translator.alternatives()?;
    if !translator.rest.is_empty() {
        return Err("an unmatched `)`".into());
    }
    Ok(translator.out)
}

/// Replaces each `\Q...\E` with its escaped characters, as Java does first.
fn without_quotes(pattern: &str) -> String {
    let mut out = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('\\') {
        out += before;
        if let Some(quoted) = after.strip_prefix('Q') {
            let (text, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            out.extend(text.chars().map(|c| format!(r"\x{{{:x}}}", c as u32)));
            rest = after;
        } else {
            let (escaped, after) = after.split_at(after.ceil_char_boundary(after.len().min(1)));
            out.extend(["\\", escaped]);
            rest = after;
        }
    }
    out + rest
}

/// The methods that translate a part of a pattern return whether it can match the empty text.
struct Translator<'a> {
    rest: &'a str,
    /// Only ASCII letters have a case then.
    ignores_case: bool,
    out: String,
}

impl Translator<'_> {
    fn take(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_listed(&mut self, table: &[(&str, &'static str)]) -> Option<&'static str> {
        let entry = table.iter().find(|(prefix, _)| self.take(prefix));
        entry.map(|(_, value)| *value)
    }

    fn alternatives(&mut self) -> Result<bool, String> {
        let mut may_be_empty = self.sequence()?;
        while self.take("|") {
            self.out.push('|');
            may_be_empty |= self.sequence()?;
        }
        Ok(may_be_empty)
    }

    fn sequence(&mut self) -> Result<bool, String> {
        let mut may_be_empty = true;
        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            let is_atom_empty = self.atom()?;
            may_be_empty &= self.quantifier(is_atom_empty)?;
        }
        Ok(may_be_empty)
    }

    fn atom(&mut self) -> Result<bool, String> {
        if let Some(anchor) = self.take_listed(&ANCHORS) {
            self.out += anchor;
            return Ok(true);
        }
        if self.take("(") {
            return self.group();
        }
        if self.rest.starts_with(['*', '+', '?', '{']) {
            return Err("a quantifier that follows no character or group".into());
        }
        if self.take(".") {
            self.out.push('.');
        } else if self.take("[") {
            self.class()?;
        } else {
            self.out.push('[');
            self.class_member(false)?;
            self.out.push(']');
        }
        Ok(false)
    }

    fn group(&mut self) -> Result<bool, String> {
        if let Some(name) = self.take_listed(&OTHER_GROUPS) {
            return Err(name.into());
        }
        if self.take("?:") {
            self.out += "(?:";
        } else if self.take("?<") {
            self.group_name()?;
        } else if self.take("?") {
            return Err("a flag other than a leading `(?i)`".into());
        } else {
            self.out.push('(');
        }
        let may_be_empty = self.alternatives()?;
        if !self.take(")") {
            return Err("an unclosed group".into());
        }
        self.out.push(')');
        Ok(may_be_empty)
    }

    fn group_name(&mut self) -> Result<(), String> {
        let (name, rest) = self.rest.split_once('>').unwrap_or_default();
        let starts_with_letter = name.starts_with(|c: char| c.is_ascii_alphabetic());
        if !starts_with_letter || !name.chars().all(|c| c.is_ascii_alphanumeric()) {
            return Err("an invalid group name".into());
        }
        self.out += &format!("(?<{name}>");
        self.rest = rest;
        Ok(())
    }

    fn quantifier(&mut self, is_atom_empty: bool) -> Result<bool, String> {
        let length = match self.rest.chars().next() {
            Some('*' | '+' | '?') => 1,
            Some('{') => 1 + self.rest.find('}').ok_or("an unclosed `{`")?,
            _ => return Ok(is_atom_empty),
        };
        let (quantifier, rest) = self.rest.split_at(length);
        let is_optional = match quantifier {
            "+" => false,
            "*" | "?" => true,
            counted => minimum_of(&counted[1..length - 1]).ok_or("an invalid repetition")? == 0,
        };
        // The two engines end such a repetition at different points.
        if is_atom_empty && quantifier != "?" {
            return Err("a quantifier on something that can be empty".into());
        }
        self.out += quantifier;
        self.rest = rest;
        if self.take("+") {
            return Err("a possessive quantifier".into());
        }
        if self.take("?") {
            self.out.push('?');
        }
        Ok(is_optional)
    }

    fn class(&mut self) -> Result<(), String> {
        let opening = if self.take("^") { "[^" } else { "[" };
        self.out += opening;
        // A leading `]` is a member.
        self.class_member(true)?;
        while !self.take("]") {
            self.class_member(true)?;
        }
        self.out.push(']');
        Ok(())
    }

    /// Translates a character or a named class, or a range if it `is_in_class`.
    fn class_member(&mut self, is_in_class: bool) -> Result<(), String> {
        if is_in_class && (self.rest.starts_with('[') || self.rest.starts_with("&&")) {
            return Err("a union or an intersection of classes".into());
        }
        let before = self.rest;
        if self.take("\\")
            && let Some(class) = self.take_listed(&CLASSES)
        {
            let has_case = matches!(class, "[:lower:]" | "[:upper:]");
            self.out += if has_case && self.ignores_case {
                "[:alpha:]"
            } else {
                class
            };
            return Ok(());
        }
        self.rest = before;

        let first = self.character()?;
        let is_range = is_in_class
            && !self.rest.starts_with("-]")
            && !self.rest.starts_with("-[")
            && self.take("-");
        let last = if is_range { self.character()? } else { first };
        self.push_range(first..=last);
        Ok(())
    }

    fn push_range(&mut self, range: RangeInclusive<char>) {
        let escaped = |c: char| format!(r"\x{{{:x}}}", c as u32);
        self.out += &format!("{}-{}", escaped(*range.start()), escaped(*range.end()));
        if self.ignores_case {
            let letters = ('a'..='z').chain('A'..='Z');
            for letter in letters.filter(|letter| range.contains(letter)) {
                self.out.push(letter.to_ascii_lowercase());
                self.out.push(letter.to_ascii_uppercase());
            }
        }
    }

    fn character(&mut self) -> Result<char, String> {
        let is_escaped = self.take("\\");
        let mut chars = self.rest.chars();
        let c = chars.next().ok_or("an unclosed class or escape")?;
        self.rest = chars.as_str();
        if !is_escaped || !c.is_ascii_alphanumeric() {
            return Ok(c);
        }
        let digits_and_rest = match c {
            't' => return Ok('\t'),
            'x' if self.take("{") => self.rest.split_once('}'),
            'x' => self.rest.split_at_checked(2),
            'u' => self.rest.split_at_checked(4),
            '1'..='9' | 'k' => return Err("a backreference".into()),
            other => return Err(format!(r"the escape `\{other}`")),
        };
        let (digits, rest) = digits_and_rest.unwrap_or_default();
        self.rest = rest;
        let code = u32::from_str_radix(digits, 16).ok();
        let code = code.filter(|_| !digits.starts_with('+'));
        Ok(code
            .and_then(char::from_u32)
            .ok_or("an invalid character code")?)
    }
}

/// Parses `N`, `N,` or `N,M`, and returns N.
fn minimum_of(counts: &str) -> Option<u32> {
    let (minimum, maximum) = counts.split_once(',').unwrap_or((counts, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    minimum
        .parse()
        .ok()
        .filter(|_| is_number(minimum) && is_number(maximum))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results are those of `String.replaceAll` in Java 25.
    #[test]
    fn replacements_equal_those_of_java() {
        for (pattern, text, expected) in [
            (r"@\QB.TEST\E", "a@B.TEST@BxTEST", "a_@BxTEST"),
            (r"\Qa+", "aa+", "a_"),
            (r"\\Q.", r"\Qx", "_"),
            (".*", "abc", "__"),
            ("b*", "abc", "_a__c_"),
            ("(?<user>.*)?@", "a@b", "_b"),
            (r"\w", "aé1", "_é_"),
            (r"\d", "1٣", "_٣"),
            (r"\<a\>", "a<a>", "a_"),
            ("[a~~b]", "a~b", "___"),
            ("[]a-]", "]a-b", "___b"),
            ("(?i)k[r-s]", "KS\u{212a}s", "_\u{212a}s"),
            (r"(?:ab|\x41){2}?", "abAab", "_ab"),
        ] {
            let regex = JavaRegex::new(pattern).unwrap();
            assert_eq!(regex.replace(text, "_", true), expected, "{pattern}");
        }
    }

    #[test]
    fn other_constructs_are_refused_by_name() {
        for (pattern, name) in [
            ("a++a", "possessive"),
            ("(?=a)", "lookahead"),
            (r"(a)\1", "backreference"),
            ("[a-z&&[^b]]", "intersection"),
            ("[[:alpha:]]", "union"),
            ("(a*)*", "can be empty"),
            ("(?x)a", "flag"),
            (r"\ba", r"`\b`"),
            ("a{,2}", "repetition"),
            ("a)", "unmatched"),
        ] {
            let error = JavaRegex::new(pattern).unwrap_err();
            assert!(error.contains(name), "{pattern}: {error}");
        }
    }
}
