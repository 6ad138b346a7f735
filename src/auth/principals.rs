//! Maps Kerberos principals to ACL ids by the rules of `security.auth_to_local`, with ZooKeeper's
//! grammar and semantics.
//!
//! A principal that matches no rule is rejected, so that a client can never choose its own name.

use crate::java_regex::{JavaRegex, LINE_TERMINATORS};
use regex::Regex;

/// The rules that map a principal to an ACL id.
#[derive(Clone, Debug)]
pub struct PrincipalMapper {
    rules: Vec<AuthToLocalRule>,
    /// Whether `/host` and `@REALM` are omitted after the name that a rule produces.
    pub removes_host: bool,
    pub removes_realm: bool,
}

/// `name@REALM` or `name/host@REALM`.
struct Principal<'a> {
    name: &'a str,
    host: Option<&'a str>,
    realm: &'a str,
}

/// Returns whether `text` is a valid `sasl` ACL id: any text without `@`, or a well-formed
/// principal.
pub fn is_id(text: &str) -> bool {
    !text.contains('@') || Principal::parse(text).is_some()
}

impl Principal<'_> {
    fn parse(text: &str) -> Option<Principal<'_>> {
        let (front, realm) = text.split_once('@')?;
        let (name, host) = front
            .split_once('/')
            .map_or((front, None), |(name, host)| (name, Some(host)));
        let is_simple = !realm.contains(['/', '@']) && !host.is_some_and(|host| host.contains('/'));
        is_simple.then_some(Principal { name, host, realm })
    }
}

#[derive(Clone, Debug)]
enum AuthToLocalRule {
    /// Maps a principal of the default realm to its name.
    Default,
    /// `RULE:[parts:format](matches)s/from/to/g`
    Mapping {
        parts: usize,
        format: Vec<RuleFormatPart>,
        matches: Option<JavaRegex>,
        change: Option<RuleSubstitution>,
    },
}

#[derive(Clone, Debug)]
enum RuleFormatPart {
    Text(String),
    /// 0 is the realm; 1 and 2 are the components from the left.
    Part(usize),
}

#[derive(Clone, Debug)]
struct RuleSubstitution {
    from: JavaRegex,
    /// In the syntax of [`Regex::replace`].
    to: String,
    everywhere: bool,
}

impl PrincipalMapper {
    /// Parses rules, with or without whitespace between them. The caller prefixes an error with the
    /// source of the rules.
    pub fn new(rules: &str) -> Result<PrincipalMapper, String> {
        let grammar =
            r"^(?:(DEFAULT)|RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?)";
        let grammar = Regex::new(grammar).expect("the grammar is a valid regex");
        let mut found = Vec::new();
        let mut rest = rules.trim();
        while !rest.is_empty() {
            let parts = grammar.captures(rest).ok_or_else(|| {
                format!("expected DEFAULT or RULE:[PARTS:FORMAT](REGEX)s/FROM/TO/g, found: {rest}")
            })?;
            let text = |index: usize| parts.get(index).map(|part| part.as_str());
            found.push(match text(1) {
                Some(_) => AuthToLocalRule::Default,
                None => mapping(text).map_err(|why| format!("{why}: {}", &parts[0]))?,
            });
            rest = rest[parts[0].len()..].trim_start();
        }
        Ok(PrincipalMapper {
            rules: found,
            removes_host: false,
            removes_realm: false,
        })
    }

    /// Maps a principal in Kerberos notation to its ACL id, or returns why it has none.
    pub fn id(&self, principal: &str, default_realm: &str) -> Result<String, String> {
        // Kerberos escapes special characters within a component with a backslash.
        let plain = Some(principal)
            .filter(|text| !text.contains('\\') && !text.contains(LINE_TERMINATORS))
            .and_then(Principal::parse);
        let who = plain.ok_or_else(|| {
            format!("principal {principal:?} is not of the form name@REALM or name/host@REALM")
        })?;
        let short = self
            .rules
            .iter()
            .find_map(|rule| rule.apply(&who, default_realm));
        let mut id = short
            .ok_or_else(|| format!("no rule of security.auth_to_local applies to {principal:?}"))?;
        if id.contains(['/', '@']) {
            return Err(format!(
                "a rule of security.auth_to_local maps {principal:?} to {id:?}, which is not a simple name"
            ));
        }
        if let Some(host) = who.host.filter(|_| !self.removes_host) {
            id = format!("{id}/{host}");
        }
        Ok(if self.removes_realm {
            id
        } else {
            format!("{id}@{}", who.realm)
        })
    }
}

