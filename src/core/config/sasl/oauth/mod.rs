//! OAUTHBEARER (KIP-255, KIP-768): validation rules for the tokens of clients. The tokens with
//! which this node logs in to other nodes are configured in [`client_tokens`].
//!
//! As in Kafka, the listener's callback handler determines the validation. Without a handler,
//! tokens are unsigned, which needs no further configuration and is meant for development. If the
//! URL of the keys is set, or an `oauth.*` option of Strimzi's validator, the operator expects
//! signed tokens. A missing handler is then a startup error, because unsigned tokens would let any
//! client in.
//!
//! The identity provider publishes the public keys that verify its signatures as a JSON Web Key Set
//! (JWKS). Variables and fields with the name `key` hold configuration keys, not such public keys.

pub mod client_tokens;
pub mod strimzi;

use std::path::PathBuf;

use super::{Findings, HANDLER, Reader, SaslMechanism};
use crate::classes;
use crate::error::SettingError;
use crate::jaas::Options;
use crate::keys::{self, Key};
use crate::settings::FromValue;
use crate::tls::client::{self, TlsClientSettings};
use crate::value::java_trim;

const OAUTH: Option<SaslMechanism> = Some(SaslMechanism::OAuthBearer);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
const SIGNED_HANDLER: &str = "OAuthBearerValidatorCallbackHandler";
const UNSIGNED_HANDLER: &str = "internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
const JWKS_URL: Key<Option<String>> = keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_URL;
/// URLs that may be accessed. Kafka reads them from a system property, because its client settings
/// can come from untrusted sources.
const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";

/// Validation rules for tokens.
#[derive(Clone)]
pub enum TokenRules {
    Unsigned(UnsignedRules),
    Signed(SignedRules, KeySource),
    Strimzi(strimzi::StrimziRules, KeySource),
}

/// Rules for unsigned tokens, for development only: clients can claim any identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsignedRules {
    pub principal_claim: String,
    pub scope_claim: String,
    pub required_scopes: Vec<String>,
    pub clock_skew_ms: i64,
}

/// Rules for the claims of signed tokens, as in Kafka's validator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedRules {
    /// A token must contain one of these audiences, or have no audience if the list is empty.
    /// `None` if the audience is not checked.
    pub audiences: Option<Vec<String>>,
    pub issuer: Option<String>,
    pub clock_skew_s: i64,
    pub scope_claim: String,
    pub subject_claim: String,
}

/// Location of the signature verification keys, and how often they are refreshed.
#[derive(Clone, PartialEq, Eq)]
pub struct KeySource {
    /// Name of the setting that defines the location, for error messages.
    pub key: String,
    pub location: KeyLocation,
    /// Client id and secret for HTTP basic authentication, separated by a colon.
    pub credentials: Option<String>,
    pub refresh_ms: u64,
    /// Age after which keys that cannot be refreshed are discarded. If `None`, they stay valid.
    pub expiry_ms: Option<u64>,
    /// Initial and maximum backoff after a failure to load the keys.
    pub retry_ms: u64,
    pub retry_ms_max: u64,
}

/// Location of verification keys or tokens.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyLocation {
    File(PathBuf),
    Web(WebLocation),
}

/// An HTTP or HTTPS URL, and how to connect to it.
#[derive(Clone, PartialEq, Eq)]
pub struct WebLocation {
    pub url: String,
    /// If `None`, the certificate authorities of the operating system are trusted.
    pub tls: Option<Box<TlsClientSettings>>,
    pub connect_ms_max: Option<u64>,
    pub read_ms_max: Option<u64>,
}

/// Names the settings with which a listener verifies tokens.
fn signed_token_settings() -> String {
    format!("{PACKAGE}.{SIGNED_HANDLER} with {JWKS_URL}")
}

