//! Source of the OAUTHBEARER tokens with which this node logs in to other nodes.
//!
//! As in Kafka, the login callback handler of the listener selects the source:
//!
//! - Without a handler, the node creates unsigned tokens. The `unsecuredLogin*` options of the
//!   login module define their claims.
//! - With Kafka's `OAuthBearerLoginCallbackHandler`, the tokens come from an identity provider.
//!   `sasl.oauthbearer.token.endpoint.url` names either a file that contains the token, or an
//!   endpoint that issues tokens for a client id and secret.

use std::path::PathBuf;

use super::{KeyLocation, OAUTH, PACKAGE, WebLocation};
use crate::broker::BrokerConfig;
use crate::classes;
use crate::error::SettingError;
use crate::jaas::Options;
use crate::keys::{self, Key};
use crate::listeners::Listener;
use crate::sasl::{Reader, SaslMechanism};

const LOGIN_HANDLER: Key<Option<String>> = keys::SASL_LOGIN_CALLBACK_HANDLER_CLASS;
const TOKEN_URL: Key<Option<String>> = keys::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL;

/// Settings for logging in with OAUTHBEARER.
#[derive(Clone, PartialEq)]
pub struct OauthClientSettings {
    pub source: TokenSource,
    /// SASL extensions that are sent with the token (KIP-342).
    pub extensions: Vec<(String, String)>,
}

impl OauthClientSettings {
    /// Returns settings for tokens without any claims. See [`Self::lacks_identity`].
    fn without_identity() -> Self {
        Self {
            source: TokenSource::Unsigned {
                claims: Vec::new(),
                lifetime_s: 0,
            },
            extensions: Vec::new(),
        }
    }

    /// Returns whether the tokens name no principal, so that all nodes reject them.
    pub fn lacks_identity(&self) -> bool {
        matches!(&self.source, TokenSource::Unsigned { claims, .. } if claims.is_empty())
    }
}

/// Source of tokens. The type does not implement `Debug`, because it contains secrets.
#[derive(Clone, PartialEq)]
pub enum TokenSource {
    /// Unsigned tokens that this node creates.
    Unsigned {
        claims: Vec<(String, Claim)>,
        lifetime_s: i64,
    },
    /// A file that contains the token.
    File(PathBuf),
    /// Tokens that are requested with a client id and secret.
    Endpoint {
        location: WebLocation,
        client_id: String,
        client_secret: String,
        scope: Option<String>,
    },
}

/// The value of a claim in an unsigned token.
#[derive(Clone, PartialEq)]
pub enum Claim {
    Text(String),
    Number(f64),
    List(Vec<String>),
}

/// Returns the settings for logging in to other nodes through a listener.
pub(crate) fn settings(
    config: &BrokerConfig,
    listener: &Listener,
) -> Result<OauthClientSettings, SettingError> {
    let reader = Reader { config, listener };
    let jaas_key = reader.key(OAUTH, keys::SASL_JAAS_CONFIG);

    let Some(options) = config.login_module(listener, SaslMechanism::OAuthBearer)? else {
        let why = format!(
            "connections to {} with a token require a login module here",
            config.describe_listener(listener)
        );
        return Err(SettingError::new(jaas_key, why));
    };

    let supported_handler = format!("{PACKAGE}.OAuthBearerLoginCallbackHandler");
    match reader.handler_class(LOGIN_HANDLER) {
        None if options.is_empty() && reader.tolerates_empty_login_module() => {
            Ok(OauthClientSettings::without_identity())
        }
        None => Ok(OauthClientSettings {
            source: unsigned_source(&jaas_key, &options)?,
            extensions: extensions(&jaas_key, &options, "unsecuredLoginExtension_")?,
        }),
        Some(class) if class == supported_handler => Ok(OauthClientSettings {
            source: reader.identity_provider_source(&options)?,
            extensions: extensions(&jaas_key, &options, "extension_")?,
        }),
        Some(class) => {
            let handler_key = reader.key(OAUTH, LOGIN_HANDLER);
            Err(classes::unsupported(handler_key, class, &supported_handler))
        }
    }
}

