//! Parses JAAS login configurations, as existing ZooKeeper installations use them for SASL. A server section holds users with
//! passwords and the server's Kerberos principal. A client section holds the client's credentials.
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

use falconer_auth::sasl::SaslUsers;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The contents of a server section.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ServerLogins {
    pub users: SaslUsers,
    pub kerberos: Option<KerberosService>,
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
            Some((user, password)) if !user.is_empty() => Ok(SaslLogin::Password { user: user.into(), password: password.into() }),
            None if text == "kerberos" => Ok(SaslLogin::Kerberos),
            _ => Err("expected USER:PASSWORD or kerberos"),
        }
    }
}

/// A login module and its options.
#[derive(PartialEq, Eq, Debug)]
struct JaasModule {
    class: String,
    options: Vec<(String, String)>,
}

/// An error in a JAAS file. The caller prefixes the message with the file name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadJaas {
    #[error("line {0}: invalid JAAS syntax")]
    Syntax(usize),
    #[error("has no section {0}")]
    NoSection(String),
    #[error("has no credentials in section {0}: expected DigestLoginModule with user_NAME=\"PASSWORD\", or Krb5LoginModule")]
    NoUsers(String),
    #[error("has a Krb5LoginModule without keyTab or principal in section {0}")]
    NoKeytab(String),
    #[error("has no client credentials in section {0}: expected DigestLoginModule with username and password, or Krb5LoginModule")]
    NoLogin(String),
}

fn modules(text: &str, section: &str) -> Result<Vec<JaasModule>, BadJaas> {
    let sections = JaasLexer { rest: text, text }.sections()?;
    let found = sections.into_iter().find(|(name, _)| name == section);
    found.map(|(_, modules)| modules).ok_or_else(|| BadJaas::NoSection(section.into()))
}

/// Returns the client credentials in `section`.
pub fn client_login(text: &str, section: &str) -> Result<SaslLogin, BadJaas> {
    let login = |module: &JaasModule| match module.class.rsplit('.').next()? {
        "Krb5LoginModule" => Some(SaslLogin::Kerberos),
        "DigestLoginModule" => Some(SaslLogin::Password { user: module.get("username")?, password: module.get("password")? }),
        _ => None,
    };
    modules(text, section)?.iter().find_map(login).ok_or_else(|| BadJaas::NoLogin(section.into()))
}

/// Returns the users and the Kerberos credentials in the server section `section`.
pub fn logins(text: &str, section: &str) -> Result<ServerLogins, BadJaas> {
    let mut found = ServerLogins::default();
    for module in modules(text, section)? {
        if module.class.ends_with("Krb5LoginModule") {
            found.kerberos = Some(module.service().ok_or_else(|| BadJaas::NoKeytab(section.into()))?);
        } else if module.class.ends_with("DigestLoginModule") {
            let users = module.options.into_iter().filter_map(|(key, password)| Some((key.strip_prefix("user_")?.to_owned(), password)));
            found.users.0.extend(users);
        }
    }
    if found == ServerLogins::default() { Err(BadJaas::NoUsers(section.into())) } else { Ok(found) }
}

impl JaasModule {
    /// Returns the value of an option, unless it is missing or empty.
    fn get(&self, name: &str) -> Option<String> {
        Some(self.options.iter().find(|(key, _)| key == name)?.1.clone()).filter(|value| !value.is_empty())
    }

    fn service(&self) -> Option<KerberosService> {
        let principal = self.get("principal")?;
        Some(KerberosService { keytab: self.get("keyTab")?.into(), principal: Some(principal).filter(|principal| principal != "*") })
    }
}