impl AuthToLocalRule {
    fn apply(&self, who: &Principal<'_>, default_realm: &str) -> Option<String> {
        let AuthToLocalRule::Mapping {
            parts,
            format,
            matches,
            change,
        } = self
        else {
            return (who.realm == default_realm).then(|| who.name.to_owned());
        };
        let values = [Some(who.realm), Some(who.name), who.host];
        if *parts != values.iter().flatten().count() - 1 {
            return None;
        }
        let base: String = format.iter().map(|piece| piece.of(values)).collect();
        if matches.as_ref().is_some_and(|regex| !regex.is_match(&base)) {
            return None;
        }
        Some(match change {
            None => base,
            Some(change) => change.from.replace(&base, &change.to, change.everywhere),
        })
    }
}

impl RuleFormatPart {
    fn of<'a>(&'a self, values: [Option<&'a str>; 3]) -> &'a str {
        match self {
            RuleFormatPart::Text(text) => text,
            RuleFormatPart::Part(index) => {
                values[*index].expect("a rule refers only to components that it requires")
            }
        }
    }
}

/// Builds a mapping rule from the grammar's capture groups.
fn mapping<'a>(text: impl Fn(usize) -> Option<&'a str>) -> Result<AuthToLocalRule, String> {
    let number = text(2).expect("the grammar requires this group");
    // A principal has a name and an optional host.
    let parts = number
        .parse()
        .ok()
        .filter(|parts| (1..=2).contains(parts))
        .ok_or("PARTS must be 1 or 2")?;
    let unsupported =
        |construct| format!("a regular expression has {construct}, which is not supported");
    let whole = |pattern| JavaRegex::whole(pattern).map_err(unsupported);
    let change = text(5).map(|from| {
        let from = JavaRegex::new(from).map_err(unsupported)?;
        let to = replacement(text(6).unwrap_or_default(), from.group_count());
        Ok::<_, String>(RuleSubstitution {
            from,
            to: to.ok_or("the replacement refers to a missing group")?,
            everywhere: text(7).is_some(),
        })
    });
    Ok(AuthToLocalRule::Mapping {
        parts,
        format: format(text(3).unwrap_or_default(), parts)
            .ok_or("the format refers to a missing part")?,
        matches: text(4).map(whole).transpose()?,
        change: change.transpose()?,
    })
}

/// Parses a format string with references `$0` to `$parts`.
fn format(text: &str, parts: usize) -> Option<Vec<RuleFormatPart>> {
    let mut pieces = text.split('$');
    let mut found = vec![RuleFormatPart::Text(
        pieces.next().unwrap_or_default().into(),
    )];
    for piece in pieces {
        let digits = piece
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(piece.len());
        found.push(RuleFormatPart::Part(
            piece[..digits]
                .parse()
                .ok()
                .filter(|index| *index <= parts)?,
        ));
        found.push(RuleFormatPart::Text(piece[digits..].into()));
    }
    Some(found)
}

