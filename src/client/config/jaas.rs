//! Parses JAAS login configurations, as existing ZooKeeper installations use them for SASL. A
//! server section holds users with passwords and the server's Kerberos principal. A client section
//! holds the client's credentials.
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_bob="bobsecret";
//!     com.sun.security.auth.module.Krb5LoginModule required
//!     useKeyTab=true keyTab="/etc/zookeeper.keytab" principal="zookeeper/zk1.example.com@EXAMPLE.COM";
//! };
//! Client {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="bobsecret";
//! };
//! ```
//! Passwords never appear in errors or `Debug` output.

use super::password::Password;
use super::text_file::{NOT_UTF8, is_garbled};
use falconer_auth::sasl::SaslUsers;
use std::fmt;
use std::path::PathBuf;
use std::str::{Chars, FromStr};

/// The contents of a server section.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ServerLogins {
    pub users: SaslUsers,
    pub kerberos: Option<KerberosService>,
}

impl ServerLogins {
    /// Adds a user, replacing one with the same name.
    #[doc(hidden)]
    pub fn add_user(&mut self, name: &str, password: &Password) {
        self.users.0.retain(|(other, _)| other != name);
        self.users.0.push((name.into(), password.0.clone()));
    }
}

/// The server's Kerberos credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KerberosService {
    pub keytab: PathBuf,
    /// `None`: any principal in the keytab.
    pub principal: Option<String>,
}

/// A client's SASL credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum SaslLogin {
    Password {
        user: String,
        password: String,
    },
    /// The Kerberos ticket determines the identity.
    Kerberos,
}

impl fmt::Debug for SaslLogin {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SaslLogin::Password { user, .. } => write!(f, "{user}"),
            SaslLogin::Kerberos => write!(f, "kerberos"),
        }
    }
}

impl FromStr for SaslLogin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SaslLogin, &'static str> {
        match text.split_once(':') {
            Some((user, password)) if !user.is_empty() => Ok(SaslLogin::Password {
                user: user.into(),
                password: password.into(),
            }),
            None if text == "kerberos" => Ok(SaslLogin::Kerberos),
            _ => Err("expected USER:PASSWORD or kerberos"),
        }
    }
}

/// A login module and its options.
struct JaasModule {
    class: String,
    options: Vec<(String, Password)>,
}

/// One named section of a JAAS file.
#[doc(hidden)]
pub struct JaasSection {
    name: String,
    modules: Vec<JaasModule>,
}

/// An error in a JAAS file. The caller prefixes the message with the file name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadJaas {
    #[error("line {0}: invalid JAAS syntax")]
    Syntax(usize),
    #[error("line {0}: {NOT_UTF8}")]
    NotUtf8(usize),
    #[error("has no section {0}")]
    NoSection(String),
    #[error(
        "has no credentials in section {0}: expected a login module with user_NAME=\"PASSWORD\", \
         or Krb5LoginModule"
    )]
    NoUsers(String),
    #[error("has a Krb5LoginModule without keyTab or principal in section {0}")]
    NoKeytab(String),
    #[error(
        "has no client credentials in section {0}: expected a login module with username and \
         password, or Krb5LoginModule"
    )]
    NoLogin(String),
}

/// Returns the client credentials in `section`.
pub fn client_login(text: &str, section: &str) -> Result<SaslLogin, BadJaas> {
    let login = |module: &JaasModule| {
        if module.is_kerberos() {
            Some(SaslLogin::Kerberos)
        } else {
            Some(SaslLogin::Password {
                user: module.get("username")?.into(),
                password: module.get("password")?.into(),
            })
        }
    };
    JaasSection::parse(text, section)?
        .modules
        .iter()
        .find_map(login)
        .ok_or_else(|| BadJaas::NoLogin(section.into()))
}

/// Returns the users and the Kerberos credentials in the server section `section`, which must have
/// some.
pub fn logins(text: &str, section: &str) -> Result<ServerLogins, BadJaas> {
    let found = JaasSection::parse(text, section)?.server_logins()?;
    if found == ServerLogins::default() {
        Err(BadJaas::NoUsers(section.into()))
    } else {
        Ok(found)
    }
}

impl JaasSection {
    /// Parses a file and returns its section `name`.
    #[doc(hidden)]
    pub fn parse(text: &str, name: &str) -> Result<JaasSection, BadJaas> {
        let sections = JaasLexer { rest: text, text }.sections()?;
        sections
            .into_iter()
            .find(|section| section.name == name)
            .ok_or_else(|| BadJaas::NoSection(name.into()))
    }

