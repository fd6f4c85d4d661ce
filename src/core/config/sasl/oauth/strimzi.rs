//! The options of Strimzi's OAuth library (strimzi-kafka-oauth 0.18) for signed tokens.
//!
//! Ottla implements the library's local validation: it verifies a token with the public keys from
//! the identity provider's JWKS endpoint. As in the library, a system property takes precedence
//! over an environment variable, and both over the option of the login module.

use super::{KeyLocation, KeySource, OAUTH, TokenRules, WebLocation};
use crate::error::SettingError;
use crate::jaas::Options;
use crate::keys;
use crate::sasl::Reader;
use crate::tls::client::TlsClientSettings;
use crate::value::java_trim;

pub(super) const HANDLER: &str =
    "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";

const IMPLEMENTED: &[&str] = &[
    "oauth.check.access.token.type",
    "oauth.check.audience",
    "oauth.check.issuer",
    "oauth.client.id",
    "oauth.client.secret",
    "oauth.connect.timeout.seconds",
    "oauth.fallback.username.claim",
    "oauth.fallback.username.prefix",
    "oauth.jwks.endpoint.uri",
    "oauth.jwks.expiry.seconds",
    "oauth.jwks.refresh.seconds",
    "oauth.read.timeout.seconds",
    "oauth.ssl.endpoint.identification.algorithm",
    "oauth.ssl.truststore.certificates",
    "oauth.ssl.truststore.location",
    "oauth.ssl.truststore.password",
    "oauth.ssl.truststore.type",
    "oauth.username.claim",
    "oauth.username.prefix",
    "oauth.valid.issuer.uri",
];

/// Options that are accepted and have no effect. `oauth.groups.*` serves only custom authorizers.
/// Regardless of `oauth.jwks.ignore.key.use`, Ottla uses the keys whose `use` is `sig` or missing.
const IGNORED: &[&str] = &[
    "oauth.access.token.is.jwt",
    "oauth.config.id",
    "oauth.enable.metrics",
    "oauth.fail.fast",
    "oauth.groups.claim",
    "oauth.groups.claim.delimiter",
    "oauth.http.retries",
    "oauth.http.retry.pause.millis",
    "oauth.include.accept.header",
    "oauth.jwks.ignore.key.use",
    "oauth.jwks.refresh.min.pause.seconds",
    "oauth.token.endpoint.uri",
];

/// Unsupported options that change which tokens are accepted. In the login module, any unknown
/// option is an error. Variables and system properties are looked up by name, and need this list.
const REFUSED: &[&str] = &[
    "oauth.custom.claim.check",
    "oauth.force.jsonpath.username.extraction",
    "oauth.introspection.endpoint.uri",
    "oauth.server.bearer.token",
    "oauth.server.bearer.token.location",
    "oauth.validation.skip.type.check",
];

/// Returns the options that are looked up in the environment.
pub(crate) fn option_names() -> impl Iterator<Item = &'static str> {
    IMPLEMENTED.iter().chain(REFUSED).copied()
}

/// Rules for the claims of a token whose signature is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrimziRules {
    pub issuer: Option<String>,
    pub audience: Option<String>,
    /// Whether the claim `typ`, or else `token_type`, must be `Bearer`.
    pub checks_type: bool,
    /// The first of these claims that is not empty is the principal.
    pub usernames: Vec<UsernameClaim>,
}

/// A claim with the user name, and the prefix that is added to its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsernameClaim {
    pub claim: String,
    pub prefix: String,
}

/// Reads the `oauth.*` options of a listener from all three sources.
struct OptionReader<'a> {
    reader: &'a Reader<'a>,
    options: Option<&'a Options>,
}

/// Returns the rules of a listener whose callback handler is [`HANDLER`].
pub(super) fn rules(
    reader: &Reader<'_>,
    options: Option<&Options>,
) -> Result<TokenRules, SettingError> {
    let options = OptionReader { reader, options };
    options.check_supported()?;
    Ok(TokenRules::Strimzi(options.rules()?, options.key_source()?))
}

