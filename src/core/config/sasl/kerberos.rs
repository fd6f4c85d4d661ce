//! GSSAPI settings of a listener: service principal and keytab, configured as for Java's
//! `Krb5LoginModule`, and the rules that map client principals to names. A server does not contact
//! a key distribution center (KDC), so it only uses a few settings of `krb5.conf`, and the file is
//! optional. The KDC addresses in it are only needed for logging in to other nodes.
//!
//! `krb5.conf` is read in two passes. `Krb5Files` first joins it with the files that it includes.
//! `Krb5Parser` then extracts the relevant values from the joined text:
//!
//! ```text
//! [libdefaults]
//!     default_realm = EXAMPLE.COM
//! [realms]
//!     EXAMPLE.COM = {
//!         kdc = kdc.example.com:88
//!     }
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Findings, Reader, SaslMechanism};
use crate::broker::BrokerConfig;
use crate::error::SettingError;
use crate::files::read_bounded;
use crate::jaas::Options;
use crate::keys::{self, Key};
use crate::listeners::{Address, Listener};

const GSSAPI: Option<SaslMechanism> = Some(SaslMechanism::Gssapi);
const SERVICE_NAME: Key<Option<String>> = keys::SASL_KERBEROS_SERVICE_NAME;
const RULES: Key<Vec<String>> = keys::SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES;

const KRB5_CONF: &str = "java.security.krb5.conf";
/// Java's default for `clockskew`.
const CLOCK_SKEW_S: i64 = 300;
const KDC_PORT: u16 = 88;

/// Service principal, keytab and name mapping of a GSSAPI listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosSettings {
    /// Name of the setting with the keytab and the principal, for error messages.
    pub key: String,
    pub keytab: PathBuf,
    /// Including the realm.
    pub principal: String,
    /// The full name of the key that sets `sasl.kerberos.principal.to.local.rules`, for error
    /// messages, and the rules themselves.
    pub rules: (String, Vec<String>),
    pub default_realm: String,
    pub clock_skew_ms: i64,
    /// Numbers of the encryption types in `permitted_enctypes`. `None` if all are permitted.
    pub permitted_ciphers: Option<Vec<i32>>,
}

/// Kerberos identity of this node as a client, and the KDCs that issue its tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosClientSettings {
    pub keytab: PathBuf,
    pub principal: String,
    /// Service name: the first part of the other nodes' principals, before the host.
    pub service: String,
    /// KDCs of the realm.
    pub kdcs: Vec<Address>,
}

/// Returns the settings for logging in to other nodes through a listener.
pub(crate) fn client_settings(
    config: &BrokerConfig,
    listener: &Listener,
) -> Result<KerberosClientSettings, SettingError> {
    let reader = Reader { config, listener };
    let options = config.login_module(listener, SaslMechanism::Gssapi)?;
    let service = reader.service_name(options.as_ref())?;
    let KerberosSettings {
        key,
        keytab,
        principal,
        ..
    } = reader.principal_settings(options.as_ref())?;

    let realm = principal.rsplit_once('@').map_or("", |(_, realm)| realm);
    let kdcs: Vec<Address> = Krb5Conf::of(&reader)?
        .kdcs
        .into_iter()
        .filter(|(kdc_realm, _)| kdc_realm == realm)
        .map(|(_, address)| address)
        .collect();
    if kdcs.is_empty() {
        let why = format!(
            "GSSAPI connections to {} require a krb5.conf with a kdc of {realm}, in /etc or named \
             by -Djava.security.krb5.conf in KAFKA_OPTS",
            config.describe_peers_through(listener)
        );
        return Err(SettingError::new(key, why));
    }

    Ok(KerberosClientSettings {
        keytab,
        principal,
        service,
        kdcs,
    })
}