    /// Replaces each `${name}` in the option values with that system property. As in Java, an
    /// undefined or empty one is an error.
    #[doc(hidden)]
    pub fn expand(&mut self, property: impl Fn(&str) -> Option<String>) -> Result<(), String> {
        for (option, value) in self
            .modules
            .iter_mut()
            .flat_map(|module| &mut module.options)
        {
            let mut expanded = String::new();
            let mut rest = value.0.as_str();
            while let Some((before, (name, after))) = rest
                .split_once("${")
                .and_then(|(before, open)| Some((before, open.split_once('}')?)))
            {
                let undefined = || {
                    format!(
                        "refers to the undefined property ${{{name}}} in {option}; define it with \
                         -D{name}=VALUE"
                    )
                };
                expanded += before;
                // Java leaves `${{name}}` as it is.
                expanded += &if name.starts_with('{') {
                    format!("${{{name}}}")
                } else {
                    property(name).ok_or_else(undefined)?
                };
                rest = after;
            }
            expanded += rest;
            if expanded.is_empty() && !value.0.is_empty() {
                return Err(format!("refers to an empty property in {option}"));
            }
            if is_garbled(&expanded) {
                return Err(format!(
                    "refers to a property in {option} that is {NOT_UTF8}"
                ));
            }
            *value = Password(expanded);
        }
        Ok(())
    }

    /// Returns the users and the Kerberos credentials. As in ZooKeeper, the `user_NAME` options of
    /// every module count.
    #[doc(hidden)]
    pub fn server_logins(&self) -> Result<ServerLogins, BadJaas> {
        let mut found = ServerLogins::default();
        for module in &self.modules {
            if module.is_kerberos() {
                found.kerberos = Some(
                    module
                        .service()
                        .ok_or_else(|| BadJaas::NoKeytab(self.name.clone()))?,
                );
            }
            for (name, password) in module
                .options
                .iter()
                .filter_map(|(key, value)| Some((key.strip_prefix("user_")?, value)))
            {
                found.add_user(name, password);
            }
        }
        Ok(found)
    }
}

impl JaasModule {
    fn is_kerberos(&self) -> bool {
        self.class.ends_with("Krb5LoginModule")
    }

    /// Returns the last value of an option, unless it is missing or empty.
    fn get(&self, name: &str) -> Option<&str> {
        Some(
            self.options
                .iter()
                .rfind(|(key, _)| key == name)?
                .1
                .0
                .as_str(),
        )
        .filter(|value| !value.is_empty())
    }

    fn service(&self) -> Option<KerberosService> {
        let keytab = strip_file_scheme(self.get("keyTab")?);
        let principal = self.get("principal")?;
        Some(KerberosService {
            keytab: keytab.into(),
            principal: (principal != "*").then(|| principal.into()),
        })
    }
}

#[derive(PartialEq, Eq)]
enum JaasToken {
    Text(String),
    /// One of `{ } ; =`
    Mark(char),
}

struct JaasLexer<'a> {
    rest: &'a str,
    text: &'a str,
}

impl JaasLexer<'_> {
    fn line(&self) -> usize {
        1 + self.text[..self.text.len() - self.rest.len()]
            .matches('\n')
            .count()
    }

    fn syntax_error<T>(&self) -> Result<T, BadJaas> {
        Err(BadJaas::Syntax(self.line()))
    }

    /// Skips whitespace and comments.
    fn skip(&mut self) {
        loop {
            self.rest = self.rest.trim_start();
            let after = if self.rest.starts_with("//") {
                self.rest.split_once(['\n', '\r'])
            } else if self.rest.starts_with("/*") {
                self.rest.split_once("*/")
            } else {
                return;
            };
            self.rest = after.map_or("", |(_, after)| after);
        }
    }

    fn next(&mut self) -> Result<Option<JaasToken>, BadJaas> {
        self.skip();
        let Some(first) = self.rest.chars().next() else {
            return Ok(None);
        };
        if "{};=".contains(first) {
            self.rest = &self.rest[1..];
            return Ok(Some(JaasToken::Mark(first)));
        }
        if first == '"' {
            let value = self.quoted();
            return self.text_token(value);
        }
        let end = self
            .rest
            .find(|c: char| c.is_whitespace() || "{};=\"".contains(c))
            .unwrap_or(self.rest.len());
        let end = ["//", "/*"]
            .into_iter()
            .filter_map(|comment| self.rest[..end].find(comment))
            .min()
            .unwrap_or(end);
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        self.text_token(word.into())
    }

    fn text_token(&self, text: String) -> Result<Option<JaasToken>, BadJaas> {
        if is_garbled(&text) {
            return Err(BadJaas::NotUtf8(self.line()));
        }
        Ok(Some(JaasToken::Text(text)))
    }

    /// Reads a quoted string. As in Java, the end of the line closes it too.
    fn quoted(&mut self) -> String {
        let mut value = String::new();
        let mut chars = self.rest[1..].chars();
        while let Some(c) = chars.next().filter(|c| !matches!(c, '"' | '\n' | '\r')) {
            value.extend(if c == '\\' {
                unescape(&mut chars)
            } else {
                Some(c)
            });
        }
        self.rest = chars.as_str();
        value
    }

    fn expect(&mut self, mark: char) -> Result<(), BadJaas> {
        if self.next()? == Some(JaasToken::Mark(mark)) {
            Ok(())
        } else {
            self.syntax_error()
        }
    }

    fn sections(mut self) -> Result<Vec<JaasSection>, BadJaas> {
        let mut sections = Vec::new();
        while let Some(word) = self.next()? {
            let JaasToken::Text(name) = word else {
                return self.syntax_error();
            };
            self.expect('{')?;
            let mut modules = Vec::new();
            loop {
                match self.next()? {
                    Some(JaasToken::Mark('}')) => break,
                    Some(JaasToken::Text(class)) => modules.push(self.module(class)?),
                    _ => return self.syntax_error(),
                }
            }
            self.expect(';')?;
            sections.push(JaasSection { name, modules });
        }
        Ok(sections)
    }

    /// Parses what follows a module's class name: a control flag, then `key=value` options up to a
    /// semicolon.
    fn module(&mut self, class: String) -> Result<JaasModule, BadJaas> {
        let Some(JaasToken::Text(_flag)) = self.next()? else {
            return self.syntax_error();
        };
        let mut options = Vec::new();
        loop {
            match self.next()? {
                Some(JaasToken::Mark(';')) => return Ok(JaasModule { class, options }),
                Some(JaasToken::Text(key)) => {
                    self.expect('=')?;
                    let Some(JaasToken::Text(value)) = self.next()? else {
                        return self.syntax_error();
                    };
                    options.push((key, Password(value)));
                }
                _ => return self.syntax_error(),
            }
        }
    }
}