impl Reader<'_> {
    /// Returns whether a login module without options causes only a warning instead of an error.
    ///
    /// Apache Kafka starts with such a module on the inter-broker listener, because the only broker
    /// of a cluster never logs in to another broker. Ottla must start with the same file.
    fn tolerates_empty_login_module(&self) -> bool {
        // A broker cannot work without a login to the controllers.
        if self.listener.is_controller {
            return false;
        }

        // A node with the controller role needs no exception, because errors in the settings of its
        // outgoing connections do not prevent its start.
        !self.config.is_controller
    }

    /// Returns the file or the endpoint from which the tokens of an identity provider come.
    fn identity_provider_source(&self, options: &Options) -> Result<TokenSource, SettingError> {
        self.check_token_retrieval()?;

        match self.allowed_location(TOKEN_URL, Some(options))? {
            KeyLocation::File(path) => Ok(TokenSource::File(path)),
            KeyLocation::Web(location) => self.endpoint_source(location, options),
        }
    }

    /// Rejects the ways of obtaining a token that Ottla does not implement.
    fn check_token_retrieval(&self) -> Result<(), SettingError> {
        let retrievers = [
            "DefaultJwtRetriever",
            "ClientCredentialsJwtRetriever",
            "FileJwtRetriever",
        ];
        self.check_class(keys::SASL_OAUTHBEARER_JWT_RETRIEVER_CLASS, &retrievers)?;

        for key in [
            keys::SASL_OAUTHBEARER_ASSERTION_FILE,
            keys::SASL_OAUTHBEARER_ASSERTION_CLAIM_ISS,
        ] {
            if self.text(key).is_some() {
                let why = "client assertions are not supported; use a client secret or a file";
                return Err(SettingError::new(self.source_key(OAUTH, key), why));
            }
        }

        Ok(())
    }

    /// Reads the client credentials and the scope for a token endpoint.
    fn endpoint_source(
        &self,
        location: WebLocation,
        options: &Options,
    ) -> Result<TokenSource, SettingError> {
        // Kafka 4.1 added configuration keys for these settings. The login module options that they
        // replace are still supported.
        let optional = |key: Key<Option<String>>, option: &str| {
            self.text(key)
                .or_else(|| options.get(option).map(str::to_owned))
        };
        let required = |key: Key<Option<String>>, option: &str| {
            let peers = self.config.describe_peers();
            let why = format!("required to obtain a token for connections to {peers}");
            optional(key, option).ok_or_else(|| SettingError::new(key, why))
        };

        let id_key = keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID;
        let secret_key = keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET;
        Ok(TokenSource::Endpoint {
            location,
            client_id: required(id_key, "clientId")?,
            client_secret: required(secret_key, "clientSecret")?,
            scope: optional(keys::SASL_OAUTHBEARER_SCOPE, "scope"),
        })
    }
}

/// Parses the SASL extensions in the options of a login module. Their characters must be valid in
/// the message that contains the token.
fn extensions(
    key: &str,
    options: &Options,
    prefix: &str,
) -> Result<Vec<(String, String)>, SettingError> {
    let mut extensions = Vec::new();
    for (name, value) in options.with_prefix(prefix) {
        if !is_valid_extension(name, value) {
            let why = format!("{prefix}{name} is not a valid SASL extension");
            return Err(SettingError::new(key, why));
        }
        extensions.push((name.to_owned(), value.to_owned()));
    }

    Ok(extensions)
}

/// Checks the grammar of RFC 7628. The name `auth` is reserved for the token.
fn is_valid_extension(name: &str, value: &str) -> bool {
    let is_value_byte = |byte: u8| matches!(byte, b'\t' | b'\r' | b'\n' | b' '..=b'~');
    let is_valid_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_valid_value = !value.is_empty() && value.bytes().all(is_value_byte);

    is_valid_name && name != "auth" && is_valid_value
}

/// Reads the `unsecuredLogin*` options of the login module in `key`.
fn unsigned_source(key: &str, options: &Options) -> Result<TokenSource, SettingError> {
    const DEFAULT_LIFETIME_S: i64 = 3600;

    let claims = unsigned_claims(key, options)?;
    // The times of issue and expiry are set when a token is created.
    for (name, _) in &claims {
        if name == "iat" || name == "exp" {
            let why = format!("claim {name} cannot be set by the login module");
            return Err(SettingError::new(key, why));
        }
    }

    let principal = options
        .get("unsecuredLoginPrincipalClaimName")
        .unwrap_or("sub");
    if !claims.iter().any(|(name, _)| name == principal) {
        let why = format!(
            "specify the identity of this node with \
             unsecuredLoginStringClaim_{principal}=\"...\", or a token provider with \
             {LOGIN_HANDLER}"
        );
        return Err(SettingError::new(key, why));
    }

    let lifetime_s = match options.get("unsecuredLoginLifetimeSeconds") {
        Some(text) => text.parse().map_err(|_| {
            SettingError::new(key, "unsecuredLoginLifetimeSeconds must be a number")
        })?,
        None => DEFAULT_LIFETIME_S,
    };

    Ok(TokenSource::Unsigned { claims, lifetime_s })
}

