//! Broker keys for TLS, SASL, delegation tokens and authorization.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { SECURITY for Broker:
    AUTHORIZER_CLASS_NAME
        "authorizer.class.name" String = "",
        NonNull, Low ReadOnly Used,
        "Authorizer of the cluster: empty for none, or Kafka's StandardAuthorizer; Ottla refuses \
         any other class.";

    CONNECTIONS_MAX_REAUTH_MS
        "connections.max.reauth.ms" Long = "0",
        Any, Medium ReadOnly Used,
        "Maximum lifetime of a SASL session before the client must authenticate again; 0 means no \
         limit.";

    DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS
        "delegation.token.expiry.check.interval.ms" Long = "3600000",
        AtLeast(1), Low ReadOnly Used,
        "Interval at which delegation tokens are checked for expiry.";

    DELEGATION_TOKEN_EXPIRY_TIME_MS
        "delegation.token.expiry.time.ms" Long = "86400000",
        AtLeast(1), Medium ReadOnly Used,
        "How long a delegation token is valid before it must be renewed.";

    DELEGATION_TOKEN_MAX_LIFETIME_MS
        "delegation.token.max.lifetime.ms" Long = "604800000",
        AtLeast(1), Medium ReadOnly Used,
        "Maximum lifetime of a delegation token, including renewals.";

    DELEGATION_TOKEN_SECRET_KEY
        "delegation.token.secret.key" Password = null,
        Any, Medium ReadOnly Used,
        "Secret that signs delegation tokens; it must be the same on all nodes. Without it, \
         delegation tokens are disabled.";

    PRINCIPAL_BUILDER_CLASS
        "principal.builder.class" Class =
            "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
        Any, Medium PerBroker Accepted,
        "Java class that builds the principal of a connection. Ottla has Kafka's default and \
         refuses any other class.";

    SASL_CLIENT_CALLBACK_HANDLER_CLASS
        "sasl.client.callback.handler.class" Class = null,
        Any, Medium ReadOnly Accepted,
        "Java class for client-side SASL callbacks; Ottla runs no Java plugins.";

    SASL_ENABLED_MECHANISMS
        "sasl.enabled.mechanisms" List = "GSSAPI",
        Distinct, Medium PerBroker Used,
        "SASL mechanisms that clients can use. In the file, a listener prefix sets them for a \
         single listener. Dynamic changes take effect at the next start.";

    SASL_JAAS_CONFIG
        "sasl.jaas.config" Password = null,
        Any, Medium PerBroker Used,
        "Login module and its options for a SASL mechanism, in JAAS syntax. Only \
         `listener.name.<listener>.<mechanism>.sasl.jaas.config` in the file has an effect.";

    SASL_KERBEROS_KINIT_CMD
        "sasl.kerberos.kinit.cmd" String = "/usr/bin/kinit",
        Any, Medium PerBroker NotApplicable,
        "Path of the Kerberos `kinit` command.";

    SASL_KERBEROS_MIN_TIME_BEFORE_RELOGIN
        "sasl.kerberos.min.time.before.relogin" Long = "60000",
        Any, Medium PerBroker Accepted,
        "Minimum time between two attempts to renew a Kerberos login, in milliseconds.";

    SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES
        "sasl.kerberos.principal.to.local.rules" List = "DEFAULT",
        Distinct, Medium PerBroker Used,
        "Rules that map Kerberos principals to short names. The first matching rule applies.";

    SASL_KERBEROS_SERVICE_NAME
        "sasl.kerberos.service.name" String = null,
        Any, Medium PerBroker Used,
        "Kerberos service name of the brokers. Clients need it; this node takes its own principal \
         from the login module.";

    SASL_KERBEROS_TICKET_RENEW_JITTER
        "sasl.kerberos.ticket.renew.jitter" Double = "0.05",
        Any, Medium PerBroker Accepted,
        "Random factor added to the renewal time of a Kerberos ticket.";

    SASL_KERBEROS_TICKET_RENEW_WINDOW_FACTOR
        "sasl.kerberos.ticket.renew.window.factor" Double = "0.8",
        Any, Medium PerBroker Accepted,
        "Fraction of the lifetime of a Kerberos ticket after which it is renewed.";

    SASL_LOGIN_CALLBACK_HANDLER_CLASS
        "sasl.login.callback.handler.class" Class = null,
        Any, Medium ReadOnly Used,
        "Callback handler for the logins of this node at other nodes. Ottla implements Kafka's own \
         OAuth handlers and refuses other classes.";

    SASL_LOGIN_CLASS
        "sasl.login.class" Class = null,
        Any, Medium ReadOnly Accepted,
        "Java class that logs in for SASL; Ottla runs no Java plugins.";

    SASL_LOGIN_CONNECT_TIMEOUT_MS
        "sasl.login.connect.timeout.ms" Int = null,
        Any, Low ReadOnly Used,
        "Connection timeout for the OAuth provider.";

    SASL_LOGIN_READ_TIMEOUT_MS
        "sasl.login.read.timeout.ms" Int = null,
        Any, Low ReadOnly Used,
        "Read timeout for the OAuth provider.";

    SASL_LOGIN_REFRESH_BUFFER_SECONDS
        "sasl.login.refresh.buffer.seconds" Short = "300",
        Any, Medium PerBroker Accepted,
        "Minimum time between the refresh and the expiry of an OAuth token.";

    SASL_LOGIN_REFRESH_MIN_PERIOD_SECONDS
        "sasl.login.refresh.min.period.seconds" Short = "60",
        Any, Medium PerBroker Accepted,
        "Minimum time before an OAuth token is refreshed.";

    SASL_LOGIN_REFRESH_WINDOW_FACTOR
        "sasl.login.refresh.window.factor" Double = "0.8",
        Any, Medium PerBroker Accepted,
        "Fraction of the lifetime of an OAuth token after which it is refreshed.";

    SASL_LOGIN_REFRESH_WINDOW_JITTER
        "sasl.login.refresh.window.jitter" Double = "0.05",
        Any, Medium PerBroker Accepted,
        "Random factor added to the refresh time of an OAuth token.";

    SASL_LOGIN_RETRY_BACKOFF_MAX_MS
        "sasl.login.retry.backoff.max.ms" Long = "10000",
        Any, Low ReadOnly Accepted,
        "Maximum backoff between attempts to connect to the OAuth provider.";

    SASL_LOGIN_RETRY_BACKOFF_MS
        "sasl.login.retry.backoff.ms" Long = "100",
        Any, Low ReadOnly Accepted,
        "Initial backoff between attempts to connect to the OAuth provider.";

    SASL_MECHANISM_INTER_BROKER_PROTOCOL
        "sasl.mechanism.inter.broker.protocol" String = "GSSAPI",
        Any, Medium PerBroker Used,
        "SASL mechanism for connections between brokers: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, \
         OAUTHBEARER or GSSAPI. Dynamic changes take effect at the next start.";

    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE
        "sasl.oauthbearer.allow.unverified.audience" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Whether OAuth tokens for any audience are accepted if \
         `sasl.oauthbearer.expected.audience` is not set.";

    SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER
        "sasl.oauthbearer.allow.unverified.issuer" Boolean = "false",
        Any, Medium ReadOnly Used,
        "Suppresses the startup warning if `sasl.oauthbearer.expected.issuer` is not set.";

    SASL_OAUTHBEARER_ASSERTION_ALGORITHM
        "sasl.oauthbearer.assertion.algorithm" String = "RS256",
        OneOfIgnoringCase(&["ES256", "RS256"]), Medium ReadOnly Accepted,
        "Signature algorithm of a client assertion.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_AUD
        "sasl.oauthbearer.assertion.claim.aud" String = null,
        Any, Medium ReadOnly Accepted,
        "Audience claim of a client assertion.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_EXP_SECONDS
        "sasl.oauthbearer.assertion.claim.exp.seconds" Int = "300",
        Between(0, 86400), Low ReadOnly Accepted,
        "Seconds after which a client assertion expires.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_ISS
        "sasl.oauthbearer.assertion.claim.iss" String = null,
        Any, Medium ReadOnly Accepted,
        "Issuer claim of a client assertion.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_JTI_INCLUDE
        "sasl.oauthbearer.assertion.claim.jti.include" Boolean = "false",
        Any, Medium ReadOnly Accepted,
        "Whether a client assertion contains a unique id.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_NBF_SECONDS
        "sasl.oauthbearer.assertion.claim.nbf.seconds" Int = "60",
        Between(0, 3600), Low ReadOnly Accepted,
        "How long before its creation time a client assertion is valid, in seconds.";

    SASL_OAUTHBEARER_ASSERTION_CLAIM_SUB
        "sasl.oauthbearer.assertion.claim.sub" String = null,
        Any, Medium ReadOnly Accepted,
        "Subject claim of a client assertion.";

    SASL_OAUTHBEARER_ASSERTION_FILE
        "sasl.oauthbearer.assertion.file" String = null,
        Any, Medium ReadOnly Accepted,
        "File with a prepared client assertion.";

    SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_FILE
        "sasl.oauthbearer.assertion.private.key.file" String = null,
        Any, Medium ReadOnly Accepted,
        "File of the private key that signs client assertions.";

    SASL_OAUTHBEARER_ASSERTION_PRIVATE_KEY_PASSPHRASE
        "sasl.oauthbearer.assertion.private.key.passphrase" Password = null,
        Any, Medium ReadOnly Accepted,
        "Passphrase of the private key that signs client assertions.";

    SASL_OAUTHBEARER_ASSERTION_TEMPLATE_FILE
        "sasl.oauthbearer.assertion.template.file" String = null,
        Any, Medium ReadOnly Accepted,
        "File with further claims for client assertions.";

    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_ID
        "sasl.oauthbearer.client.credentials.client.id" String = null,
        Any, Medium ReadOnly Used,
        "Client id for the OAuth client credentials grant.";

    SASL_OAUTHBEARER_CLIENT_CREDENTIALS_CLIENT_SECRET
        "sasl.oauthbearer.client.credentials.client.secret" Password = null,
        Any, Medium ReadOnly Used,
        "Client secret for the OAuth client credentials grant.";

    SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS
        "sasl.oauthbearer.clock.skew.seconds" Int = "30",
        Any, Low ReadOnly Used,
        "Allowed clock difference when an OAuth token is validated.";

    SASL_OAUTHBEARER_EXPECTED_AUDIENCE
        "sasl.oauthbearer.expected.audience" List = "",
        Distinct, High ReadOnly Used,
        "Accepted audiences of OAuth tokens.";

    SASL_OAUTHBEARER_EXPECTED_ISSUER
        "sasl.oauthbearer.expected.issuer" String = null,
        Any, High ReadOnly Used,
        "Required issuer of OAuth tokens.";

    SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS
        "sasl.oauthbearer.jwks.endpoint.refresh.ms" Long = "3600000",
        Any, Low ReadOnly Used,
        "Interval at which the signing keys of the OAuth provider are refreshed.";

    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms" Long = "10000",
        Any, Low ReadOnly Used,
        "Maximum backoff between attempts to fetch the signing keys of the OAuth provider.";

    SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MS
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms" Long = "100",
        Any, Low ReadOnly Used,
        "Initial backoff between attempts to fetch the signing keys of the OAuth provider.";

    SASL_OAUTHBEARER_JWKS_ENDPOINT_URL
        "sasl.oauthbearer.jwks.endpoint.url" String = null,
        Any, Medium ReadOnly Used,
        "URL of the signing keys of the OAuth provider.";

    SASL_OAUTHBEARER_JWT_RETRIEVER_CLASS
        "sasl.oauthbearer.jwt.retriever.class" Class =
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
        Any, Medium ReadOnly Used,
        "Class that obtains OAuth tokens. Ottla implements Kafka's default, client credentials and \
         file retrievers and refuses other classes.";

    SASL_OAUTHBEARER_JWT_VALIDATOR_CLASS
        "sasl.oauthbearer.jwt.validator.class" Class =
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator",
        Any, Medium ReadOnly Used,
        "Class that validates OAuth tokens. Ottla implements Kafka's default and \
         BrokerJwtValidator and refuses other classes.";

    SASL_OAUTHBEARER_SCOPE
        "sasl.oauthbearer.scope" String = null,
        Any, Medium ReadOnly Used,
        "Scope of the requested OAuth tokens.";

    SASL_OAUTHBEARER_SCOPE_CLAIM_NAME
        "sasl.oauthbearer.scope.claim.name" String = "scope",
        Any, Low ReadOnly Used,
        "Name of the claim with the scope of an OAuth token.";

    SASL_OAUTHBEARER_SUB_CLAIM_NAME
        "sasl.oauthbearer.sub.claim.name" String = "sub",
        Any, Low ReadOnly Used,
        "Name of the claim with the subject of an OAuth token.";

    SASL_OAUTHBEARER_TOKEN_ENDPOINT_URL
        "sasl.oauthbearer.token.endpoint.url" String = null,
        Any, Medium ReadOnly Used,
        "URL of the token endpoint of the OAuth provider.";

    SASL_SERVER_CALLBACK_HANDLER_CLASS
        "sasl.server.callback.handler.class" Class = null,
        Any, Medium ReadOnly Used,
        "Callback handler that validates OAuth tokens of clients. Ottla implements Kafka's own \
         handlers and refuses other classes, also for other mechanisms.";

    SASL_SERVER_MAX_RECEIVE_SIZE
        "sasl.server.max.receive.size" Int = "524288",
        Any, Medium ReadOnly Used,
        "Maximum size of a SASL message before the client is authenticated.";

    SECURITY_PROVIDERS
        "security.providers" String = null,
        Any, Low ReadOnly NotApplicable,
        "Java classes of security providers. If a listener uses TLS, Ottla refuses them.";

    SSL_ALLOW_DN_CHANGES
        "ssl.allow.dn.changes" Boolean = "false",
        Any, Low ReadOnly Used,
        "Allow the distinguished name to change when a key store is reloaded.";

    SSL_ALLOW_SAN_CHANGES
        "ssl.allow.san.changes" Boolean = "false",
        Any, Low ReadOnly Used,
        "Allow the subject alternative names to change when a key store is reloaded.";

    SSL_CIPHER_SUITES
        "ssl.cipher.suites" List = "",
        Distinct, Medium PerBroker Used,
        "Enabled TLS cipher suites, by their Java names. Empty enables all that Ottla supports \
         (AES-GCM and ChaCha20 with forward secrecy).";

    SSL_CLIENT_AUTH
        "ssl.client.auth" String = "none",
        OneOf(&["required", "requested", "none"]), Medium PerBroker Used,
        "Whether client certificates are `required`, `requested`, or not used (`none`).";

    SSL_ENABLED_PROTOCOLS
        "ssl.enabled.protocols" List = "TLSv1.2,TLSv1.3",
        Distinct, Medium PerBroker Used,
        "Enabled TLS versions. Ottla supports TLSv1.2 and TLSv1.3.";

    SSL_ENDPOINT_IDENTIFICATION_ALGORITHM
        "ssl.endpoint.identification.algorithm" String = "https",
        Any, Low PerBroker Used,
        "Host name verification for connections to other nodes: `https`, or empty to disable it.";

    SSL_ENGINE_FACTORY_CLASS
        "ssl.engine.factory.class" Class = null,
        Any, Low PerBroker Accepted,
        "Java class that creates TLS engines. If a listener uses TLS, Ottla refuses any class \
         except the default one of Kafka.";

    SSL_KEY_PASSWORD
        "ssl.key.password" Password = null,
        Any, Medium PerBroker Used,
        "Password of the private key.";

    SSL_KEYMANAGER_ALGORITHM
        "ssl.keymanager.algorithm" String = "SunX509",
        Any, Medium PerBroker NotApplicable,
        "Java key manager algorithm; has no effect in Ottla.";

    SSL_KEYSTORE_CERTIFICATE_CHAIN
        "ssl.keystore.certificate.chain" Password = null,
        Any, Medium PerBroker Used,
        "The broker's certificate chain in PEM, as text.";

    SSL_KEYSTORE_KEY
        "ssl.keystore.key" Password = null,
        Any, Medium PerBroker Used,
        "The broker's private key in PEM, as text.";

    SSL_KEYSTORE_LOCATION
        "ssl.keystore.location" String = null,
        Any, Medium PerBroker Used,
        "File of the broker's key and certificate.";

    SSL_KEYSTORE_PASSWORD
        "ssl.keystore.password" Password = null,
        Any, Medium PerBroker Used,
        "Password of the key store file.";

    SSL_KEYSTORE_TYPE
        "ssl.keystore.type" String = "JKS",
        Any, Medium PerBroker Used,
        "Format of the key store file: JKS, PKCS12 or PEM.";

    SSL_PRINCIPAL_MAPPING_RULES
        "ssl.principal.mapping.rules" String = "DEFAULT",
        Any, Low ReadOnly Used,
        "Rules that map the distinguished name of a client certificate to a principal name.";

    SSL_PROTOCOL
        "ssl.protocol" String = "TLSv1.3",
        Any, Medium PerBroker Used,
        "Java's TLS context. `ssl.enabled.protocols` sets the enabled versions.";

    SSL_PROVIDER
        "ssl.provider" String = null,
        Any, Medium PerBroker NotApplicable,
        "Java security provider for TLS. If a listener uses TLS, Ottla refuses any provider except \
         SunJSSE.";

    SSL_SECURE_RANDOM_IMPLEMENTATION
        "ssl.secure.random.implementation" String = null,
        Any, Low PerBroker NotApplicable,
        "Java random number generator for TLS; has no effect in Ottla.";

    SSL_TRUSTMANAGER_ALGORITHM
        "ssl.trustmanager.algorithm" String = "PKIX",
        Any, Medium PerBroker NotApplicable,
        "Java trust manager algorithm. If a listener uses TLS, Ottla refuses any algorithm except \
         those of Java.";

    SSL_TRUSTSTORE_CERTIFICATES
        "ssl.truststore.certificates" Password = null,
        Any, Medium PerBroker Used,
        "Trusted certificates in PEM, as text.";

    SSL_TRUSTSTORE_LOCATION
        "ssl.truststore.location" String = null,
        Any, Medium PerBroker Used,
        "File of the trusted certificates. Default: the certificate authorities of the operating \
         system.";

    SSL_TRUSTSTORE_PASSWORD
        "ssl.truststore.password" Password = null,
        Any, Medium PerBroker Used,
        "Password of the trust store file.";

    SSL_TRUSTSTORE_TYPE
        "ssl.truststore.type" String = "JKS",
        Any, Medium PerBroker Used,
        "Format of the trust store file: JKS, PKCS12 or PEM.";
}
