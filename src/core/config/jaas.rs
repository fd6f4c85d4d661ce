//! Parser for JAAS login modules and their options. It uses the same grammar as Kafka (that of
//! Java's `StreamTokenizer`). Only Kafka's modules for PLAIN, SCRAM and OAUTHBEARER and Java's
//! Kerberos module are supported, and in a file also ZooKeeper's digest module. Classes are never
//! loaded by name.
//!
//! `sasl.jaas.config` contains one module ([`parse`]). A file that
//! `java.security.auth.login.config` names contains sections of modules ([`Sections`]). A module
//! consists of a class, a control flag and options:
//!
//! ```text
//! org.apache.kafka.common.security.plain.PlainLoginModule required
//!     username="admin" user_admin="secret" user_bob='x';
//! ```

use std::collections::BTreeMap;
use std::io;
use std::iter::Peekable;
use std::str::Chars;

use super::sasl::SaslMechanism;
use super::value::java_trim;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoginModule {
    Plain,
    Scram,
    OAuthBearer,
    Kerberos,
    /// The password login to ZooKeeper. No listener can use it.
    Digest,
}

impl LoginModule {
    pub const fn of(mechanism: SaslMechanism) -> Self {
        match mechanism {
            SaslMechanism::Plain => Self::Plain,
            SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => Self::Scram,
            SaslMechanism::OAuthBearer => Self::OAuthBearer,
            SaslMechanism::Gssapi => Self::Kerberos,
        }
    }

    /// Returns the module with this class, if it is one of the [`SASL_MODULES`].
    fn from_class(class: &str) -> Option<Self> {
        SASL_MODULES
            .into_iter()
            .find(|module| module.class() == class)
    }

    pub fn class(self) -> &'static str {
        match self {
            Self::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
            Self::Scram => "org.apache.kafka.common.security.scram.ScramLoginModule",
            Self::OAuthBearer => {
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
            }
            Self::Kerberos => "com.sun.security.auth.module.Krb5LoginModule",
            Self::Digest => "org.apache.zookeeper.server.auth.DigestLoginModule",
        }
    }
}

/// The modules that a listener can use.
const SASL_MODULES: [LoginModule; 4] = [
    LoginModule::Plain,
    LoginModule::Scram,
    LoginModule::OAuthBearer,
    LoginModule::Kerberos,
];

/// The control flags of JAAS. The flag of a module is validated, but has no effect.
const FLAGS: &[&str] = &["required", "requisite", "sufficient", "optional"];

/// Options by name. The type does not implement `Debug`, because options contain passwords.
#[derive(Clone, Default)]
pub(super) struct Options(BTreeMap<String, String>);

impl Options {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the trimmed value of an option, or `None` if it is missing or blank.
    pub fn get(&self, name: &str) -> Option<&str> {
        let value = java_trim(self.0.get(name)?);
        (!value.is_empty()).then_some(value)
    }

    /// Returns the value of an option as it is written.
    pub fn exact(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the options whose names start with `prefix`. The returned names do not include the
    /// prefix.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.iter().filter_map(move |(key, value)| {
            let name = key.strip_prefix(prefix)?;
            Some((name, value.as_str()))
        })
    }

    /// Returns the PLAIN users and their passwords.
    pub fn users(self) -> impl Iterator<Item = (String, String)> {
        self.0.into_iter().filter_map(|(key, password)| {
            let user = key.strip_prefix("user_")?;
            Some((user.to_owned(), password))
        })
    }

    /// Replaces the references to system properties, as Java does for the options in a file.
    fn expand(mut self, properties: &BTreeMap<String, String>) -> Result<Self, JaasError> {
        // An option may be written as empty, but must not become empty through a property.
        for (option, value) in self.0.iter_mut().filter(|(_, value)| !value.is_empty()) {
            *value = expand(value, properties).map_err(|property| JaasError::Undefined {
                option: option.clone(),
                property: property.to_owned(),
            })?;
            if value.is_empty() {
                return Err(JaasError::Empty(option.clone()));
            }
        }

        Ok(self)
    }

    /// User name and password with which this node logs in to other nodes.
    pub fn client_credentials(mut self) -> Option<(String, String)> {
        let user = self.0.remove("username")?;
        let password = self.0.remove("password")?;
        Some((user, password))
    }
}

/// Replaces each `${name}` with the value of that system property. The error is the name of the
/// first property that is not defined.
fn expand<'a>(text: &'a str, properties: &BTreeMap<String, String>) -> Result<String, &'a str> {
    let mut expanded = String::new();
    let mut rest = text;

    while let Some((before, reference)) = rest.split_once("${") {
        // `${{...}}` is not a reference, and stays as it is.
        let is_literal = reference.starts_with('{');
        let end = if is_literal { "}}" } else { "}" };
        let Some((name, after)) = reference.split_once(end) else {
            break;
        };

        expanded.push_str(before);
        if is_literal {
            expanded.extend(["${", name, "}}"]);
        } else if name == "/" {
            // `${/}` is short for the file separator.
            expanded.push('/');
        } else {
            let value = properties.get(name).ok_or(name)?;
            expanded.push_str(value);
        }
        rest = after;
    }

    Ok(expanded + rest)
}