impl Reader<'_> {
    /// Returns the settings of a GSSAPI listener, or adds their problem to `findings`.
    pub(super) fn kerberos(
        &self,
        options: Option<&Options>,
        findings: &mut Findings,
    ) -> Option<KerberosSettings> {
        match self.kerberos_server_settings(options) {
            Ok(settings) => Some(settings),
            Err(problem) => {
                findings.problems.push(problem);
                None
            }
        }
    }

    fn kerberos_server_settings(
        &self,
        options: Option<&Options>,
    ) -> Result<KerberosSettings, SettingError> {
        let settings = self.principal_settings(options)?;

        // The service name is only used by clients. It is still required here, because Apache Kafka
        // does not start without it and the same file must remain valid for Kafka.
        self.service_name(options)?;

        Ok(settings)
    }

    /// Reads the principal and its keytab from the login module, and completes them from
    /// `krb5.conf`.
    fn principal_settings(
        &self,
        options: Option<&Options>,
    ) -> Result<KerberosSettings, SettingError> {
        let key = self.key(GSSAPI, keys::SASL_JAAS_CONFIG);
        let Some(options) = options else {
            let why = format!(
                "{}: specify a keytab here, or in a JAAS file named by \
                 -Djava.security.auth.login.config in KAFKA_OPTS",
                self.reason_for_gssapi()
            );
            return Err(SettingError::new(key, why));
        };
        let Some((keytab, principal)) = keytab_and_principal(options) else {
            let why = "GSSAPI requires useKeyTab=true storeKey=true keyTab=\"...\" \
                       principal=\"...\" here";
            return Err(SettingError::new(key, why));
        };

        let file = Krb5Conf::of(self)?;
        let principal_realm = principal.rsplit_once('@').map(|(_, realm)| realm);
        let Some(default_realm) = file.default_realm.or(principal_realm.map(str::to_owned)) else {
            let why =
                "the principal must include its realm, because krb5.conf has no default_realm";
            return Err(SettingError::new(key, why));
        };
        let principal = match principal_realm {
            Some(_) => principal.to_owned(),
            None => format!("{principal}@{default_realm}"),
        };

        let clock_skew_s = file.clock_skew_s.unwrap_or(CLOCK_SKEW_S);
        Ok(KerberosSettings {
            key,
            keytab: PathBuf::from(without_file_prefix(keytab)),
            principal,
            rules: (self.source_key(None, RULES), self.get(None, RULES)),
            default_realm,
            clock_skew_ms: clock_skew_s.saturating_mul(1000),
            permitted_ciphers: file.permitted_ciphers,
        })
    }

    /// Returns the service name from the login module or from `sasl.kerberos.service.name`. If both
    /// are set, they must be equal.
    fn service_name(&self, options: Option<&Options>) -> Result<String, SettingError> {
        let of_module = options.and_then(|options| options.get("serviceName"));
        let configured = self.get(None, SERVICE_NAME);

        let why = match (of_module, configured) {
            (Some(name), Some(configured)) if name != configured => {
                format!("{configured} differs from serviceName={name} in the login module")
            }
            (Some(name), _) => return Ok(name.to_owned()),
            (None, Some(configured)) => return Ok(configured),
            (None, None) => format!(
                "{}: specify the service name, such as kafka for the principal kafka/host@REALM",
                self.reason_for_gssapi()
            ),
        };
        Err(SettingError::new(SERVICE_NAME, why))
    }

    /// Explains in an error message why Kerberos settings are required.
    fn reason_for_gssapi(&self) -> String {
        if self.config.is_client {
            "sasl.mechanism is GSSAPI, the default".to_owned()
        } else {
            format!("listener {} enables GSSAPI", self.listener.name)
        }
    }
}

