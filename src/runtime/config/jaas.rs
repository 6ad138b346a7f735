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

use falconer_auth::sasl::Users;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The contents of a server section.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Logins {
    pub users: Users,
    pub kerberos: Option<Service>,
}

/// The server's Kerberos credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    pub keytab: PathBuf,
    /// `None`: any principal in the keytab.
    pub principal: Option<String>,
}

/// A client's SASL credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// The Kerberos ticket determines the identity.
    Kerberos,
}

impl fmt::Debug for Login {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Login::Password { user, .. } => write!(f, "{user}"),
            Login::Kerberos => write!(f, "kerberos"),
        }
    }
}

impl FromStr for Login {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Login, &'static str> {
        match text.split_once(':') {
            Some((user, password)) if !user.is_empty() => Ok(Login::Password { user: user.into(), password: password.into() }),
            None if text == "kerberos" => Ok(Login::Kerberos),
            _ => Err("expected USER:PASSWORD or kerberos"),
        }
    }
}

/// A login module and its options.
#[derive(PartialEq, Eq, Debug)]
struct Module {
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

fn modules(text: &str, section: &str) -> Result<Vec<Module>, BadJaas> {
    let sections = Words { rest: text, text }.sections()?;
    let found = sections.into_iter().find(|(name, _)| name == section);
    found.map(|(_, modules)| modules).ok_or_else(|| BadJaas::NoSection(section.into()))
}

/// Returns the client credentials in `section`.
pub fn client_login(text: &str, section: &str) -> Result<Login, BadJaas> {
    let login = |module: &Module| match module.class.rsplit('.').next()? {
        "Krb5LoginModule" => Some(Login::Kerberos),
        "DigestLoginModule" => Some(Login::Password { user: module.get("username")?, password: module.get("password")? }),
        _ => None,
    };
    modules(text, section)?.iter().find_map(login).ok_or_else(|| BadJaas::NoLogin(section.into()))
}

/// Returns the users and the Kerberos credentials in the server section `section`.
pub fn logins(text: &str, section: &str) -> Result<Logins, BadJaas> {
    let mut found = Logins::default();
    for module in modules(text, section)? {
        if module.class.ends_with("Krb5LoginModule") {
            found.kerberos = Some(module.service().ok_or_else(|| BadJaas::NoKeytab(section.into()))?);
        } else if module.class.ends_with("DigestLoginModule") {
            let users = module.options.into_iter().filter_map(|(key, password)| Some((key.strip_prefix("user_")?.to_owned(), password)));
            found.users.0.extend(users);
        }
    }
    if found == Logins::default() { Err(BadJaas::NoUsers(section.into())) } else { Ok(found) }
}

impl Module {
    /// Returns the value of an option, unless it is missing or empty.
    fn get(&self, name: &str) -> Option<String> {
        Some(self.options.iter().find(|(key, _)| key == name)?.1.clone()).filter(|value| !value.is_empty())
    }

    fn service(&self) -> Option<Service> {
        let principal = self.get("principal")?;
        Some(Service { keytab: self.get("keyTab")?.into(), principal: Some(principal).filter(|principal| principal != "*") })
    }
}

#[derive(PartialEq, Eq, Debug)]
enum Word {
    Text(String),
    /// One of `{ } ; =`
    Mark(char),
}

struct Words<'a> {
    rest: &'a str,
    text: &'a str,
}

impl Words<'_> {
    fn line(&self) -> usize {
        1 + self.text[..self.text.len() - self.rest.len()].matches('\n').count()
    }

    fn wrong<T>(&self) -> Result<T, BadJaas> {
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

    fn next(&mut self) -> Result<Option<Word>, BadJaas> {
        self.skip();
        let Some(first) = self.rest.chars().next() else { return Ok(None) };
        if "{};=".contains(first) {
            self.rest = &self.rest[1..];
            return Ok(Some(Word::Mark(first)));
        }
        if first == '"' {
            return self.quoted().map(Some);
        }
        let end = self.rest.find(|c: char| c.is_whitespace() || "{};=\"".contains(c)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(Some(Word::Text(word.into())))
    }

    fn quoted(&mut self) -> Result<Word, BadJaas> {
        let mut value = String::new();
        let mut chars = self.rest[1..].char_indices();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.rest = &self.rest[at + 2..];
                    return Ok(Word::Text(value));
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
        self.wrong()
    }

    fn expect(&mut self, mark: char) -> Result<(), BadJaas> {
        if self.next()? == Some(Word::Mark(mark)) { Ok(()) } else { self.wrong() }
    }

    fn sections(mut self) -> Result<Vec<(String, Vec<Module>)>, BadJaas> {
        let mut sections = Vec::new();
        while let Some(word) = self.next()? {
            let Word::Text(name) = word else { return self.wrong() };
            self.expect('{')?;
            let mut modules = Vec::new();
            loop {
                match self.next()? {
                    Some(Word::Mark('}')) => break,
                    Some(Word::Text(class)) => modules.push(self.module(class)?),
                    _ => return self.wrong(),
                }
            }
            self.expect(';')?;
            sections.push((name, modules));
        }
        Ok(sections)
    }

    /// Parses what follows a module's class name: a control flag, then `key=value` options up to a semicolon.
    fn module(&mut self, class: String) -> Result<Module, BadJaas> {
        let Some(Word::Text(_flag)) = self.next()? else { return self.wrong() };
        let mut options = Vec::new();
        loop {
            match self.next()? {
                Some(Word::Mark(';')) => return Ok(Module { class, options }),
                Some(Word::Text(key)) => {
                    self.expect('=')?;
                    let Some(Word::Text(value)) = self.next()? else { return self.wrong() };
                    options.push((key, value));
                }
                _ => return self.wrong(),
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
        assert_eq!(login("com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true;"), Ok(Login::Kerberos));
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