/// Reason why login modules cannot be read. It never contains the value of an option, which may be
/// a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum JaasError {
    #[error(transparent)]
    File(io::Error),
    #[error("expected {0}")]
    Syntax(String),
    #[error("unsupported login module {0}; Ottla supports {known}", known = supported_classes())]
    Module(String),
    #[error(
        "{option} refers to an undefined system property; add -D{property}=VALUE to KAFKA_OPTS"
    )]
    Undefined { option: String, property: String },
    #[error("{0} refers to an empty system property; give it a value")]
    Empty(String),
    /// An error in a section of a JAAS file.
    #[error("{name}: {source}")]
    Section {
        name: String,
        source: Box<JaasError>,
    },
}

fn supported_classes() -> String {
    SASL_MODULES.map(LoginModule::class).join(", ")
}

/// Parses one login module.
pub(super) fn parse(text: &str) -> Result<(LoginModule, Options), JaasError> {
    let mut tokens = Tokens::new(text);
    let class = tokens.word("the class name of a login module")?;
    let options = tokens.options()?;
    if tokens.next().is_some() {
        return Err(JaasError::Syntax("only one login module".to_owned()));
    }

    let module = LoginModule::from_class(&class).ok_or(JaasError::Module(class))?;
    Ok((module, options))
}

/// Sections of a JAAS file, such as `KafkaServer { ... };`. Contains the supported login modules by
/// section name.
#[derive(Default)]
pub(super) struct Sections(BTreeMap<String, Vec<(LoginModule, Options)>>);

impl Sections {
    /// Parses a file. Its options can refer to these system properties.
    pub fn parse(text: &str, properties: &BTreeMap<String, String>) -> Result<Self, JaasError> {
        let mut tokens = Tokens::new(text);
        let mut sections = BTreeMap::new();

        while let Some(token) = tokens.next() {
            let Token::Word(name) = token else {
                return Err(JaasError::Syntax("the name of a section".to_owned()));
            };

            tokens.sign('{', &format!("after {name}"))?;
            let modules = Self::parse_modules(&mut tokens, &name, properties)?;
            tokens.sign(';', &format!("after section {name}"))?;

            if sections.contains_key(&name) {
                return Err(JaasError::Syntax(format!("section {name} only once")));
            }
            sections.insert(name, modules);
        }

        Ok(Self(sections))
    }

    /// Parses the modules of a section, up to its closing brace.
    fn parse_modules(
        tokens: &mut Tokens<'_>,
        section: &str,
        properties: &BTreeMap<String, String>,
    ) -> Result<Vec<(LoginModule, Options)>, JaasError> {
        let in_section = |source| JaasError::Section {
            name: section.to_owned(),
            source: Box::new(source),
        };

        let mut modules = Vec::new();
        while let Some(class) = tokens.word_or('}')? {
            let options = tokens.options().map_err(in_section)?;
            let options = options.expand(properties).map_err(in_section)?;

            // Skip unsupported modules. The file can contain modules for other services.
            if let Some(module) = LoginModule::from_class(&class) {
                modules.push((module, options));
            } else if class == LoginModule::Digest.class() {
                modules.push((LoginModule::Digest, options));
            }
        }

        Ok(modules)
    }

    pub fn first(&self, section: &str) -> Option<&(LoginModule, Options)> {
        self.0.get(section)?.first()
    }

    /// Returns the options of a module for a listener. The listener's own section takes precedence
    /// over `KafkaServer`.
    pub fn options(&self, listener: &str, login_module: LoginModule) -> Option<&Options> {
        const GENERAL_SECTION: &str = "KafkaServer";

        let listener_section = format!("{}.{GENERAL_SECTION}", listener.to_lowercase());
        let modules = self
            .0
            .get(&listener_section)
            .or_else(|| self.0.get(GENERAL_SECTION))?;
        modules
            .iter()
            .find(|(module, _)| *module == login_module)
            .map(|(_, options)| options)
    }
}

#[derive(PartialEq)]
enum Token {
    /// A quoted or unquoted word.
    Word(String),
    /// Any other character, such as `=` or `;`.
    Sign(char),
}

/// Tokenizer that skips white space and comments.
struct Tokens<'a> {
    chars: Peekable<Chars<'a>>,
}