#[derive(PartialEq, Eq, Debug)]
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
        1 + self.text[..self.text.len() - self.rest.len()].matches('\n').count()
    }

    fn syntax_error<T>(&self) -> Result<T, BadJaas> {
        Err(BadJaas::Syntax(self.line()))
    }

    /// Skips whitespace and comments.
    fn skip(&mut self) {
        loop {
            self.rest = self.rest.trim_start();
            let after = if self.rest.starts_with("//") {
                self.rest.split_once('\n')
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
        let Some(first) = self.rest.chars().next() else { return Ok(None) };
        if "{};=".contains(first) {
            self.rest = &self.rest[1..];
            return Ok(Some(JaasToken::Mark(first)));
        }
        if first == '"' {
            return self.quoted().map(Some);
        }
        let end = self.rest.find(|c: char| c.is_whitespace() || "{};=\"".contains(c)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(Some(JaasToken::Text(word.into())))
    }

    fn quoted(&mut self) -> Result<JaasToken, BadJaas> {
        let mut value = String::new();
        let mut chars = self.rest[1..].char_indices();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.rest = &self.rest[at + 2..];
                    return Ok(JaasToken::Text(value));
                }
                '\n' => break,
                '\\' => match chars.next() {
                    Some((_, 'n')) => value.push('\n'),
                    Some((_, 't')) => value.push('\t'),
                    Some((_, other)) => value.push(other),
                    None => break,
                },
                _ => value.push(c),
            }
        }
        self.syntax_error()
    }

    fn expect(&mut self, mark: char) -> Result<(), BadJaas> {
        if self.next()? == Some(JaasToken::Mark(mark)) { Ok(()) } else { self.syntax_error() }
    }

    fn sections(mut self) -> Result<Vec<(String, Vec<JaasModule>)>, BadJaas> {
        let mut sections = Vec::new();
        while let Some(word) = self.next()? {
            let JaasToken::Text(name) = word else { return self.syntax_error() };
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
            sections.push((name, modules));
        }
        Ok(sections)
    }

    /// Parses what follows a module's class name: a control flag, then `key=value` options up to a semicolon.
    fn module(&mut self, class: String) -> Result<JaasModule, BadJaas> {
        let Some(JaasToken::Text(_flag)) = self.next()? else { return self.syntax_error() };
        let mut options = Vec::new();
        loop {
            match self.next()? {
                Some(JaasToken::Mark(';')) => return Ok(JaasModule { class, options }),
                Some(JaasToken::Text(key)) => {
                    self.expect('=')?;
                    let Some(JaasToken::Text(value)) = self.next()? else { return self.syntax_error() };
                    options.push((key, value));
                }
                _ => return self.syntax_error(),
            }
        }
    }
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
    fn users_come_from_the_section_that_is_asked_for() {
        let found = logins(FILE, "Server").unwrap();
        assert_eq!(found.users.0, [("super".into(), "adminsecret".into()), ("bob".into(), "b\"ob=;{".into())]);
        assert!(!format!("{found:?}").contains("adminsecret"));
        let service = found.kerberos.unwrap();
        assert_eq!((service.keytab.to_str(), service.principal.as_deref()), (Some("/x"), Some("zookeeper/h")));
        assert_eq!(logins(FILE, "Other"), Err(BadJaas::NoSection("Other".into())));
        assert_eq!(logins(FILE, "Client"), Err(BadJaas::NoKeytab("Client".into())));
        assert_eq!(logins("Server { a.B required x=y; };", "Server"), Err(BadJaas::NoUsers("Server".into())));
    }

    #[test]
    fn a_client_logs_in_as_its_section_says() {
        let login = |section: &str| client_login(&format!("Server {{ }}; Client {{ {section} }};"), "Client");
        let bob = login(r#"a.b.DigestLoginModule required username="bob" password="secret";"#).unwrap();
        assert_eq!((&bob, format!("{bob:?}")), (&"bob:secret".parse().unwrap(), "bob".into()));
        assert_eq!(login("com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true;"), Ok(SaslLogin::Kerberos));
        assert_eq!(login(r#"a.b.DigestLoginModule required username="bob";"#), Err(BadJaas::NoLogin("Client".into())));
    }

    #[test]
    fn mistakes_are_found_by_line() {
        for (text, line) in
            [("Server", 1), ("Server {\n a b\n x }", 3), ("Server { a b x=\"1\n\"; };", 1), ("Server { };\n;", 2), ("S { a b; }", 1)]
        {
            assert_eq!(logins(text, "Server"), Err(BadJaas::Syntax(line)), "{text}");
        }
    }
}