/// Translates a Java replacement string. There, `$12` is group 12 if that exists and otherwise
/// group 1 followed by `2`, and `\` escapes the next character.
fn replacement(text: &str, groups: usize) -> Option<String> {
    let mut found = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '$' => {
                let mut group = chars
                    .next()?
                    .to_digit(10)
                    .filter(|group| *group as usize <= groups)?;
                while let Some(longer) = chars
                    .peek()
                    .and_then(|c| c.to_digit(10))
                    .map(|digit| group * 10 + digit)
                    && longer as usize <= groups
                {
                    group = longer;
                    chars.next();
                }
                found += &format!("${{{group}}}");
            }
            '\\' => match chars.next()? {
                '$' => found += "$$",
                other => found.push(other),
            },
            other => found.push(other),
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(rules: &str, principal: &str) -> Result<String, String> {
        let naming = PrincipalMapper {
            removes_host: true,
            removes_realm: true,
            ..PrincipalMapper::new(rules).unwrap()
        };
        naming.id(principal, "EXAMPLE.COM")
    }

    #[test]
    fn host_and_realm_stay_unless_they_are_removed() {
        let mut naming = PrincipalMapper::new("DEFAULT").unwrap();
        let hbase =
            |naming: &PrincipalMapper| naming.id("hbase/h1@EXAMPLE.COM", "EXAMPLE.COM").unwrap();
        assert_eq!(hbase(&naming), "hbase/h1@EXAMPLE.COM");
        naming.removes_host = true;
        assert_eq!(hbase(&naming), "hbase@EXAMPLE.COM");
        naming.removes_realm = true;
        assert_eq!(hbase(&naming), "hbase");
        naming.removes_host = false;
        assert_eq!(hbase(&naming), "hbase/h1");
    }

    #[test]
    fn the_first_rule_that_applies_gives_the_name() {
        let rules = r"RULE:[2:$1@$0](hdfs@.*EXAMPLE\.COM)s/.*/hadoop/ RULE:[1:$1@$0](.*@OTHER)s/@.*//RULE:[1:$1_of_$0](c.*)s/[aeiou]/-/g
            RULE:[1:$1](d.*)s/(.)(.)/$2$1\$/ DEFAULT";
        for (principal, expected) in [
            ("hdfs/h1@EXAMPLE.COM", "hadoop"),
            ("hdfs/h1@x.EXAMPLE.COM", "hadoop"),
            ("alice@OTHER", "alice"),
            ("alice@EXAMPLE.COM", "alice"),
            ("carol@ANY", "c-r-l_-f_ANY"),
            ("dave@ANY", "ad$ve"),
        ] {
            assert_eq!(id(rules, principal).as_deref(), Ok(expected), "{principal}");
        }
    }

    #[test]
    fn a_quoted_realm_is_literal() {
        let rules = r"RULE:[2:$1@$0](.+@\QB.TEST\E)s/@\QB.TEST\E//DEFAULT";
        assert_eq!(id(rules, "hbase/h1@B.TEST").as_deref(), Ok("hbase"));
        assert!(id(rules, "hbase/h1@BxTEST").is_err());
    }

    #[test]
    fn unmappable_principals_are_rejected() {
        for (rules, principal) in [
            ("DEFAULT", "alice@OTHER"),
            ("RULE:[1:$1](ali)", "alice@EXAMPLE.COM"),
            ("RULE:[2:$1]", "alice@EXAMPLE.COM"),
            ("RULE:[1:$1@$0]", "alice@EXAMPLE.COM"),
            ("DEFAULT", "alice"),
            ("DEFAULT", "a/b/c@EXAMPLE.COM"),
            ("DEFAULT", r"bob\@EXAMPLE.COM"),
            ("", "alice@EXAMPLE.COM"),
        ] {
            assert!(id(rules, principal).is_err(), "{rules} {principal}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rules in [
            "default",
            "DEFAULT, DEFAULT",
            "RULE:[3:$1]",
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1]((?=a))",
            "RULE:[1:$1]s/a/$1/",
            "RULE:[1:x",
        ] {
            assert!(PrincipalMapper::new(rules).is_err(), "{rules}");
        }
    }

    #[test]
    fn sasl_acl_ids_are_validated() {
        for (text, is_one) in [
            ("alice", true),
            ("a/b/c", true),
            ("hbase/h1@R", true),
            ("a/b/c@R", false),
            ("a@b@c", false),
            ("a@b/c", false),
        ] {
            assert_eq!(is_id(text), is_one, "{text}");
        }
    }
}