impl Iterator for Tokens<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        loop {
            let first = self.chars.next()?;
            match first {
                '/' => self.skip_comment(),
                '"' | '\'' => return Some(Token::Word(self.quoted(first))),
                c if starts_word(c) => {
                    let mut word = String::from(c);
                    while let Some(c) = self.chars.next_if(|c| continues_word(*c)) {
                        word.push(c);
                    }
                    return Some(Token::Word(word));
                }
                // Java treats all control characters as white space.
                c if c <= ' ' => {}
                c => return Some(Token::Sign(c)),
            }
        }
    }
}

impl<'a> Tokens<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            chars: text.chars().peekable(),
        }
    }

    /// Reads a word. `expected` describes it for the error message.
    fn word(&mut self, expected: &str) -> Result<String, JaasError> {
        match self.next() {
            Some(Token::Word(word)) => Ok(word),
            _ => Err(JaasError::Syntax(expected.to_owned())),
        }
    }

    fn sign(&mut self, expected: char, context: &str) -> Result<(), JaasError> {
        match self.next() {
            Some(Token::Sign(sign)) if sign == expected => Ok(()),
            _ => Err(JaasError::Syntax(format!("'{expected}' {context}"))),
        }
    }

    /// Returns the next word, or `None` at the character `end`, which terminates the list.
    fn word_or(&mut self, end: char) -> Result<Option<String>, JaasError> {
        match self.next() {
            Some(Token::Word(word)) => Ok(Some(word)),
            Some(Token::Sign(sign)) if sign == end => Ok(None),
            _ => Err(JaasError::Syntax(format!("a login module or '{end}'"))),
        }
    }

    /// Parses the control flag and the options of a login module, up to the semicolon.
    fn options(&mut self) -> Result<Options, JaasError> {
        let expected = format!("one of {} after the login module", FLAGS.join(", "));
        let word = self.word(&expected)?;
        if !FLAGS.iter().any(|flag| flag.eq_ignore_ascii_case(&word)) {
            return Err(JaasError::Syntax(expected));
        }

        let mut options = BTreeMap::new();
        loop {
            let key = match self.next() {
                Some(Token::Sign(';')) => return Ok(Options(options)),
                Some(Token::Word(key)) => key,
                Some(Token::Sign(sign)) => {
                    let what = format!("the name of an option or a semicolon, not '{sign}'");
                    return Err(JaasError::Syntax(what));
                }
                None => {
                    let what = "a semicolon at the end of the login module";
                    return Err(JaasError::Syntax(what.to_owned()));
                }
            };

            // In an unquoted `password=two words`, the second word looks like the name of an
            // option. The error must not reveal it, so it quotes only well-known names.
            let is_well_known = key.starts_with("user") || key == "password";
            let error_context = if is_well_known {
                format!("after option {key}")
            } else {
                "after option names; quote values with spaces".to_owned()
            };
            self.sign('=', &error_context)?;

            let value = self.word(&format!(
                "a value of {key} (in quotes unless it begins with a letter)"
            ))?;
            options.insert(key, value);
        }
    }

    /// Skips a comment after its first slash: `/*` up to `*/`, anything else up to the end of the
    /// line.
    fn skip_comment(&mut self) {
        let is_block_comment = self.chars.next_if_eq(&'*').is_some();
        if !is_block_comment {
            while self.next_in_line().is_some() {}
            return;
        }

        let mut previous = ' ';
        for c in self.chars.by_ref() {
            if previous == '*' && c == '/' {
                return;
            }
            previous = c;
        }
    }

    /// Returns the next character, or `None` at the end of the line.
    fn next_in_line(&mut self) -> Option<char> {
        self.chars.next_if(|c| !matches!(c, '\n' | '\r'))
    }

    /// Reads a quoted string. It ends at the closing quote or at the end of the line.
    fn quoted(&mut self, quote: char) -> String {
        let mut text = String::new();
        while let Some(c) = self.next_in_line() {
            match c {
                c if c == quote => break,
                '\\' => text.extend(self.escaped()),
                c => text.push(c),
            }
        }
        text
    }

    /// Reads an escape sequence after its backslash.
    fn escaped(&mut self) -> Option<char> {
        Some(match self.chars.next()? {
            'a' => '\u{7}',
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            digit @ '0'..='7' => self.octal_escape(digit)?,
            c => c,
        })
    }

    /// Reads the rest of an octal escape. Its value is at most `\377`.
    fn octal_escape(&mut self, first_digit: char) -> Option<char> {
        let more_digits_max = if first_digit <= '3' { 2 } else { 1 };

        let mut code = first_digit.to_digit(8)?;
        for _ in 0..more_digits_max {
            let Some(digit) = self.chars.next_if(|c| c.is_digit(8)) else {
                break;
            };
            code = code * 8 + digit.to_digit(8)?;
        }

        char::from_u32(code)
    }
}