impl OptionReader<'_> {
    /// Returns the exact text, because white space is part of a prefix, and an empty value can
    /// disable a check.
    fn get(&self, name: &str) -> Option<&str> {
        let of_module = || self.options?.exact(name);
        self.reader
            .config
            .java
            .oauth_option(name)
            .or_else(of_module)
    }

    fn key(&self) -> String {
        self.reader.key(OAUTH, keys::SASL_JAAS_CONFIG)
    }

    fn error(&self, name: &str, why: &str) -> SettingError {
        SettingError::new(self.key(), format!("{name} {why}"))
    }

    fn required(&self, name: &str, condition: &str) -> Result<String, SettingError> {
        let missing = || self.error(name, &format!("is required {condition}"));
        self.get(name).map(str::to_owned).ok_or_else(missing)
    }

    fn flag(&self, name: &str, default: bool) -> Result<bool, SettingError> {
        match self.get(name).map(str::to_lowercase).as_deref() {
            None => Ok(default),
            Some("true" | "yes" | "y" | "1") => Ok(true),
            Some("false" | "no" | "n" | "0") => Ok(false),
            Some(_) => Err(self.error(name, "must be true or false")),
        }
    }

    fn duration_ms(&self, name: &str, default_s: u32) -> Result<u64, SettingError> {
        let seconds = match self.get(name).map(str::parse::<u32>) {
            None => default_s,
            Some(Ok(seconds @ 1..)) => seconds,
            Some(_) => return Err(self.error(name, "must be a positive number")),
        };
        Ok(u64::from(seconds) * 1000)
    }

    /// Rejects the options that could restrict access in a way that Ottla does not implement.
    fn check_supported(&self) -> Result<(), SettingError> {
        const WHY: &str = "is not supported. Ottla verifies tokens only with \
                           oauth.jwks.endpoint.uri, by their issuer, audience and type";

        if let Some(name) = REFUSED.iter().find(|name| self.get(name).is_some()) {
            return Err(self.error(name, WHY));
        }

        let Some(options) = self.options else {
            return Ok(());
        };
        for (suffix, _) in options.with_prefix("oauth.") {
            let name = format!("oauth.{suffix}");
            if !IMPLEMENTED.contains(&name.as_str()) && !IGNORED.contains(&name.as_str()) {
                return Err(self.error(&name, WHY));
            }
        }

        Ok(())
    }

    fn rules(&self) -> Result<StrimziRules, SettingError> {
        const ISSUER: &str = "oauth.valid.issuer.uri";

        if self.flag("oauth.check.issuer", true)? {
            self.required(ISSUER, "unless oauth.check.issuer is false")?;
        }

        let checks_audience = self.flag("oauth.check.audience", false)?;
        let usernames = self.usernames()?;
        let audience = if checks_audience {
            Some(self.required("oauth.client.id", "for oauth.check.audience")?)
        } else {
            None
        };

        Ok(StrimziRules {
            issuer: self.get(ISSUER).map(str::to_owned),
            audience,
            checks_type: self.flag("oauth.check.access.token.type", true)?,
            usernames,
        })
    }

    /// Returns the claim with the user name, followed by its fallback. The default is `sub`.
    fn usernames(&self) -> Result<Vec<UsernameClaim>, SettingError> {
        let primary = self.username("username")?;
        let fallback = self.username("fallback.username")?;

        match (primary, fallback) {
            (Some(primary), Some(fallback)) => Ok(vec![primary, fallback]),
            (Some(primary), None) => Ok(vec![primary]),
            (None, Some(_)) => {
                Err(self.error("oauth.username.claim", "is required for a fallback"))
            }
            (None, None) => Ok(vec![UsernameClaim {
                claim: "sub".to_owned(),
                prefix: String::new(),
            }]),
        }
    }

    /// Reads `oauth.<stem>.claim` and `oauth.<stem>.prefix`.
    fn username(&self, stem: &str) -> Result<Option<UsernameClaim>, SettingError> {
        let name = format!("oauth.{stem}.claim");
        let claim = self
            .get(&name)
            .map(java_trim)
            .filter(|claim| !claim.is_empty());
        let prefix = self.get(&format!("oauth.{stem}.prefix"));

        match claim {
            None if prefix.is_some() => Err(self.error(&name, "is required for its prefix")),
            None => Ok(None),
            Some(claim) if claim.starts_with('[') => {
                let why = "must be the name of a claim; JsonPath is not supported";
                Err(self.error(&name, why))
            }
            Some(claim) => Ok(Some(UsernameClaim {
                claim: claim.to_owned(),
                prefix: prefix.unwrap_or_default().to_owned(),
            })),
        }
    }

    fn key_source(&self) -> Result<KeySource, SettingError> {
        const URI: &str = "oauth.jwks.endpoint.uri";
        const EXPIRY: &str = "oauth.jwks.expiry.seconds";

        let url = self.required(URI, "to verify tokens")?;
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(self.error(URI, "must be an http or https URL"));
        }

        // Keys expire unless they are refreshed, so the refresh must come first.
        let refresh_ms = self.duration_ms("oauth.jwks.refresh.seconds", 300)?;
        let expiry_ms = self.duration_ms(EXPIRY, 360)?;
        if expiry_ms <= refresh_ms {
            return Err(self.error(EXPIRY, "must be greater than oauth.jwks.refresh.seconds"));
        }

        let tls = self.tls()?;

        let credentials = match (self.get("oauth.client.id"), self.get("oauth.client.secret")) {
            (Some(id), Some(secret)) => Some(format!("{id}:{secret}")),
            _ => None,
        };

        Ok(KeySource {
            key: self.key(),
            location: KeyLocation::Web(WebLocation {
                url,
                tls: tls.map(Box::new),
                connect_ms_max: Some(self.duration_ms("oauth.connect.timeout.seconds", 60)?),
                read_ms_max: Some(self.duration_ms("oauth.read.timeout.seconds", 60)?),
            }),
            credentials,
            refresh_ms,
            expiry_ms: Some(expiry_ms),
            retry_ms: 1000,
            retry_ms_max: 10_000,
        })
    }

    /// Returns the TLS settings for connections to the JWKS endpoint.
    fn tls(&self) -> Result<Option<TlsClientSettings>, SettingError> {
        // The library reads certificates in the options as PEM, whichever store and type are set.
        // Ottla's TLS settings reject such text with a location, and PEM with a password, so the
        // lookup hides those options.
        let has_text = self.get("oauth.ssl.truststore.certificates").is_some();
        let is_pem = self.get("oauth.ssl.truststore.type") == Some("PEM");

        self.reader.identity_provider_tls(&|key| match key {
            "ssl.truststore.type" if has_text => Some("PEM"),
            "ssl.truststore.location" if has_text => None,
            "ssl.truststore.password" if has_text || is_pem => None,
            _ => self.get(&format!("oauth.{key}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{JAAS, MODULE, SERVER, load};
    use super::*;

    const KEYS: &str =
        r#"oauth.jwks.endpoint.uri="https://provider/keys" oauth.valid.issuer.uri="a""#;

    fn rules(options: &str, java: &str) -> Result<StrimziRules, String> {
        let jaas = format!("{MODULE} {options};");
        let config = load(&[(SERVER, HANDLER), (JAAS, &jaas)], java)?;
        match config
            .sasl(config.listeners.by_name("SAFE").unwrap())
            .tokens
        {
            Some(TokenRules::Strimzi(rules, _)) => Ok(rules),
            _ => panic!("the rules are Strimzi's"),
        }
    }

    #[test]
    fn system_properties_override_the_login_module() {
        let issuer = |java| rules(KEYS, java).unwrap().issuer.unwrap();
        assert_eq!(
            [issuer(""), issuer("-Doauth.valid.issuer.uri=b")],
            ["a", "b"]
        );

        let refusal = rules(KEYS, "-Doauth.custom.claim.check=x").unwrap_err();
        assert!(
            refusal.contains("oauth.custom.claim.check is not supported"),
            "{refusal}"
        );
    }

    #[test]
    fn options_are_read_from_variables() {
        let java = crate::java_options::JavaOptions::of(&|name| {
            (name == "OAUTH_CHECK_AUDIENCE").then(|| "true".to_owned())
        });
        assert_eq!(java.oauth_option("oauth.check.audience"), Some("true"));
    }

    #[test]
    fn the_console_does_not_drop_the_prefix_of_a_user_name() {
        let jaas = format!(
            r#"{MODULE} {KEYS} oauth.username.claim="sub" oauth.username.prefix="oauth-";"#
        );
        let properties = [
            (SERVER, HANDLER),
            (JAAS, &jaas),
            ("ottla.console.url", "https://console"),
            ("ottla.console.oidc.issuer.url", "https://provider"),
            ("ottla.console.oidc.client.id", "console"),
        ];

        let refusal = load(&properties, "").err().unwrap_or_default();
        assert!(refusal.contains("oauth.username.prefix"), "{refusal}");
    }

    #[test]
    fn options_whose_rules_would_not_apply_are_refused() {
        for (options, part) in [
            (
                r#"oauth.introspection.endpoint.uri="x""#,
                "endpoint.uri is not supported",
            ),
            (
                r#"oauth.later.option="x""#,
                "oauth.later.option is not supported",
            ),
            (r#"oauth.username.claim="['a'].['b']""#, "JsonPath"),
            (
                r#"oauth.username.prefix="a-""#,
                "oauth.username.claim is required",
            ),
            (
                r#"oauth.fallback.username.claim="azp""#,
                "oauth.username.claim is required",
            ),
            (
                r#"oauth.check.audience="true""#,
                "oauth.client.id is required",
            ),
            (r#"oauth.check.audience="on""#, "true or false"),
            (r#"oauth.jwks.refresh.seconds="360""#, "must be greater"),
        ] {
            let refusal = rules(&format!("{KEYS} {options}"), "").unwrap_err();
            assert!(
                refusal.contains(part) && refusal.contains(JAAS),
                "{refusal}"
            );
        }

        let refusal = rules(r#"oauth.jwks.endpoint.uri="https://provider/keys""#, "").unwrap_err();
        assert!(
            refusal.contains("oauth.valid.issuer.uri is required"),
            "{refusal}"
        );
    }
}