/// Returns the options `keyTab` and `principal`, if the login module uses the keytab and stores the
/// key, as a service must.
fn keytab_and_principal(options: &Options) -> Option<(&str, &str)> {
    let is_enabled = |name: &str| {
        options
            .get(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    if !is_enabled("useKeyTab") || !is_enabled("storeKey") {
        return None;
    }

    Some((options.get("keyTab")?, options.get("principal")?))
}

/// The relevant settings of `krb5.conf` and the files that it includes.
#[derive(Debug, Default, PartialEq)]
struct Krb5Conf {
    default_realm: Option<String>,
    clock_skew_s: Option<i64>,
    permitted_ciphers: Option<Vec<i32>>,
    /// Realm and address of each KDC.
    kdcs: Vec<(String, Address)>,
}

impl Krb5Conf {
    /// Reads the file that the JVM would read, and applies the system properties.
    fn of(reader: &Reader<'_>) -> Result<Self, SettingError> {
        let java = &reader.config.java;
        let path = java.property(KRB5_CONF).unwrap_or("/etc/krb5.conf");

        let mut settings = Self::read(Path::new(path))?;
        if let Some(realm) = java.property("java.security.krb5.realm") {
            settings.default_realm = Some(realm.to_owned());
        }
        Ok(settings)
    }

    /// As in Java, `path` may be missing, but the files that it includes must exist.
    fn read(path: &Path) -> Result<Self, SettingError> {
        // `/dev/null` stands for an empty file, but `read_bounded` accepts only regular files.
        if path == Path::new("/dev/null") || matches!(path.try_exists(), Ok(false)) {
            return Ok(Self::default());
        }

        let mut files = Krb5Files::default();
        files.add_file(path)?;
        let mut settings = Self::parse(&files.text);

        // If Java rejects the files, Apache Kafka runs with the default clock skew. Ottla limits
        // the skew to that default, so that it accepts no tickets that Apache Kafka would refuse.
        if files.is_rejected_by_java {
            settings.clock_skew_s = settings
                .clock_skew_s
                .map(|seconds| seconds.min(CLOCK_SKEW_S));
        }

        Ok(settings)
    }

    /// Extracts the top-level keys of `[libdefaults]`, and the `kdc` lines of `[realms]`. There,
    /// each realm is a block that starts with `EXAMPLE.COM = {`.
    fn parse(text: &str) -> Self {
        let mut parser = Krb5Parser::default();
        for line in text.lines() {
            parser.add_line(line.trim());
        }

        let Krb5Parser {
            mut defaults, kdcs, ..
        } = parser;
        Self {
            default_realm: defaults.remove("default_realm").map(str::to_owned),
            clock_skew_s: defaults
                .remove("clockskew")
                .and_then(|value| value.parse().ok()),
            permitted_ciphers: defaults.remove("permitted_enctypes").map(cipher_numbers),
            kdcs,
        }
    }
}

/// Position in the text of `krb5.conf`, and the values that precede it.
#[derive(Default)]
struct Krb5Parser<'a> {
    /// Name of the current section in lower case.
    section: String,
    /// The realm whose block was opened last.
    realm: &'a str,
    is_within_braces: bool,

    /// The top-level keys of `[libdefaults]`.
    defaults: BTreeMap<&'a str, &'a str>,
    kdcs: Vec<(String, Address)>,
}

impl<'a> Krb5Parser<'a> {
    fn add_line(&mut self, line: &'a str) {
        if line.starts_with(['#', ';']) {
            return;
        }

        // A line such as `EXAMPLE.COM = {` both opens a block and is an entry.
        self.update_position(line);
        let Some((key, value)) = line.split_once('=') else {
            return;
        };

        match self.section.as_str() {
            "libdefaults" if !self.is_within_braces => self.add_default(key.trim(), value.trim()),
            "realms" => self.add_realm_entry(key.trim(), value.trim()),
            _ => {}
        }
    }

    /// Follows the section headers and the braces.
    fn update_position(&mut self, line: &str) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            self.section = name.trim().to_lowercase();
            self.is_within_braces = false;
        }

        if line.ends_with('{') {
            self.is_within_braces = true;
        } else if line.ends_with('}') {
            self.is_within_braces = false;
        }
    }

    /// As in Java, the first value of a key applies.
    fn add_default(&mut self, key: &'a str, value: &'a str) {
        let unquoted = value.trim_matches(['"', '\'']);
        self.defaults.entry(key).or_insert(unquoted);
    }

    fn add_realm_entry(&mut self, key: &'a str, value: &str) {
        if value.starts_with('{') {
            self.realm = key;
        } else if key == "kdc"
            && let Some(address) = parse_kdc(value)
        {
            self.kdcs.push((self.realm.to_owned(), address));
        }
    }
}

