//! Fuzzes the parser of JAAS files, for both the server and the client section. A parsed section
//! must survive a round trip.
#![no_main]

use falconer_auth::sasl::SaslUsers;
use falconer_client::SaslLogin;
use falconer_client::config::jaas::{BadJaas, client_login, logins};
use libfuzzer_sys::fuzz_target;

fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        text.replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
            .replace('\r', "\\r")
    )
}

fn check_line(text: &str, error: &BadJaas) {
    if let BadJaas::Syntax(line) = error {
        assert!(
            (1..=text.matches('\n').count() + 1).contains(line),
            "{error}"
        );
    }
}

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    match logins(&text, "Server") {
        Ok(found) => {
            let SaslUsers(users) = &found.users;
            let users: String = users
                .iter()
                .map(|(name, password)| {
                    format!("{}={} ", quoted(&format!("user_{name}")), quoted(password))
                })
                .collect();
            let mut modules = format!("a.DigestLoginModule required {users};");
            if let Some(service) = &found.kerberos {
                let (keytab, principal) = (
                    service.keytab.to_str().expect("parsed from UTF-8"),
                    service.principal.as_deref().unwrap_or("*"),
                );
                modules += &format!(
                    "a.Krb5LoginModule required keyTab={} principal={};",
                    quoted(keytab),
                    quoted(principal)
                );
            }
            assert_eq!(
                logins(&format!("Server {{ {modules} }};"), "Server").as_ref(),
                Ok(&found)
            );
        }
        Err(error) => check_line(&text, &error),
    }
    match client_login(&text, "Client") {
        Ok(SaslLogin::Password { user, password }) => {
            let again = format!(
                "Client {{ DigestLoginModule required username={} password={}; }};",
                quoted(&user),
                quoted(&password)
            );
            assert_eq!(
                client_login(&again, "Client"),
                Ok(SaslLogin::Password { user, password })
            );
        }
        Ok(SaslLogin::Kerberos) => {}
        Err(error) => check_line(&text, &error),
    }
});
