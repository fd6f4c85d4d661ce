//! Source of the OAUTHBEARER tokens with which this node logs in to other nodes: created locally
//! without a signature, read from a file, or requested with client credentials.

use std::path::PathBuf;

use super::{KeyLocation, OAUTH, PACKAGE, WebLocation};
use crate::broker::BrokerConfig;
use crate::classes;
use crate::error::SettingError;
use crate::jaas::Options;
use crate::keys::{self, Key};
use crate::listeners::Listener;
use crate::sasl::{Reader, SaslMechanism};

const HANDLER: Key<Option<String>> = keys::SASL_LOGIN_CALLBACK_HANDLER_CLASS;
const URL: Key<Option<String>> = keys::SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL;

#[derive(Clone, PartialEq)]
pub struct OauthClientSettings {
    pub source: TokenSource,
    /// SASL extensions that are sent with the token (KIP-342).
    pub extensions: Vec<(String, String)>,
}

impl OauthClientSettings {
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
    File(PathBuf),
    /// Tokens that are requested with a client id and secret.
    Endpoint {
        location: WebLocation,
        client_id: String,
        client_secret: String,
        scope: Option<String>,
    },
}

#[derive(Clone, PartialEq)]
pub enum Claim {
    Text(String),
    Number(f64),
    List(Vec<String>),
}

/// Returns the token source for logging in to other nodes through a listener.
pub(crate) fn own_tokens(
    config: &BrokerConfig,
    listener: &Listener,
) -> Result<OauthClientSettings, SettingError> {
    Reader { config, listener }.own_tokens()
}

impl Reader<'_> {
    fn own_tokens(&self) -> Result<OauthClientSettings, SettingError> {
        let key = self.key(OAUTH, keys::SASL_JAAS_CONFIG);
        let options = self
            .config
            .login_module(self.listener, SaslMechanism::OAuthBearer)?;
        let options = options.ok_or_else(|| {
            let why = format!(
                "connections to listener {} with a token require a login module here",
                self.listener.name
            );
            SettingError::new(&key, why)
        })?;
        match self.handler(HANDLER) {
            // Kafka starts with such a module, which suffices for the only broker of a cluster. A
            // combined node also starts after an error, and then refuses other brokers.
            None if options.is_empty()
                && !self.listener.is_controller
                && !self.config.is_controller =>
            {
                Ok(OauthClientSettings {
                    source: TokenSource::Unsigned {
                        claims: Vec::new(),
                        lifetime_s: 0,
                    },
                    extensions: Vec::new(),
                })
            }
            None => Ok(OauthClientSettings {
                source: unsigned_source(&key, &options)?,
                extensions: extensions(&key, &options, "unsecuredLoginExtension_")?,
            }),
            Some(class) if class == format!("{PACKAGE}.OAuthBearerLoginCallbackHandler") => {
                Ok(OauthClientSettings {
                    source: self.provided_source(&options)?,
                    extensions: extensions(&key, &options, "extension_")?,
                })
            }
            Some(class) => {
                let replacement = format!("{PACKAGE}.OAuthBearerLoginCallbackHandler");
                Err(classes::unsupported(
                    self.key(OAUTH, HANDLER),
                    class,
                    &replacement,
                ))
            }
        }
    }

    fn provided_source(&self, options: &Options) -> Result<TokenSource, SettingError> {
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
        let location = match self.key_location(URL, Some(options))? {
            KeyLocation::File(path) => return Ok(TokenSource::File(path)),
            KeyLocation::Web(location) => location,
        };
        // Kafka 4.1 added configuration keys for these settings. The login module options that they
        // replace are still supported.
        let either = |key: Key<Option<String>>, option: &str| {
            self.text(key)
                .or_else(|| options.get(option).map(str::to_owned))
        };
        let needed = |key: Key<Option<String>>, option: &str| {
            let missing = || {
                SettingError::new(
                    key,
                    "required to obtain a token for connections to other nodes",
                )
            };
            either(key, option).ok_or_else(missing)
        };
        let secret = keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET;
        Ok(TokenSource::Endpoint {
            location,
            client_id: needed(
                keys::SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID,
                "clientId",
            )?,
            client_secret: needed(secret, "clientSecret")?,
            scope: either(keys::SASL_OAUTHBEARER_SCOPE, "scope"),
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
    let is_good = |name: &str, value: &str| {
        let is_name = !name.is_empty()
            && name != "auth"
            && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        let is_value_byte = |byte: u8| matches!(byte, b'\t' | b'\r' | b'\n' | b' '..=b'~');
        is_name && !value.is_empty() && value.bytes().all(is_value_byte)
    };
    let extension = |(name, value): (&str, &str)| {
        if is_good(name, value) {
            Ok((name.to_owned(), value.to_owned()))
        } else {
            Err(SettingError::new(
                key,
                format!("{prefix}{name} is not a valid SASL extension"),
            ))
        }
    };
    options.with_prefix(prefix).map(extension).collect()
}

fn unsigned_source(key: &str, options: &Options) -> Result<TokenSource, SettingError> {
    let fail = |why: &str| SettingError::new(key, why);
    let claim = |name: &str| options.get(&format!("unsecuredLogin{name}"));
    let lifetime_s = claim("LifetimeSeconds").map_or(Ok(3600), str::parse);
    let texts = options.with_prefix("unsecuredLoginStringClaim_");
    let texts = texts.map(|(name, value)| (name.to_owned(), Claim::Text(value.to_owned())));
    // The first character of a list claim defines the separator of its items.
    let list = |value: &str| {
        let mut rest = value.chars();
        let sign = rest.next()?;
        Some(rest.as_str().split(sign).map(str::to_owned).collect())
    };
    let lists = options.with_prefix("unsecuredLoginListClaim_");
    let lists = lists.map(|(name, value)| {
        (
            name.to_owned(),
            Claim::List(list(value).unwrap_or_default()),
        )
    });
    let mut claims: Vec<(String, Claim)> = texts.chain(lists).collect();
    for (name, value) in options.with_prefix("unsecuredLoginNumberClaim_") {
        let number = value
            .trim()
            .parse()
            .ok()
            .filter(|number: &f64| number.is_finite());
        let number = number.ok_or_else(|| {
            fail(&format!(
                "unsecuredLoginNumberClaim_{name} must be a number"
            ))
        })?;
        claims.push((name.to_owned(), Claim::Number(number)));
    }
    if let Some((name, _)) = claims
        .iter()
        .find(|(name, _)| name == "iat" || name == "exp")
    {
        return Err(fail(&format!(
            "claim {name} cannot be set by the login module"
        )));
    }
    let principal = claim("PrincipalClaimName").unwrap_or("sub");
    if !claims.iter().any(|(name, _)| name == principal) {
        return Err(fail(&format!(
            "specify the identity of this node with \
             unsecuredLoginStringClaim_{principal}=\"...\", or a token provider with {HANDLER}"
        )));
    }
    Ok(TokenSource::Unsigned {
        claims,
        lifetime_s: lifetime_s
            .map_err(|_| fail("unsecuredLoginLifetimeSeconds must be a number"))?,
    })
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