/// Decodes what follows a backslash, as `java.io.StreamTokenizer` does.
fn unescape(chars: &mut Chars<'_>) -> Option<char> {
    let rest = chars.as_str();
    let octal = |len: usize| {
        rest.get(..len)
            .filter(|digits| !digits.starts_with('+'))
            .and_then(|digits| u8::from_str_radix(digits, 8).ok())
    };
    if let Some((len, code)) = (1..=3).rev().find_map(|len| Some((len, octal(len)?))) {
        *chars = rest[len..].chars();
        return Some(code.into());
    }
    Some(match chars.next()? {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        other => other,
    })
}

/// Returns the path of a `file:` URL, which Java accepts for JAAS files and keytabs. Any other text
/// is returned unchanged.
#[doc(hidden)]
pub fn strip_file_scheme(text: &str) -> &str {
    text.strip_prefix("file://")
        .or_else(|| text.strip_prefix("file:"))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"// of an installation
        Client { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true; };
        Server {
            org.apache.zookeeper.server.auth.DigestLoginModule required /* two
            lines */ user_super="adminsecret"
            user_bob="b\"ob=;{" ;
            com.sun.security.auth.module.Krb5LoginModule required keyTab="/x" principal="zookeeper/h";
        };"#;

    #[test]
    fn users_come_from_the_named_section() {
        let found = logins(FILE, "Server").unwrap();
        assert_eq!(
            found.users.0,
            [
                ("super".into(), "adminsecret".into()),
                ("bob".into(), "b\"ob=;{".into())
            ]
        );
        assert!(!format!("{found:?}").contains("adminsecret"));
        let service = found.kerberos.unwrap();
        assert_eq!(
            (service.keytab.to_str(), service.principal.as_deref()),
            (Some("/x"), Some("zookeeper/h"))
        );
        assert_eq!(
            logins(FILE, "Other"),
            Err(BadJaas::NoSection("Other".into()))
        );
        assert_eq!(
            logins(FILE, "Client"),
            Err(BadJaas::NoKeytab("Client".into()))
        );
        assert_eq!(
            logins("Server { a.B required x=y; };", "Server"),
            Err(BadJaas::NoUsers("Server".into()))
        );
    }

    #[test]
    fn the_client_login_comes_from_the_named_section() {
        let login = |section: &str| {
            client_login(&format!("Server {{ }}; Client {{ {section} }};"), "Client")
        };
        let bob =
            login(r#"a.b.DigestLoginModule required username="bob" password="secret";"#).unwrap();
        assert_eq!(
            (&bob, format!("{bob:?}")),
            (&"bob:secret".parse().unwrap(), "bob".into())
        );
        assert_eq!(
            login("com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true;"),
            Ok(SaslLogin::Kerberos)
        );
        assert_eq!(
            login(r#"a.b.DigestLoginModule required username="bob";"#),
            Err(BadJaas::NoLogin("Client".into()))
        );
    }

    #[test]
    fn syntax_errors_report_their_line() {
        for (text, line) in [
            ("Server", 1),
            ("Server {\n a b\n x }", 3),
            ("Server { a b x=\"1\n\"; };", 2),
            ("Server { };\n;", 2),
            ("S { a b; }", 1),
        ] {
            assert_eq!(logins(text, "Server"), Err(BadJaas::Syntax(line)), "{text}");
        }
    }
}