/// The text of `krb5.conf`, in which the included files replace the `include` and `includedir`
/// lines.
#[derive(Default)]
struct Krb5Files {
    text: String,
    visited: BTreeSet<PathBuf>,
    /// Java ignores the whole configuration if a file is not in UTF-8, or is included twice.
    is_rejected_by_java: bool,
}

impl Krb5Files {
    fn add_file(&mut self, path: &Path) -> Result<(), SettingError> {
        // Reading each file only once also ends a cycle of includes.
        let is_new = self.visited.insert(path.to_owned());
        if !is_new {
            self.is_rejected_by_java = true;
            return Ok(());
        }

        let bytes = read_bounded(path).map_err(|error| unreadable(path, &error))?;
        self.is_rejected_by_java |= std::str::from_utf8(&bytes).is_err();

        let text = String::from_utf8_lossy(&bytes);
        let mut section_header = "";
        for line in text.lines().map(str::trim) {
            match line.split_once(' ') {
                Some(("include", file)) => {
                    self.add_file(Path::new(file.trim()))?;
                    // The current section continues after the included text, so its header is
                    // repeated.
                    self.add_line(section_header);
                }
                Some(("includedir", directory)) => {
                    self.add_directory(Path::new(directory.trim()))?;
                    self.add_line(section_header);
                }
                _ => self.add_line(line),
            }

            if line.starts_with('[') {
                section_header = line;
            }
        }

        Ok(())
    }

    fn add_line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Adds the files of an `includedir` in the order of their names.
    fn add_directory(&mut self, directory: &Path) -> Result<(), SettingError> {
        let entries: io::Result<Vec<fs::DirEntry>> =
            fs::read_dir(directory).and_then(Iterator::collect);
        let entries = entries.map_err(|error| unreadable(directory, &error))?;
        let paths: BTreeSet<_> = entries
            .iter()
            .filter(|entry| is_included(&entry.file_name().to_string_lossy()))
            .map(fs::DirEntry::path)
            .collect();

        for path in paths.iter().filter(|path| !path.is_dir()) {
            self.add_file(path)?;
        }

        Ok(())
    }
}

fn unreadable(path: &Path, error: &io::Error) -> SettingError {
    let why = format!(
        "cannot read {}, which may restrict access: {error}. Make it readable, or remove the \
         reference to it",
        path.display()
    );
    SettingError::new(KRB5_CONF, why)
}

/// Returns whether `includedir` reads a file with this name.
fn is_included(name: &str) -> bool {
    let is_plain = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    is_plain || (name.ends_with(".conf") && !name.starts_with('.'))
}

/// Returns the Kerberos numbers (RFC 3962, RFC 8009) of the AES encryption types in a list. An
/// entry can also be a number. Like Java, it skips other names, including families such as `aes`.
fn cipher_numbers(list: &str) -> Vec<i32> {
    let number = |name: &str| match name.to_lowercase().as_str() {
        "aes128-cts" | "aes128-sha1" | "aes128-cts-hmac-sha1-96" => Some(17),
        "aes256-cts" | "aes256-sha1" | "aes256-cts-hmac-sha1-96" => Some(18),
        "aes128-sha2" | "aes128-cts-hmac-sha256-128" => Some(19),
        "aes256-sha2" | "aes256-cts-hmac-sha384-192" => Some(20),
        other => other.parse().ok(),
    };
    list.split([' ', '\t', ',', '"'])
        .filter_map(number)
        .collect()
}

