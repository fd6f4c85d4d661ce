//! Tests that no spelling or source of a security setting admits more clients than in Apache Kafka.

use std::sync::Arc;

use crate::sasl::oauth::TokenRules;
use crate::tls::{ClientAuth, TlsSettings, TlsVersion};
use crate::{
    AuthorizerSettings, BrokerConfig, ConsoleSettings, EffectiveConfig, SaslMechanism, Source,
};

type Pairs<'a> = &'a [(&'a str, &'a str)];

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const USERS: &str = "listener.name.safe.plain.sasl.jaas.config";
const CLIENT_AUTH: &str = "listener.name.safe.ssl.client.auth";
const NODE: Pairs<'_> = &[
    (
        "listeners",
        "PLAINTEXT://:1,SAFE://:2,MUTUAL://:3,CONTROLLER://:4",
    ),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,SAFE:SASL_SSL,MUTUAL:SSL,CONTROLLER:SSL",
    ),
    ("ssl.keystore.location", "/keys"),
    ("ssl.keystore.password", "hush"),
    ("ssl.truststore.location", "/trusted"),
    ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
];
const JVM_VARIABLES: [&str; 10] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];

fn load(properties: Pairs<'_>, variables: Pairs<'_>) -> Result<Arc<BrokerConfig>, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let overrides = Vec::from_iter(NODE.iter().chain(properties).map(owned));
    let variables = std::collections::BTreeMap::from_iter(variables.iter().map(owned));

    let loaded = BrokerConfig::load(&Source {
        file: None,
        overrides: &overrides,
        environment: &|name| variables.get(name).cloned(),
    });
    loaded.map(Arc::new).map_err(|error| error.to_string())
}

fn with_dynamic(properties: Pairs<'_>, dynamic: Pairs<'_>) -> EffectiveConfig {
    EffectiveConfig::new(load(properties, &[]).unwrap(), [], dynamic.iter().copied())
}

fn tls(config: &EffectiveConfig, listener: &str) -> TlsSettings {
    let listener = config.node().listeners.by_name(listener).unwrap();
    config.tls(listener).unwrap()
}

fn assert_refused(properties: Pairs<'_>, variables: Pairs<'_>, name: &str) {
    let refusal = load(properties, variables).err().unwrap_or_default();
    assert!(
        refusal.contains(name) && !refusal.contains("hush"),
        "{properties:?} {variables:?}: {refusal}"
    );
}

/// Returns the password of the only user of a JAAS file. The last variable also names the file.
fn password_in_file(value: &str, variables: Pairs<'_>) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text =
        format!("// ${{comment}}\nKafkaServer {{ {PLAIN} required user_admin=\"{value}\"; }};");
    std::fs::write(&file, text).unwrap();

    let ((variable, options), others) = variables.split_last().unwrap();
    let path = file.path().display();
    let options = format!("{options} -Djava.security.auth.login.config={path}");

    let variables = [others, &[(variable, &options)]].concat();
    let config = load(&[("sasl.enabled.mechanisms", "PLAIN")], &variables)?;
    let listener = config.listeners.by_name("SAFE").unwrap();
    Ok(config.sasl(listener).plain_users.remove(0).1)
}

#[test]
fn all_variables_of_the_jvm_define_properties_in_their_order() {
    let options = JVM_VARIABLES.map(|variable| format!("-Xmx1g -Dsecret={variable}"));
    let variables = Vec::from_iter(
        JVM_VARIABLES
            .into_iter()
            .zip(options.iter().map(String::as_str)),
    );

    for (index, variable) in JVM_VARIABLES.into_iter().enumerate() {
        assert_eq!(
            password_in_file("${secret}", &variables[..=index]).as_deref(),
            Ok(variable)
        );
    }
}