impl Reader<'_> {
    /// Returns the rules of an OAUTHBEARER listener, or adds their problem to `findings`.
    pub(super) fn token_rules(
        &self,
        options: Option<&Options>,
        findings: &mut Findings,
    ) -> Option<TokenRules> {
        let rules = match self.handler_class(HANDLER) {
            None if self.text(JWKS_URL).is_some() => Err(self.missing_handler()),
            None => self.unsigned_validator(options),
            Some(class) if class == format!("{PACKAGE}.{UNSIGNED_HANDLER}") => {
                self.unsigned_validator(options)
            }
            Some(class) if class == format!("{PACKAGE}.{SIGNED_HANDLER}") => {
                self.signed_validator(options)
            }
            Some(strimzi::HANDLER) => strimzi::rules(self, options),
            Some(class) => Err(classes::unsupported(
                self.key(OAUTH, HANDLER),
                class,
                &signed_token_settings(),
            )),
        };

        match rules {
            Ok(rules) => {
                findings.notices.extend(self.token_warnings(&rules));
                Some(rules)
            }
            Err(problem) => {
                findings.problems.push(problem);
                None
            }
        }
    }

    /// Returns the class of a callback handler. It is only read with the listener and mechanism
    /// prefix.
    fn handler_class(&self, key: Key<Option<String>>) -> Option<&str> {
        self.config.raw_value(&self.key(OAUTH, key)).map(java_trim)
    }

    fn missing_handler(&self) -> SettingError {
        let why = format!(
            "listener {} sets {JWKS_URL}, which requires {PACKAGE}.{SIGNED_HANDLER} here; without \
             it Apache Kafka accepts unsigned tokens (to allow that, specify \
             {PACKAGE}.{UNSIGNED_HANDLER})",
            self.listener.name
        );
        SettingError::new(self.key(OAUTH, HANDLER), why)
    }

    /// Warns about rules that verify less than an operator may expect.
    fn token_warnings(&self, rules: &TokenRules) -> Vec<SettingError> {
        match rules {
            TokenRules::Unsigned(_) => {
                let why = format!(
                    "listener {} accepts unsigned OAUTHBEARER tokens: clients can claim any \
                     identity",
                    self.listener.name
                );
                vec![SettingError::new(self.key(OAUTH, HANDLER), why)]
            }
            TokenRules::Signed(rules, _) => self.unverified_claim_warnings(rules),
            TokenRules::Strimzi(..) => Vec::new(),
        }
    }

    /// Warns if Kafka's validator has no expected audience or issuer. Apache Kafka 4.4 does not
    /// start in this case. Ottla only warns, because it also replaces Kafka 4.3, which does start.
    fn unverified_claim_warnings(&self, rules: &SignedRules) -> Vec<SettingError> {
        let listener = &self.listener.name;
        let warning = |claim: &str, tokens: &str| {
            let why = format!(
                "not set, so listener {listener} accepts {tokens}. Set it, or set \
                 sasl.oauthbearer.allow.unverified.{claim}=true; Apache Kafka 4.4 does not start \
                 without one of them"
            );
            SettingError::new(format!("sasl.oauthbearer.expected.{claim}"), why)
        };

        let mut warnings = Vec::new();
        if rules.audiences.as_ref().is_some_and(Vec::is_empty) {
            warnings.push(warning("audience", "only tokens without an audience"));
        }
        let allows_any_issuer = self.get(OAUTH, keys::SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER);
        if rules.issuer.is_none() && !allows_any_issuer {
            warnings.push(warning(
                "issuer",
                "tokens of any issuer that uses the same keys",
            ));
        }

        warnings
    }

    /// Returns the rules of Kafka's validator for unsigned tokens.
    fn unsigned_validator(&self, options: Option<&Options>) -> Result<TokenRules, SettingError> {
        let key = self.key(OAUTH, keys::SASL_JAAS_CONFIG);
        let Some(options) = options else {
            let why = format!(
                "listener {} enables OAUTHBEARER: specify its login module here",
                self.listener.name
            );
            return Err(SettingError::new(key, why));
        };

        if let Some((name, _)) = options.with_prefix("oauth.").next() {
            let why = format!(
                "the option oauth.{name} needs Strimzi's validator, without which listener {} \
                 would accept unsigned tokens from any client. Set {} to {}",
                self.listener.name,
                self.key(OAUTH, HANDLER),
                strimzi::HANDLER
            );
            return Err(SettingError::new(key, why));
        }

        match unsigned_rules(options) {
            Ok(rules) => Ok(TokenRules::Unsigned(rules)),
            Err(why) => Err(SettingError::new(key, why)),
        }
    }

    /// Reads the settings of Kafka's validator for signed tokens.
    fn signed_validator(&self, options: Option<&Options>) -> Result<TokenRules, SettingError> {
        self.check_class(
            keys::SASL_OAUTHBEARER_JWT_VALIDATOR_CLASS,
            &["DefaultJwtValidator", "BrokerJwtValidator"],
        )?;

        let key_source = self.key_source(options)?;
        let rules = self.signed_rules()?;
        Ok(TokenRules::Signed(rules, key_source))
    }

    fn key_source(&self, options: Option<&Options>) -> Result<KeySource, SettingError> {
        let at_least = |key: Key<i64>, least: u64| match u64::try_from(self.get(OAUTH, key)) {
            Ok(value) if value >= least => Ok(value),
            _ => {
                let why = format!("must be at least {least}");
                Err(SettingError::new(self.source_key(OAUTH, key), why))
            }
        };

        Ok(KeySource {
            key: self.source_key(OAUTH, JWKS_URL),
            location: self.allowed_location(JWKS_URL, options)?,
            refresh_ms: at_least(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS, 1)?,
            expiry_ms: None,
            credentials: None,
            retry_ms: at_least(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS, 0)?,
            retry_ms_max: at_least(keys::SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS, 0)?,
        })
    }

    fn signed_rules(&self) -> Result<SignedRules, SettingError> {
        let claim = |key: Key<String>| {
            let empty =
                || SettingError::new(self.source_key(OAUTH, key), "must be the name of a claim");
            self.text(key).ok_or_else(empty)
        };

        let audiences = self.get(OAUTH, keys::SASL_OAUTHBEARER_EXPECTED_AUDIENCE);
        let allows_unverified = self.get(OAUTH, keys::SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE);
        // Without expected audiences, tokens must have none, unless the operator waives the check.
        let checks_audience = !audiences.is_empty() || !allows_unverified;
        let clock_skew_s = self.get(OAUTH, keys::SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS);

        Ok(SignedRules {
            audiences: checks_audience.then_some(audiences),
            issuer: self.text(keys::SASL_OAUTHBEARER_EXPECTED_ISSUER),
            clock_skew_s: clock_skew_s.into(),
            scope_claim: claim(keys::SASL_OAUTHBEARER_SCOPE_CLAIM_NAME)?,
            subject_claim: claim(keys::SASL_OAUTHBEARER_SUB_CLAIM_NAME)?,
        })
    }

    /// Checks that the class is one of Kafka's classes that Ottla implements.
    fn check_class(&self, key: Key<String>, supported: &[&str]) -> Result<(), SettingError> {
        let class = self.text(key).unwrap_or_default();
        if supported
            .iter()
            .any(|name| class == format!("{PACKAGE}.{name}"))
        {
            return Ok(());
        }

        let replacement = supported.join(" or ");
        Err(classes::unsupported(
            self.source_key(OAUTH, key),
            &class,
            &replacement,
        ))
    }

    /// Returns the effective text of a key, unless it is blank.
    fn text<T: FromValue + Into<Option<String>>>(&self, key: Key<T>) -> Option<String> {
        let text: String = self.get(OAUTH, key).into()?;
        (!text.is_empty()).then_some(text)
    }

    /// Parses the URL in `key`, which must be listed in the system property [`ALLOWED_URLS`].
    fn allowed_location(
        &self,
        key: Key<Option<String>>,
        options: Option<&Options>,
    ) -> Result<KeyLocation, SettingError> {
        let fail = |why: &str| SettingError::new(self.source_key(OAUTH, key), why);
        let Some(url) = self.text(key) else {
            let listener = self.config.describe_listener(self.listener);
            let why = format!("required for OAUTHBEARER on {listener}");
            return Err(fail(&why));
        };

        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let scheme = scheme.to_lowercase();
        if !["file", "http", "https"].contains(&scheme.as_str()) {
            return Err(fail("expected a file, http or https URL"));
        }

        let allowed = self.config.java.property(ALLOWED_URLS).unwrap_or_default();
        if !allowed.split(',').any(|allowed| java_trim(allowed) == url) {
            let why = format!(
                "this URL must be allowed in KAFKA_OPTS, as for Apache Kafka: \
                 -D{ALLOWED_URLS}={url}"
            );
            return Err(fail(&why));
        }

        if scheme == "file" {
            let path = file_url_path(rest).ok_or_else(|| fail("the URL must name a file"))?;
            return Ok(KeyLocation::File(PathBuf::from(path)));
        }

        let location = self.web_location(url, options)?;
        Ok(KeyLocation::Web(location))
    }

    /// Adds the TLS settings and the timeouts to an HTTP or HTTPS URL.
    fn web_location(
        &self,
        url: String,
        options: Option<&Options>,
    ) -> Result<WebLocation, SettingError> {
        let tls = self.identity_provider_tls(&|name| options?.get(name))?;

        Ok(WebLocation {
            url,
            tls: tls.map(Box::new),
            connect_ms_max: self.timeout_ms(keys::SASL_LOGIN_CONNECT_TIMEOUT_MS),
            read_ms_max: self.timeout_ms(keys::SASL_LOGIN_READ_TIMEOUT_MS),
        })
    }

    /// A timeout that is 0 or negative counts as not set.
    fn timeout_ms(&self, key: Key<Option<i32>>) -> Option<u64> {
        let timeout_ms = self.get(OAUTH, key)?;
        u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0)
    }

    /// Returns the TLS settings for connections to the identity provider, or `None` if there is no
    /// trust store. `module_option` returns an option of the login module. As in Java, the module's
    /// trust store takes precedence over the JVM-wide one.
    fn identity_provider_tls<'a>(
        &'a self,
        module_option: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<TlsClientSettings>, SettingError> {
        let module_has_store = module_option("ssl.truststore.location").is_some()
            || module_option("ssl.truststore.certificates").is_some();
        let jvm_has_store = self
            .jvm_truststore_value("ssl.truststore.location")
            .is_some();
        if !module_has_store && !jvm_has_store {
            return Ok(None);
        }

        let lookup = |key: &str| {
            if module_has_store {
                // The password of the JVM's store must not be applied to the module's store.
                module_option(key)
            } else {
                module_option(key).or_else(|| self.jvm_truststore_value(key))
            }
        };
        client::settings(&lookup, self.listener)
            .map(Some)
            .map_err(|error| SettingError::new(self.key(OAUTH, keys::SASL_JAAS_CONFIG), error))
    }

    /// Returns the system property that corresponds to a key of a trust store.
    fn jvm_truststore_value(&self, key: &str) -> Option<&str> {
        let property = match key {
            "ssl.truststore.location" => "javax.net.ssl.trustStore",
            "ssl.truststore.password" => "javax.net.ssl.trustStorePassword",
            _ => return None,
        };
        self.config.java.property(property)
    }
}