/// Parses a host with an optional port. IPv6 addresses are in brackets.
fn parse_kdc(text: &str) -> Option<Address> {
    let (host, port) = match text.rsplit_once(':') {
        // Before a closing bracket, the colon is part of an IPv6 address.
        Some((host, port)) if !port.contains(']') => (host, port.parse().ok()?),
        _ => (text, KDC_PORT),
    };

    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    Some(Address { host, port })
}

/// Removes an optional `FILE:` prefix.
fn without_file_prefix(path: &str) -> &str {
    match path.split_at_checked("file:".len()) {
        Some((kind, path)) if kind.eq_ignore_ascii_case("file:") => path,
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_config;

    const JAAS: &str = "listener.name.safe.gssapi.sasl.jaas.config";
    const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required";
    const LISTENERS: [(&str, &str); 2] = [
        (
            "listeners",
            "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
    ];

    /// Loads a configuration without a `krb5.conf`.
    fn load(properties: &[(&str, &str)]) -> Result<BrokerConfig, String> {
        test_config::load(
            &LISTENERS,
            properties,
            Some("-Djava.security.krb5.conf=/nowhere"),
        )
    }

    #[test]
    fn a_service_has_a_keytab() {
        let jaas = format!(
            "{MODULE} useKeyTab=true storeKey=True keyTab=\"FILE:/k.keytab\" \
             principal=\"kafka/h@R\";"
        );
        let config = load(&[
            (JAAS, &jaas),
            (SERVICE_NAME.name(), "kafka"),
            (RULES.name(), "RULE:[1:$1], DEFAULT"),
        ]);
        let config = config.unwrap();

        let settings = config
            .sasl(config.listeners.by_name("SAFE").unwrap())
            .kerberos;
        let expected = KerberosSettings {
            key: JAAS.to_owned(),
            keytab: PathBuf::from("/k.keytab"),
            principal: "kafka/h@R".to_owned(),
            rules: (
                RULES.name().to_owned(),
                vec!["RULE:[1:$1]".to_owned(), "DEFAULT".to_owned()],
            ),
            default_realm: "R".to_owned(),
            clock_skew_ms: 300_000,
            permitted_ciphers: None,
        };
        assert_eq!(settings, Some(expected));

        let own = client_settings(&config, config.listeners.by_name("SAFE").unwrap());
        assert!(own.is_err_and(|error| {
            error.key == JAAS
                && error
                    .problem
                    .contains("require a krb5.conf with a kdc of R,")
        }));
    }

    #[test]
    fn errors_name_the_missing_key() {
        let full = format!(
            "{MODULE} useKeyTab=true storeKey=true keyTab=\"/k\" principal=\"kafka/h@R\" \
             serviceName=a;"
        );
        let cases: [(&[(&str, &str)], &str); 5] = [
            (
                &[],
                "gssapi.sasl.jaas.config: listener SAFE enables GSSAPI: specify a keytab here",
            ),
            (
                &[(JAAS, &format!("{MODULE} useTicketCache=true;"))],
                "GSSAPI requires useKeyTab=true storeKey=true keyTab=",
            ),
            (
                &[(JAAS, &full.replace("@R", ""))],
                "principal must include its realm",
            ),
            (
                &[(JAAS, &full.replace("serviceName=a", ""))],
                "sasl.kerberos.service.name: listener SAFE enables GSSAPI: specify the service \
                 name",
            ),
            (
                &[(JAAS, &full), (SERVICE_NAME.name(), "b")],
                "sasl.kerberos.service.name: b differs from serviceName=a",
            ),
        ];

        for (properties, part) in cases {
            let refusal = load(properties).err().unwrap_or_default();
            assert!(refusal.contains(part), "{properties:?}: {refusal}");
        }
    }

    #[test]
    fn a_realm_has_its_kdcs() {
        let text = "[libdefaults]\n default_realm = A\n clockskew=10\n permitted_enctypes = \
                    aes256-cts, rc4-hmac aes256-sha2\n[realms]\n A = {\n  kdc = one\n  kdc = \
                    two:750\n  admin_server = x\n }\n B = {\n kdc = [::1]:88\n }\n[logging]\n kdc \
                    = FILE:/log\n";
        let kdc = |realm: &str, host: &str, port| {
            (
                realm.to_owned(),
                Address {
                    host: host.to_owned(),
                    port,
                },
            )
        };

        let expected = Krb5Conf {
            default_realm: Some("A".to_owned()),
            clock_skew_s: Some(10),
            permitted_ciphers: Some(vec![18, 20]),
            kdcs: vec![
                kdc("A", "one", 88),
                kdc("A", "two", 750),
                kdc("B", "::1", 88),
            ],
        };
        assert_eq!(Krb5Conf::parse(text), expected);
    }

    #[test]
    fn the_first_value_of_a_key_applies() {
        let text = "[libdefaults]\n B = {\n clockskew = 900\n }\n default_realm = A\n clockskew = \
                    10\n permitted_enctypes = aes256-cts\n[libdefaults]\n default_realm = B\n \
                    clockskew = 600\n permitted_enctypes = aes128-cts\n";
        let expected = Krb5Conf {
            default_realm: Some("A".to_owned()),
            clock_skew_s: Some(10),
            permitted_ciphers: Some(vec![18]),
            kdcs: Vec::new(),
        };
        assert_eq!(Krb5Conf::parse(text), expected);
    }

    #[test]
    fn restrictions_apply_from_included_files_and_from_files_that_java_rejects() {
        let folder = tempfile::tempdir().unwrap();
        let [main, directory] = ["krb5.conf", "krb5.conf.d"].map(|name| folder.path().join(name));
        let policy = directory.join("crypto-policies");
        fs::create_dir(&directory).unwrap();
        fs::write(&policy, "[libdefaults]\npermitted_enctypes = aes256-cts\n").unwrap();
        fs::write(
            directory.join("backup.old"),
            "[libdefaults]\nclockskew = 1\n",
        )
        .unwrap();

        let read = |first_line: &[u8]| {
            let rest = "\n[libdefaults]\nclockskew = 600\npermitted_enctypes = aes128-cts\n";
            fs::write(&main, [first_line, rest.as_bytes()].concat()).unwrap();
            let settings = Krb5Conf::read(&main).unwrap();
            (
                settings.permitted_ciphers.unwrap(),
                settings.clock_skew_s.unwrap(),
            )
        };
        let with = |directive: &str, path: &Path| {
            read(format!("{directive} {}", path.display()).as_bytes())
        };

        assert_eq!(with("include", &policy), (vec![18], 600));
        assert_eq!(with("includedir", &directory), (vec![18], 600));
        assert_eq!(with("include", &main), (vec![17], 300));
        assert_eq!(read(b"# caf\xe9"), (vec![17], 300));
    }

    #[test]
    fn an_unreadable_krb5_conf_prevents_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let [main, missing] = ["krb5.conf", "missing"].map(|name| folder.path().join(name));
        let jaas = format!(
            "{MODULE} useKeyTab=true storeKey=true keyTab=\"/k\" principal=\"kafka/h@R\" \
             serviceName=a;"
        );
        let refusal = |path: &Path| {
            let option = format!("-Djava.security.krb5.conf={}", path.display());
            test_config::load(&LISTENERS, &[(JAAS, &jaas)], Some(&option)).err()
        };
        let cannot_read = |path: &Path| format!("cannot read {}", path.display());

        assert_eq!(refusal(&missing), None);
        assert_eq!(refusal(Path::new("/dev/null")), None);

        // Permissions do not make a file unreadable for root.
        let of_directory = refusal(folder.path()).unwrap_or_default();
        assert!(
            of_directory.contains(&cannot_read(folder.path())),
            "{of_directory}"
        );

        for directive in ["include", "includedir"] {
            fs::write(&main, format!("{directive} {}\n", missing.display())).unwrap();
            let of_include = refusal(&main).unwrap_or_default();
            assert!(of_include.contains(&cannot_read(&missing)), "{of_include}");
        }
    }
}