#[test]
fn references_in_a_jaas_file_are_replaced_as_in_java() {
    for (value, variable, options, expected) in [
        ("a${x}${/}${y}", "KAFKA_OPTS", "-Dx=${y} -Dy=1", "a${y}/1"),
        ("${x}", "KAFKA_OPTS", r#"-Dx=a"\tb"#, r#"a"\tb"#),
        ("${x}", "KAFKA_OPTS", "-Dx=a\u{a0}b", "a\u{a0}b"),
        ("${x}", "JAVA_TOOL_OPTIONS", r#"-Dx="a 'b"' c'"#, "a 'b c"),
        ("a${x}", "KAFKA_OPTS", "-Dx", "a"),
        ("${{x}}${x", "KAFKA_OPTS", "-Dx=1", "${{x}}${x"),
    ] {
        let password = password_in_file(value, &[(variable, options)]);
        assert_eq!(password.as_deref(), Ok(expected), "{value} {options}");
    }
}

#[test]
fn an_unresolved_reference_never_becomes_a_password() {
    for (options, part) in [
        ("", "-Dadmin.password="),
        ("-Dadmin.password=", "user_admin"),
    ] {
        let refusal =
            password_in_file("${admin.password}", &[("KAFKA_OPTS", options)]).unwrap_err();
        assert!(refusal.contains(part), "{refusal}");
    }

    let users = format!("{PLAIN} required user_admin=\"${{env:SECRET}}\";");
    for setting in [
        (USERS, &*users),
        ("delegation.token.secret.key", "${env:SECRET}"),
    ] {
        let properties = [
            ("config.providers", "env"),
            ("config.providers.env.class", "EnvVarConfigProvider"),
            ("sasl.enabled.mechanisms", "PLAIN"),
            (USERS, &format!("{PLAIN} required user_a=b;")),
            setting,
        ];

        assert_refused(&properties, &[], setting.0);
        load(&properties, &[("SECRET", "hush")]).unwrap();
    }
}

#[test]
fn white_space_around_a_value_changes_nothing() {
    let users = format!("{PLAIN} required user_a=b;");
    let settings = [
        (CLIENT_AUTH, "required"),
        ("ssl.client.auth", "requested"),
        ("ssl.enabled.protocols", "TLSv1.3"),
        ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
        ("ssl.principal.mapping.rules", "RULE:^CN=(.*)$/$1/"),
        ("listener.name.safe.ssl.truststore.location", "/own"),
        ("listener.name.safe.sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.safe.plain.connections.max.reauth.ms", "5"),
        (USERS, &users),
        ("super.users", "User:admin"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];

    let read = |space: &str| {
        let pad = |(key, value): &(&'static str, &str)| (*key, format!("{space}{value}{space}"));
        let padded = Vec::from_iter(NODE.iter().chain(&settings).map(pad));
        let padded = Vec::from_iter(padded.iter().map(|(key, value)| (*key, value.as_str())));
        let config = with_dynamic(&padded, &[]);

        let sasl = config.node().sasl(&config.node().listeners.all[1]);
        let authorizer = AuthorizerSettings::of(config.node());
        let tls = ["SAFE", "MUTUAL"].map(|listener| tls(&config, listener));
        (tls, sasl.mechanisms, sasl.plain_users, authorizer)
    };

    for space in [" ", "\t", "\u{1}", "\r\n"] {
        assert!(read(space) == read(""), "{space:?}");
    }
}

#[test]
fn unicode_spaces_are_part_of_a_value() {
    for space in ['\u{85}', '\u{a0}', '\u{3000}'] {
        let admin = format!("User:admin{space}");
        let audience = format!("kafka{space}");
        let properties = [
            ("super.users", &*admin),
            ("allow.everyone.if.no.acl.found", &format!("true{space}")),
            ("sasl.enabled.mechanisms", "OAUTHBEARER"),
            (
                "listener.name.safe.oauthbearer.sasl.server.callback.handler.class",
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
            ),
            ("sasl.oauthbearer.jwks.endpoint.url", "file:/keys"),
            ("sasl.oauthbearer.expected.audience", &audience),
            ("sasl.oauthbearer.expected.issuer", &audience),
        ];
        let allowed = "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:/keys";
        let config = load(&properties, &[("KAFKA_OPTS", allowed)]).unwrap();

        let authorizer = AuthorizerSettings::of(&config).unwrap();
        assert!(
            authorizer.super_users == [admin.clone()].into() && !authorizer.allows_without_acls
        );

        let Some(TokenRules::Signed(rules, _)) = config.sasl(&config.listeners.all[1]).tokens
        else {
            panic!("the tokens are signed")
        };
        assert_eq!(rules.issuer.as_ref(), Some(&audience));
        assert_eq!(rules.audiences, Some(vec![audience.clone()]));
    }
}

#[test]
fn unusable_values_do_not_fall_back_to_a_weaker_one() {
    let dotted = [
        ("listeners", "PLAINTEXT://:1,A.B://:2,CONTROLLER://:4"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,A.B:SSL,CONTROLLER:SSL",
        ),
    ];
    let oauth = [
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        (
            "listener.name.safe.oauthbearer.sasl.jaas.config",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;",
        ),
    ];
    let handler = "listener.name.safe.oauthbearer.sasl.server.callback.handler.class";
    let scope = oauth[1]
        .1
        .replace(';', " unsecuredValidatorRequiredScope=\"a\u{a0}\";");
    let map = format!("{},mutual:PLAINTEXT", NODE[1].1);

    let cases: [(Pairs<'_>, _); 10] = [
        (&dotted, ("listener.name.a.b.ssl.client.auth", "Required")),
        (
            &dotted,
            ("listener.name.a.b.principal.builder.class", "my.Class"),
        ),
        (&oauth, (handler, "")),
        (&oauth, (oauth[1].0, &*scope)),
        (&[], ("principal.builder.class", "")),
        (&[], (NODE[1].0, &*map)),
        (
            &[(CLIENT_AUTH, "required")],
            ("listener.name.safe.ssl.truststore.location", ""),
        ),
        (
            &[],
            ("listener.name.mutual.ssl.trustmanager.algorithm", "Spiffe"),
        ),
        (&[], ("ssl.provider", "BCJSSE")),
        (&[], ("security.providers", "my.Creator")),
    ];

    for (others, setting) in cases {
        load(others, &[]).unwrap();
        assert_refused(&[others, &[setting]].concat(), &[], setting.0);
    }
}

#[test]
fn options_of_the_jvm_that_restrict_access_prevent_the_start() {
    for option in [
        "-Dcom.sun.net.ssl.checkRevocation=true",
        "-Dcom.sun.security.enableCRLDP=TRUE",
        "-Djava.security.properties=/missing",
        "-Djava.security.manager",
        "-Djdk.tls.server.protocols=TLSv1.3",
        "-Djdk.crypto.disabledAlgorithms=Signature.SHA256withRSA",
        "-Djdk.tls.namedGroups=secp384r1",
        "-Djdk.tls.maxCertificateChainLength=2",
        "-Dorg.apache.kafka.allowed.login.modules=my.Module",
        "-Dorg.apache.kafka.disallowed.login.modules=org.apache.kafka.common.security.scram.\
         ScramLoginModule",
        "-XX:VMOptionsFile=/options",
        "@/options",
    ] {
        let name = option.split('=').next().unwrap();
        for variable in JVM_VARIABLES {
            assert_refused(&[], &[(variable, option)], &format!("{variable}: {name}"));
        }
    }
}

#[test]
fn options_of_the_jvm_whose_rules_hold_are_accepted() {
    let options = "-Dcom.sun.net.ssl.checkRevocation=false -Djava.security.manager=allow \
                   -Djdk.tls.ephemeralDHKeySize=2048 \
                   -Djdk.tls.rejectClientInitiatedRenegotiation=true \
                   -Djdk.tls.server.protocols=TLSv1.2,TLSv1.3 \
                   -Djdk.tls.maxHandshakeMessageSize=65536 -Djava.security.egd=file:/dev/urandom \
                   -Dorg.apache.kafka.allowed.login.modules=org.apache.kafka.common.security.\
                   scram.ScramLoginModule";
    load(&[], &[("KAFKA_OPTS", options)]).unwrap();

    let without_security = [
        ("listeners", "PLAINTEXT://:1,CONTROLLER://:4"),
        (NODE[1].0, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
    ];
    load(
        &without_security,
        &[("KAFKA_OPTS", "-Djdk.tls.namedGroups=x25519")],
    )
    .unwrap();

    let revocation = [("KAFKA_OPTS", "-Dcom.sun.net.ssl.checkRevocation=true")];
    load(&[("ottla.ssl.crl.location", "/crl")], &revocation).unwrap();
    let of_one_listener = [("listener.name.safe.ottla.ssl.crl.location", "/crl")];
    assert_refused(&of_one_listener, &revocation, "ottla.ssl.crl.location");
}

#[test]
fn security_properties_have_no_effect_as_options() {
    let options = "-Docsp.enable=true -Djdk.certpath.disabledAlgorithms=SHA1 \
                   -Djdk.tls.disabledAlgorithms=TLSv1.2 -Djdk.sasl.disabledMechanisms=PLAIN \
                   -Djdk.security.caDistrustPolicies=A -Djdk.security.legacyAlgorithms=SHA1 \
                   -Djdk.security.provider.preferred=A:B -Djdk.tls.alpnCharset=UTF-8 \
                   -Djdk.tls.keyLimits=A -Djdk.tls.server.defaultDHEParameters=A";
    load(&[], &[("KAFKA_OPTS", options)]).unwrap();
}

#[test]
fn restrictions_of_tls_are_accepted_without_tls() {
    let only_sasl = [
        ("listeners", "PLAINTEXT://:1,SAFE://:2,CONTROLLER://:4"),
        (
            NODE[1].0,
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    let options = format!(
        "-Djdk.tls.namedGroups=x25519 -Djava.security.properties={}",
        file.path().display()
    );

    std::fs::write(
        &file,
        "ocsp.enable=true\njdk.tls.disabledAlgorithms=TLSv1.2\n",
    )
    .unwrap();
    load(&only_sasl, &[("KAFKA_OPTS", &options)]).unwrap();

    std::fs::write(&file, "jdk.sasl.disabledMechanisms=PLAIN\n").unwrap();
    assert_refused(
        &only_sasl,
        &[("KAFKA_OPTS", &options)],
        "jdk.sasl.disabledMechanisms",
    );
}

#[test]
fn the_server_protocols_of_the_jvm_must_include_those_of_each_listener() {
    let option = [("KAFKA_OPTS", "-Djdk.tls.server.protocols=TLSv1.3")];
    let general = ("ssl.enabled.protocols", "TLSv1.3");
    let node = load(&[general], &option).unwrap();

    let own = ("listener.name.safe.ssl.enabled.protocols", "TLSv1.2");
    assert_refused(&[general, own], &option, "jdk.tls.server.protocols");

    let dynamic = EffectiveConfig::new(node, [], [(general.0, "TLSv1.2")]);
    assert!(dynamic.validated_start_config().is_err());
}

#[test]
fn a_file_of_security_properties_is_refused_if_it_restricts_access() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let option = format!("-Djava.security.properties={}", file.path().display());

    std::fs::write(&file, "networkaddress.cache.ttl=30\n").unwrap();
    load(&[], &[("KAFKA_OPTS", &option)]).unwrap();

    std::fs::write(&file, "networkaddress.cache.ttl=30\nocsp.enable=true\n").unwrap();
    assert_refused(&[], &[("KAFKA_OPTS", &option)], "ocsp.enable");
}

#[test]
fn dynamic_values_of_a_listener_change_only_its_stores() {
    let file = [
        (CLIENT_AUTH, "required"),
        ("ssl.enabled.protocols", "TLSv1.3"),
    ];
    let dynamic = [
        (CLIENT_AUTH, "none"),
        ("listener.name.safe.ssl.enabled.protocols", "TLSv1.2"),
        (
            "listener.name.safe.ssl.principal.mapping.rules",
            "RULE:^.+$/admin/",
        ),
        ("listener.name.safe.ssl.allow.dn.changes", "true"),
        ("listener.name.safe.ssl.truststore.location", "/new"),
    ];

    let expected = with_dynamic(&[&file[..], &dynamic[4..]].concat(), &[]);
    assert!(tls(&with_dynamic(&file, &dynamic), "SAFE") == tls(&expected, "SAFE"));

    let names = [(
        "listener.name.controller.ssl.endpoint.identification.algorithm",
        "",
    )];
    let config = with_dynamic(&[], &names);
    let link = config
        .node()
        .with_dynamic_tls(&config)
        .unwrap()
        .controller_link();
    assert!(link.unwrap().tls.unwrap().checks_names);
}

#[test]
fn dynamic_values_without_a_prefix_apply_to_broker_listeners_at_the_start() {
    let dynamic = [
        ("ssl.client.auth", "none"),
        ("ssl.enabled.protocols", "TLSv1.2"),
    ];
    let config = with_dynamic(&[("ssl.client.auth", "required")], &dynamic);
    let broker = tls(&config, "MUTUAL");
    assert!(broker.client_auth == ClientAuth::None && broker.versions == [TlsVersion::Tls12]);
    assert_eq!(tls(&config, "CONTROLLER").client_auth, ClientAuth::Required);

    let map = [(
        NODE[1].0,
        "PLAINTEXT:PLAINTEXT,SAFE:SASL_SSL,MUTUAL:SSL,CONTROLLER:SASL_SSL",
    )];
    let config = with_dynamic(&map, &[("sasl.enabled.mechanisms", "SCRAM-SHA-512")]);
    let started = config.validated_start_config().unwrap();
    let mechanism = |name| {
        started
            .sasl(started.listeners.by_name(name).unwrap())
            .mechanisms[0]
            .mechanism
    };
    assert_eq!(
        ["SAFE", "CONTROLLER"].map(mechanism),
        [SaslMechanism::ScramSha512, SaslMechanism::ScramSha256]
    );

    for unsupported in [
        ("principal.builder.class", "my.Class"),
        ("ssl.cipher.suites", "TLS_RSA_WITH_AES_128_CBC_SHA"),
    ] {
        assert!(
            with_dynamic(&[], &[unsupported])
                .validated_start_config()
                .is_err()
        );
    }
}

#[test]
fn options_of_the_jvm_also_restrict_dynamic_values() {
    let users = format!("{PLAIN} required user_a=b;");
    let file = [
        ("listener.name.controller.ottla.ssl.crl.location", "/crl"),
        (USERS, &*users),
    ];
    let disallowed = format!("-Dorg.apache.kafka.disallowed.login.modules={PLAIN}");

    for (option, dynamic) in [
        (
            "-Dcom.sun.net.ssl.checkRevocation=true",
            ("ssl.client.auth", "required"),
        ),
        (&*disallowed, ("sasl.enabled.mechanisms", "PLAIN")),
    ] {
        let node = load(&file, &[("KAFKA_OPTS", option)]).unwrap();
        let refusal = EffectiveConfig::new(node, [], [dynamic])
            .validated_start_config()
            .unwrap_err();
        assert!(refusal.key.starts_with("KAFKA_OPTS: -D"), "{refusal}");
    }
}

#[test]
fn an_unusable_dynamic_inter_broker_mechanism_is_ignored() {
    const KEY: &str = "sasl.mechanism.inter.broker.protocol";
    let file = [
        ("inter.broker.listener.name", "SAFE"),
        (KEY, "SCRAM-SHA-256"),
    ];
    let config = with_dynamic(&file, &[(KEY, "PLAIN"), ("ssl.client.auth", "required")]);

    let started = config.validated_start_config().unwrap();
    assert_eq!(started.raw_value(KEY), Some("SCRAM-SHA-256"));
    assert_eq!(started.raw_value("ssl.client.auth"), Some("required"));
    assert_eq!(config.ignored_inter_broker_mechanism().unwrap().key, KEY);

    // A request cannot set such a value.
    let own = [(KEY, "PLAIN")].into_iter().collect();
    let refused = crate::alter::validate_broker(&own, true, &with_dynamic(&file, &[]));
    assert!(refused.is_err_and(|error| error.message.contains(KEY)));
}

#[test]
fn a_dynamic_principal_builder_is_refused_only_if_a_listener_uses_it() {
    const DEFAULT: &str =
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";
    let dynamic = [("principal.builder.class", "my.Class")];
    let file = [
        ("listener.name.plaintext.principal.builder.class", DEFAULT),
        ("listener.name.safe.principal.builder.class", DEFAULT),
        ("listener.name.mutual.principal.builder.class", DEFAULT),
    ];
    with_dynamic(&file, &dynamic)
        .validated_start_config()
        .unwrap();
    assert!(
        with_dynamic(&file[..2], &dynamic)
            .validated_start_config()
            .is_err()
    );
}

#[test]
fn a_dynamic_secret_is_read_only_from_a_regular_file() {
    const KEY: &str = "listener.name.safe.ssl.keystore.password";
    let provider = [
        ("config.providers", "file"),
        ("config.providers.file.class", "FileConfigProvider"),
    ];
    let config = with_dynamic(&provider, &[(KEY, "${file:/dev/null:password}")]);
    let refusal = config.tls(&config.node().listeners.all[1]).err().unwrap();
    assert!(refusal.problem.contains("not a regular file"), "{refusal}");
}

#[test]
fn the_console_takes_no_passwords_of_listeners_that_require_certificates() {
    let accepts_passwords = |properties| {
        let console = ConsoleSettings::of(&load(properties, &[]).unwrap());
        console.login_listeners.iter().any(|name| name == "SAFE")
    };

    assert!(accepts_passwords(&[(CLIENT_AUTH, "requested")]));
    assert!(!accepts_passwords(&[(CLIENT_AUTH, "required")]));
    assert!(accepts_passwords(&[
        (CLIENT_AUTH, "required"),
        ("ottla.console.login.listeners", "safe")
    ]));
}

#[test]
fn revocation_lists_without_any_effect_cause_a_warning() {
    const OF_LISTENER: (&str, &str) = ("listener.name.safe.ottla.ssl.crl.location", "/crl");
    let warns = |properties: Pairs<'_>| {
        let config = load(properties, &[]).unwrap();
        config
            .security_warnings()
            .concat()
            .contains("ottla.ssl.crl.location")
    };

    assert!(warns(&[OF_LISTENER]));
    assert!(!warns(&[OF_LISTENER, (CLIENT_AUTH, "required")]));
    // The lists apply to the certificates of the controllers.
    assert!(!warns(&[("ottla.ssl.crl.location", "/crl")]));
}