/// Parses the `unsecuredValidator*` options of a login module. The error describes the invalid
/// option.
fn unsigned_rules(options: &Options) -> Result<UnsignedRules, &'static str> {
    let option = |name: &str| options.get(&format!("unsecuredValidator{name}"));

    let clock_skew_ms = match option("AllowableClockSkewMs").unwrap_or("0").parse::<i32>() {
        Ok(skew_ms) if skew_ms >= 0 => i64::from(skew_ms),
        _ => return Err("unsecuredValidatorAllowableClockSkewMs must be a number of milliseconds"),
    };

    // With characters that RFC 6749 does not allow in a scope, Apache Kafka refuses all tokens.
    let scopes = option("RequiredScope").unwrap_or_default();
    let is_allowed = |c: char| matches!(c, ' '..='~') && c != '"' && c != '\\';
    if !scopes.chars().all(is_allowed) {
        return Err(
            "unsecuredValidatorRequiredScope must consist of printable ASCII characters, without \
             quotes and backslashes",
        );
    }
    let required_scopes = scopes
        .split(' ')
        .filter(|scope| !scope.is_empty())
        .map(str::to_owned)
        .collect();

    Ok(UnsignedRules {
        principal_claim: option("PrincipalClaimName").unwrap_or("sub").to_owned(),
        scope_claim: option("ScopeClaimName").unwrap_or("scope").to_owned(),
        required_scopes,
        clock_skew_ms,
    })
}

