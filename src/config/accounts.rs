//! Who clients can be, and what they must show before they are served: SASL as Java's login configuration has it, super
//! users, required schemes. A zoo.cfg spreads this over many keys, some of which only count together.
//! Refuses to require what no client could show.

use super::error::{ConfigError, Place};
use super::jaas::{self, Logins, Service};
use super::load::{Draft, read};
use super::setting::Given;
use super::settings::SETTINGS;
use super::tls::Password;
use crate::pipeline::principals::Naming;
use crate::pipeline::sasl::Users;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Permissions of everybody who is neither owner nor group.
const OTHERS: u32 = 0o007;

/// The section `auth`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Auth {
    /// A request needs an identity of one of these schemes. Empty: of none.
    pub required: Vec<String>,
    /// `sasl` and `x509`, if lists may name them although no client can have them here.
    pub schemes: Vec<String>,
    /// What this ensemble is called; empty: nobody asks.
    pub ensembles: Vec<String>,
    /// The name of a certificate that passes every permission check.
    pub super_certificate: Option<String>,
}

/// The section `sasl`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Sasl {
    pub jaas_file: Option<PathBuf>,
    pub jaas_section: String,
    /// Of the user `super`.
    pub super_password: Password,
    /// Users that pass every permission check.
    pub super_users: Vec<String>,
    /// The name that means every user in access control lists.
    pub every_user: Option<String>,
    pub keep_failed: bool,
    /// The server's own key for Kerberos, and as whom it has that: instead of those in the file.
    pub keytab: Option<PathBuf>,
    pub principal: Option<String>,
    /// How ids are made of principals of Kerberos.
    pub principal_rules: String,
    pub remove_host: bool,
    pub remove_realm: bool,
    /// What stands in the file, and `super` if it has a password.
    pub users: Users,
    /// From the settings, else from the file.
    pub kerberos: Option<Service>,
}

impl Sasl {
    /// Whether anybody can authenticate.
    pub fn has_somebody(&self) -> bool {
        !self.users.0.is_empty() || self.kerberos.is_some()
    }

    /// Err: the end of a sentence that begins with the rules' place.
    pub fn naming(&self) -> Result<Naming, String> {
        let mut naming = Naming::new(&self.principal_rules)?;
        (naming.removes_host, naming.removes_realm) = (self.remove_host, self.remove_realm);
        Ok(naming)
    }

    /// Reads the login configuration. `named` says where a setting was given.
    pub(super) fn logins(&self, named: impl Fn(&str) -> String) -> Result<Logins, ConfigError> {
        let refuse = |key: &str, what: String| ConfigError::Relation(format!("{}: {what}", named(key)));
        let mut found = match &self.jaas_file {
            Some(file) => self.read_jaas(file)?.map_err(|what| refuse("sasl.jaas_file", format!("{} {what}", file.display())))?,
            None => Logins::default(),
        };
        match (&self.keytab, &self.principal) {
            (Some(keytab), principal) => {
                check_keytab(keytab).map_err(|what| refuse("sasl.keytab", what))?;
                found.kerberos = Some(Service { keytab: keytab.clone(), principal: principal.clone() });
            }
            (None, Some(_)) => return Err(refuse("sasl.principal", "its key must be in a keytab: name that with sasl.keytab".into())),
            (None, None) => {}
        }
        if found != Logins::default() && !self.super_password.0.is_empty() {
            found.users.0.retain(|(name, _)| name != "super");
            found.users.0.push(("super".into(), self.super_password.0.clone()));
        }
        Ok(found)
    }

    /// The inner Err is the end of a sentence that begins with the file's name.
    fn read_jaas(&self, file: &Path) -> Result<Result<Logins, String>, ConfigError> {
        let text = read(file)?;
        if is_open(file) {
            return Ok(Err(format!("has passwords, and everybody can read or change it: `chmod o= {}`", file.display())));
        }
        let found = jaas::logins(&text, &self.jaas_section).map_err(|error| error.to_string());
        Ok(found.and_then(|logins| match &logins.kerberos {
            Some(service) => check_keytab(&service.keytab).map_err(|what| format!("names a keytab: {what}")).map(|()| logins),
            None => Ok(logins),
        }))
    }
}

fn check_keytab(keytab: &Path) -> Result<(), String> {
    let shown = keytab.display();
    std::fs::File::open(keytab).map_err(|error| format!("{shown}: {error}"))?;
    if is_open(keytab) { Err(format!("everybody can read or change {shown}: `chmod o= {shown}`")) } else { Ok(()) }
}

/// Whether others than its owner and group can do something with a file.
pub fn is_open(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|about| about.permissions().mode() & OTHERS != 0)
}

/// The keys of a zoo.cfg that say something together.
#[derive(Default)]
pub(super) struct Accounts {
    enforce: Option<bool>,
    schemes: Option<(Place, String)>,
    require_sasl: Option<Place>,
    super_users: Vec<String>,
    super_place: Option<Place>,
    providers: Vec<&'static str>,
}

impl Accounts {
    /// Whether `key` is one of them.
    pub(super) fn take(&mut self, key: &str, value: &str, place: &Place) -> bool {
        let is_true = value.eq_ignore_ascii_case("true");
        match key {
            "enforce.auth.enabled" => self.enforce = Some(is_true),
            "enforce.auth.schemes" => self.schemes = Some((place.clone(), value.into())).filter(|_| !value.is_empty()),
            "sessionRequireClientSASLAuth" => self.require_sasl = is_true.then(|| place.clone()),
            _ if key == "superUser" || key.starts_with("superUser.") => {
                self.super_users.push(value.into());
                self.super_place = Some(place.clone());
            }
            _ if key.starts_with("authProvider.") => match value.rsplit('.').next() {
                Some("SASLAuthenticationProvider") => self.providers.push("sasl"),
                Some("X509AuthenticationProvider") => self.providers.push("x509"),
                _ => return false,
            },
            _ => return false,
        }
        true
    }

    /// Puts everything into the draft, as one setting each.
    pub(super) fn finish(self, file: &Place, draft: &mut Draft) -> Result<(), ConfigError> {
        let mut set = |key: &str, value: &str, place: &Place| {
            let setting = SETTINGS.iter().find(|s| s.key == key).expect("a key of the table");
            draft.set(setting, &Given::Plain(value), key, value, place.clone())
        };
        if !self.super_users.is_empty() {
            set("sasl.super_users", &self.super_users.join(","), self.super_place.as_ref().unwrap_or(file))?;
        }
        if !self.providers.is_empty() {
            set("auth.schemes", &self.providers.join(","), file)?;
        }
        match (self.require_sasl, self.enforce, self.schemes) {
            (Some(place), ..) => set("auth.required", "sasl", &place),
            (None, Some(true), Some((place, schemes))) => set("auth.required", &schemes, &place),
            (None, Some(true), None) => {
                let what = "enforce.auth.enabled: enforce.auth.schemes must say which schemes: digest, sasl or x509".into();
                Err(ConfigError::Refused { place: file.clone(), what })
            }
            (None, None, Some((place, _))) => {
                let what = "enforce.auth.schemes enforces nothing without enforce.auth.enabled: say true or false there".into();
                Err(ConfigError::Refused { place, what })
            }
            (None, Some(false), _) | (None, None, None) => Ok(()),
        }
    }
}