/// Reads the claims of unsigned tokens. The name of each option contains the type and the name of
/// its claim, as in `unsecuredLoginStringClaim_sub`.
fn unsigned_claims(key: &str, options: &Options) -> Result<Vec<(String, Claim)>, SettingError> {
    let mut claims = Vec::new();

    for (name, value) in options.with_prefix("unsecuredLoginStringClaim_") {
        claims.push((name.to_owned(), Claim::Text(value.to_owned())));
    }

    for (name, value) in options.with_prefix("unsecuredLoginListClaim_") {
        // The first character of a list claim defines the separator of its items.
        let mut chars = value.chars();
        let items = match chars.next() {
            Some(separator) => chars.as_str().split(separator).map(str::to_owned).collect(),
            None => Vec::new(),
        };
        claims.push((name.to_owned(), Claim::List(items)));
    }

    for (name, value) in options.with_prefix("unsecuredLoginNumberClaim_") {
        match value.trim().parse::<f64>() {
            Ok(number) if number.is_finite() => {
                claims.push((name.to_owned(), Claim::Number(number)))
            }
            _ => {
                let why = format!("unsecuredLoginNumberClaim_{name} must be a number");
                return Err(SettingError::new(key, why));
            }
        }
    }

    Ok(claims)
}

#[cfg(test)]
mod tests {
    use super::super::ALLOWED_URLS;
    use super::super::tests::{JAAS, MODULE, load};
    use super::*;
    use crate::peer_connections::Credentials;

    const LOGIN: &str = "listener.name.safe.oauthbearer.sasl.login.callback.handler.class";
    const CLIENT: &str =
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";

    #[test]
    fn client_tokens_use_the_settings_of_the_listener() {
        let own = |jaas: &str, more: &[(&str, &str)]| {
            let properties = [&[(JAAS, jaas)], more].concat();
            let java = format!("-D{ALLOWED_URLS}=https://there/token");
            let config = load(&properties, &java).unwrap();
            match config
                .broker_link()
                .map(|link| link.login.unwrap().credentials)
            {
                Ok(Credentials::Token(tokens)) => Ok(tokens),
                Ok(_) => panic!("no token"),
                Err(error) => Err(error.to_string()),
            }
        };
        let trust = ("ssl.truststore.location", "/t.jks");

        let made = own(
            &format!(
                "{MODULE} unsecuredLoginStringClaim_sub=\"node\" \
                 unsecuredLoginListClaim_scope=\",a,b\" unsecuredLoginNumberClaim_level=\"2.5\" \
                 unsecuredLoginExtension_x=\"y\";"
            ),
            &[trust],
        );
        let made = made.unwrap();
        assert_eq!(made.extensions, [("x".to_owned(), "y".to_owned())]);
        let TokenSource::Unsigned { claims, lifetime_s } = made.source else {
            panic!("made here")
        };
        assert!(claims.contains(&(
            "scope".to_owned(),
            Claim::List(vec!["a".to_owned(), "b".to_owned()])
        )));
        assert!(claims.contains(&("level".to_owned(), Claim::Number(2.5))));
        assert_eq!(lifetime_s, 3600);

        for (options, part) in [
            ("", "specify the identity of this node"),
            ("unsecuredLoginStringClaim_exp=\"1\"", "claim exp"),
            (
                "unsecuredLoginNumberClaim_x=\"one\"",
                "Claim_x must be a number",
            ),
            (
                "unsecuredLoginStringClaim_sub=\"node\" unsecuredLoginExtension_auth=\"x\"",
                "Extension_auth",
            ),
        ] {
            let refused = own(&format!("{MODULE} {options};"), &[trust]);
            assert!(refused.is_err_and(|why| why.contains(part)), "{options}");
        }

        let endpoint = [
            trust,
            (LOGIN, CLIENT),
            ("sasl.oauthbearer.token.endpoint.url", "https://there/token"),
        ];
        let jaas = format!("{MODULE} clientId=\"id\" clientSecret=\"hush\";");
        let TokenSource::Endpoint {
            client_id,
            client_secret,
            scope,
            ..
        } = own(&jaas, &endpoint).unwrap().source
        else {
            panic!("tokens should be requested from an endpoint")
        };
        assert_eq!(
            (client_id.as_str(), client_secret.as_str(), scope),
            ("id", "hush", None)
        );
        assert!(own(&format!("{MODULE};"), &endpoint).is_err_and(|why| why.contains("client.id")));
    }
}