/// Returns the path of `file:/path` or `file://host/path`, given the part after the scheme. The
/// host is assumed to be this machine.
fn file_url_path(after_scheme: &str) -> Option<&str> {
    match after_scheme.strip_prefix("//") {
        Some(host_and_path) => host_and_path.get(host_and_path.find('/')?..),
        None => Some(after_scheme),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::BrokerConfig;
    use crate::test_config;

    pub const MODULE: &str =
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
    pub const JAAS: &str = "listener.name.safe.oauthbearer.sasl.jaas.config";
    pub const SERVER: &str = "listener.name.safe.oauthbearer.sasl.server.callback.handler.class";
    const SIGNED: &str =
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";

    /// Loads a configuration with these Java system properties.
    pub fn load(properties: &[(&str, &str)], java: &str) -> Result<BrokerConfig, String> {
        let own = [
            ("listeners", "SAFE://:9094,CONTROLLER://:9093"),
            (
                "listener.security.protocol.map",
                "SAFE:SASL_SSL,CONTROLLER:PLAINTEXT",
            ),
            ("inter.broker.listener.name", "SAFE"),
            ("ssl.keystore.location", "/k.p12"),
            ("ssl.keystore.password", "hush"),
            ("sasl.enabled.mechanisms", "OAUTHBEARER"),
            ("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER"),
        ];
        test_config::load(&own, properties, Some(java))
    }

    fn rules(config: &BrokerConfig) -> TokenRules {
        let listener = config.listeners.by_name("SAFE").unwrap();
        config.sasl(listener).tokens.unwrap()
    }

    #[test]
    fn signed_tokens_are_checked_by_the_keys_of_the_listener_or_of_all() {
        let java = "-Xmx1g -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=\
                    http://here/keys,https://there/keys";
        let properties = [
            (SERVER, SIGNED),
            ("sasl.oauthbearer.jwks.endpoint.url", "https://there/keys"),
            (
                "listener.name.safe.oauthbearer.sasl.oauthbearer.jwks.endpoint.url",
                "http://here/keys",
            ),
            (
                "listener.name.safe.sasl.oauthbearer.expected.audience",
                "kafka,others",
            ),
            ("sasl.oauthbearer.sub.claim.name", "azp"),
        ];

        let config = load(&properties, java).unwrap();
        assert!(
            !config
                .notices()
                .iter()
                .any(|notice| notice.contains("unknown")),
            "{:?}",
            config.notices()
        );

        let TokenRules::Signed(rules, keys) = rules(&config) else {
            panic!("the tokens are signed")
        };
        assert_eq!(rules.audiences.unwrap(), ["kafka", "others"]);
        assert_eq!((rules.issuer, rules.clock_skew_s), (None, 30));
        assert_eq!(
            (rules.subject_claim.as_str(), rules.scope_claim.as_str()),
            ("azp", "scope")
        );
        assert_eq!(
            (keys.refresh_ms, keys.retry_ms, keys.retry_ms_max),
            (3_600_000, 100, 10_000)
        );

        let KeyLocation::Web(location) = keys.location else {
            panic!("the keys are in the web")
        };
        assert!(location.url == "http://here/keys" && location.tls.is_none());

        for url in ["file:/etc/keys.json", "file:///etc/keys.json"] {
            let java = format!("-D{ALLOWED_URLS}={url}");
            let config = load(&[(SERVER, SIGNED), (JWKS_URL.name(), url)], &java).unwrap();
            let TokenRules::Signed(_, keys) = super::tests::rules(&config) else {
                panic!("the tokens are signed")
            };
            assert!(keys.location == KeyLocation::File(PathBuf::from("/etc/keys.json")));
        }
    }

    #[test]
    fn a_missing_audience_or_issuer_causes_a_warning_unless_it_is_allowed() {
        let start = |more: &[(&str, &str)]| {
            let properties = [&[(SERVER, SIGNED), (JWKS_URL.name(), "file:/keys")], more].concat();
            let config = load(&properties, &format!("-D{ALLOWED_URLS}=file:/keys")).unwrap();
            let TokenRules::Signed(rules, _) = rules(&config) else {
                panic!("the tokens are signed")
            };
            let notices = config.notices().join("\n");
            let warned = ["audience", "issuer"]
                .map(|claim| notices.contains(&format!("unverified.{claim}=true")));
            (rules.audiences, rules.issuer, warned)
        };

        let any_audience = ("sasl.oauthbearer.allow.unverified.audience", "true");
        let any_issuer = (
            "listener.name.safe.sasl.oauthbearer.allow.unverified.issuer",
            "true",
        );
        assert_eq!(start(&[]), (Some(vec![]), None, [true, true]));
        assert_eq!(start(&[any_audience]), (None, None, [false, true]));
        assert_eq!(start(&[any_issuer]), (Some(vec![]), None, [true, false]));

        let expected = [
            any_audience,
            any_issuer,
            ("sasl.oauthbearer.expected.audience", "kafka"),
            ("sasl.oauthbearer.expected.issuer", "provider"),
        ];
        assert_eq!(
            start(&expected),
            (
                Some(vec!["kafka".to_owned()]),
                Some("provider".to_owned()),
                [false, false]
            )
        );
    }

    #[test]
    fn unsigned_tokens_have_their_rules_in_the_login_module() {
        let jaas = format!(
            "{MODULE} unsecuredValidatorPrincipalClaimName=\"who\" \
             unsecuredValidatorRequiredScope=\"a  b\" \
             unsecuredValidatorAllowableClockSkewMs=\"3000\";"
        );
        let config = load(&[(JAAS, &jaas)], "").unwrap();

        let TokenRules::Unsigned(rules) = rules(&config) else {
            panic!("the tokens are not signed")
        };
        assert_eq!(
            rules,
            UnsignedRules {
                principal_claim: "who".to_owned(),
                scope_claim: "scope".to_owned(),
                required_scopes: vec!["a".to_owned(), "b".to_owned()],
                clock_skew_ms: 3000,
            }
        );

        let warned = config
            .notices()
            .iter()
            .any(|notice| notice.contains("accepts unsigned OAUTHBEARER tokens"));
        assert!(warned, "{:?}", config.notices());
    }

    #[test]
    fn insecure_and_unsupported_settings_are_rejected() {
        let module = format!("{MODULE};");
        let keys = "https://there/keys";
        let allowed = format!("-Xmx1g -D{ALLOWED_URLS}=else,{keys}");

        /// Keys with their values, Java options, and a part of the expected error.
        type Case<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str);
        let cases: &[Case<'_>] = &[
            (
                &[],
                "",
                "enables OAUTHBEARER: specify its login module here",
            ),
            (
                &[(JAAS, &module), (JWKS_URL.name(), keys)],
                "",
                "sets sasl.oauthbearer.jwks.endpoint.url, which requires",
            ),
            (
                &[(JAAS, &module), (SERVER, "com.example.Handler")],
                "",
                "com.example.Handler",
            ),
            (
                &[(SERVER, SIGNED)],
                "",
                "required for OAUTHBEARER on listener SAFE",
            ),
            (
                &[(SERVER, SIGNED), (JWKS_URL.name(), keys)],
                "",
                "this URL must be allowed in KAFKA_OPTS",
            ),
            (
                &[(SERVER, SIGNED), (JWKS_URL.name(), "ftp://there/keys")],
                "",
                "file, http or https",
            ),
            (
                &[(SERVER, SIGNED), (JWKS_URL.name(), keys)],
                "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=x",
                "this URL must be allowed in KAFKA_OPTS",
            ),
            (
                &[
                    (SERVER, SIGNED),
                    (JWKS_URL.name(), keys),
                    (
                        "sasl.oauthbearer.jwt.validator.class",
                        "org.apache.kafka.common.security.oauthbearer.ClientJwtValidator",
                    ),
                ],
                &allowed,
                "ClientJwtValidator",
            ),
        ];

        for (properties, java, part) in cases {
            let refusal = load(properties, java).err().unwrap_or_default();
            assert!(refusal.contains(part), "{properties:?}: {refusal}");
        }
    }
}
