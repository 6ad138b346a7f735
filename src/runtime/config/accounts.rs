//! Client authentication settings: SASL logins, super users and required schemes. A zoo.cfg spreads these over several keys, some
//! of which have a meaning only in combination.

use super::error::{ConfigError, ConfigLocation};
use super::jaas::{self, KerberosService, ServerLogins};
use super::load::{ConfigBuilder, read};
use super::setting::RawSettingValue;
use super::settings::SETTINGS;
use super::tls::Password;
use falconer_auth::principals::PrincipalMapper;
use falconer_auth::sasl::SaslUsers;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// File mode bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;

/// The `auth` section.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ClientAuthConfig {
    /// Clients must authenticate with one of these schemes. Empty: authentication is optional.
    pub required: Vec<String>,
    /// Schemes (`sasl`, `x509`) accepted in ACLs even if this server cannot authenticate clients with them.
    pub schemes: Vec<String>,
    /// Names of this ensemble for the `ensemble` scheme. Empty: the scheme is disabled.
    pub ensembles: Vec<String>,
    /// Subject of the client certificate that identifies a super user.
    pub super_certificate: Option<String>,
}

/// The `sasl` section.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct SaslConfig {
    pub jaas_file: Option<PathBuf>,
    pub jaas_section: String,
    /// Password of the user `super`.
    pub super_password: Password,
    /// Users that pass every ACL check.
    pub super_users: Vec<String>,
    /// Name that matches every SASL user in an ACL entry.
    pub every_user: Option<String>,
    pub keep_failed: bool,
    /// The server's Kerberos keytab. Together with `principal`, it overrides the JAAS file.
    pub keytab: Option<PathBuf>,
    pub principal: Option<String>,
    /// Rules that map Kerberos principals to ACL ids.
    pub principal_rules: String,
    pub remove_host: bool,
    pub remove_realm: bool,
    /// Users from the JAAS file, plus `super` if it has a password.
    pub users: SaslUsers,
    /// Kerberos service credentials from the settings, or else from the JAAS file.
    pub kerberos: Option<KerberosService>,
}

impl SaslConfig {
    /// Whether any client can authenticate with SASL.
    pub fn has_somebody(&self) -> bool {
        !self.users.0.is_empty() || self.kerberos.is_some()
    }

    /// Parses the principal mapping rules. The caller prefixes an error with the location of the setting.
    pub fn naming(&self) -> Result<PrincipalMapper, String> {
        let mut naming = PrincipalMapper::new(&self.principal_rules)?;
        (naming.removes_host, naming.removes_realm) = (self.remove_host, self.remove_realm);
        Ok(naming)
    }

    /// Reads the JAAS file and applies the settings that override it. `named` formats a key with its source.
    pub(super) fn logins(&self, named: impl Fn(&str) -> String) -> Result<ServerLogins, ConfigError> {
        let refuse = |key: &str, what: String| ConfigError::Relation(format!("{}: {what}", named(key)));
        let mut found = match &self.jaas_file {
            Some(file) => self.read_jaas(file)?.map_err(|what| refuse("sasl.jaas_file", format!("{} {what}", file.display())))?,
            None => ServerLogins::default(),
        };
        match (&self.keytab, &self.principal) {
            (Some(keytab), principal) => {
                check_keytab(keytab).map_err(|what| refuse("sasl.keytab", what))?;
                found.kerberos = Some(KerberosService { keytab: keytab.clone(), principal: principal.clone() });
            }
            (None, Some(_)) => return Err(refuse("sasl.principal", "the principal needs a keytab; set sasl.keytab".into())),
            (None, None) => {}
        }
        if found != ServerLogins::default() && !self.super_password.0.is_empty() {
            found.users.0.retain(|(name, _)| name != "super");
            found.users.0.push(("super".into(), self.super_password.0.clone()));
        }
        Ok(found)
    }

    /// Reads and checks a JAAS file. The caller prefixes the inner error with the file name.
    fn read_jaas(&self, file: &Path) -> Result<Result<ServerLogins, String>, ConfigError> {
        let text = read(file)?;
        if is_open(file) {
            return Ok(Err(format!("contains passwords and is accessible to all users; run `chmod o= {}`", file.display())));
        }
        let found = jaas::logins(&text, &self.jaas_section).map_err(|error| error.to_string());
        Ok(found.and_then(|logins| match &logins.kerberos {
            Some(service) => check_keytab(&service.keytab).map_err(|what| format!("names an unusable keytab: {what}")).map(|()| logins),
            None => Ok(logins),
        }))
    }
}

fn check_keytab(keytab: &Path) -> Result<(), String> {
    let shown = keytab.display();
    std::fs::File::open(keytab).map_err(|error| format!("cannot open {shown}: {error}"))?;
    if is_open(keytab) { Err(format!("{shown} is accessible to all users; run `chmod o= {shown}`")) } else { Ok(()) }
}

/// Whether users other than the owner and the group have any permission on `file`.
pub fn is_open(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|about| about.permissions().mode() & OTHERS != 0)
}

/// Collects the authentication keys of a zoo.cfg that must be interpreted together.
#[derive(Default)]
pub(super) struct ZooAuthKeys {
    enforce: Option<bool>,
    schemes: Option<(ConfigLocation, String)>,
    require_sasl: Option<ConfigLocation>,
    super_users: Vec<String>,
    super_place: Option<ConfigLocation>,
    providers: Vec<&'static str>,
}

impl ZooAuthKeys {
    /// Records the property if it is one of these keys, and returns whether it is.
    pub(super) fn take(&mut self, key: &str, value: &str, place: &ConfigLocation) -> bool {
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

    /// Converts the collected keys into settings. `file` is the location to report if a key has none of its own.
    pub(super) fn finish(self, file: &ConfigLocation, draft: &mut ConfigBuilder) -> Result<(), ConfigError> {
        let mut set = |key: &str, value: &str, place: &ConfigLocation| {
            let setting = SETTINGS.iter().find(|s| s.key == key).expect("a key of the table");
            draft.set(setting, &RawSettingValue::Plain(value), key, value, place.clone())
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
                let what = "enforce.auth.enabled needs enforce.auth.schemes: digest, sasl or x509".into();
                Err(ConfigError::Refused { place: file.clone(), what })
            }
            (None, None, Some((place, _))) => {
                let what = "enforce.auth.schemes has no effect without enforce.auth.enabled; set that to true or false".into();
                Err(ConfigError::Refused { place, what })
            }
            (None, Some(false), _) | (None, None, None) => Ok(()),
        }
    }
}