/// Returns whether an unquoted word can start with `c`. `StreamTokenizer` treats all characters
/// from U+00A0 as letters.
fn starts_word(c: char) -> bool {
    c.is_ascii_alphabetic() || matches!(c, '_' | '$') || c >= '\u{a0}'
}

fn continues_word(c: char) -> bool {
    starts_word(c) || c.is_ascii_digit() || matches!(c, '.' | '-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";

    fn users(options: &str) -> Vec<(String, String)> {
        match parse(&format!("{PLAIN} Required {options}")) {
            Ok((module, options)) => {
                assert_eq!(module, LoginModule::Plain);
                options.users().collect()
            }
            Err(why) => panic!("{options}: {why}"),
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[a-z_=;{}\"'\\\\/* \n]{0,60}") {
            let _ = parse(&text);
            let _ = parse(&format!("{PLAIN} required {text}"));
            let _ = Sections::parse(&text, &BTreeMap::new());
            let section = format!("KafkaServer {{ {PLAIN} required {text}");
            let _ = Sections::parse(&section, &BTreeMap::new());
        }
    }

    #[test]
    fn users_are_options_with_a_prefix() {
        let pair = |user: &str, password: &str| (user.to_owned(), password.to_owned());
        assert_eq!(
            users("username=\"admin\" password=x1 user_admin=\"a b=c;\" user_b-o.b='\"q\"' ;"),
            [pair("admin", "a b=c;"), pair("b-o.b", "\"q\"")]
        );

        let comments =
            "/* of old: user_a=b; */ user_alice // her\n = /x\n \"s\\\"e\\\\c\\tr\\1011\\e\\477\";";
        assert_eq!(
            users(comments),
            [pair("alice", "s\"e\\c\tr\u{41}1e\u{27}7")]
        );

        assert_eq!(users("'user_with space'=\"\";"), [pair("with space", "")]);
        assert_eq!(users(";"), []);
    }

    #[test]
    fn errors_do_not_contain_the_password() {
        for (text, part) in [
            (String::new(), "class"),
            (PLAIN.to_owned(), "required"),
            (
                format!("{PLAIN} needed user_a=hush;"),
                "required, requisite",
            ),
            (format!("{PLAIN} required user_a=hush"), "semicolon"),
            (
                format!("{PLAIN} required user_a hush;"),
                "'=' after option user_a",
            ),
            (
                format!("{PLAIN} required user_a=12hush;"),
                "value of user_a",
            ),
            (format!("{PLAIN} required user_a=;"), "value of user_a"),
            (format!("{PLAIN} required ,user_a=hush;"), "','"),
            (
                format!("{PLAIN} required user_a=hush; {PLAIN} required;"),
                "only one login module",
            ),
            (
                "com.sun.security.auth.module.JndiLoginModule required user_a=hush;".to_owned(),
                "unsupported login module com.sun",
            ),
        ] {
            let why = parse(&text).err().expect("an error").to_string();
            assert!(why.contains(part) && !why.contains("hush"), "{text}: {why}");
        }
    }

    #[test]
    fn a_file_has_sections_and_a_listener_its_own() {
        let text = format!(
            "// of the brokers\nKafkaServer {{\n  com.sun.security.auth.module.Krb5LoginModule \
             required useKeyTab=true;\n  {PLAIN} required user_a=\"x\";\n}};\nsafe.KafkaServer {{ \
             {PLAIN} required user_b=\"y\"; }};\nClient {{ }};"
        );
        let sections = Sections::parse(&text, &BTreeMap::new()).unwrap();

        let users = |listener: &str| {
            let options = sections.options(listener, LoginModule::Plain).cloned();
            options.map(|options| options.users().collect::<Vec<_>>())
        };
        let pair = |user: &str, password: &str| (user.to_owned(), password.to_owned());

        assert_eq!(users("OTHER"), Some(vec![pair("a", "x")]));
        assert_eq!(users("SAFE"), Some(vec![pair("b", "y")]));
        assert!(sections.options("SAFE", LoginModule::Scram).is_none());

        for (text, part) in [
            ("KafkaServer".to_owned(), "'{' after KafkaServer"),
            ("{ }".to_owned(), "name of a section"),
            (
                "KafkaServer { }".to_owned(),
                "';' after section KafkaServer",
            ),
            (
                format!("KafkaServer {{ {PLAIN} required user_a=hush }};"),
                "KafkaServer: expected the name of an option or a semicolon, not '}'",
            ),
            ("A { }; A { };".to_owned(), "section A only once"),
        ] {
            let why = Sections::parse(&text, &BTreeMap::new())
                .err()
                .expect("an error")
                .to_string();
            assert!(why.contains(part) && !why.contains("hush"), "{text}: {why}");
        }
    }
}
