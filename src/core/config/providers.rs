//! Config providers: replaces `${provider:path:key}` in the values of `server.properties` before
//! they are parsed (KIP-297).
//!
//! Three of Kafka's providers are supported: environment variables, a properties file, and a
//! directory of files. So are Strimzi's providers for Secrets and ConfigMaps, and
//! `ottla.KubernetesNodeConfigProvider` for the labels of a node. They are only used if
//! `config.providers` in the file names them.
//!
//! Among the dynamic values, only TLS secrets may refer to a provider. Other values appear in
//! responses and errors, so a client could set one to a reference and read any file of the node.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use ottla_pattern::{JavaPattern, Limits};

use super::broker::BrokerConfig;
use super::defs::{self, Scope};
use super::error::SettingError;
use super::files::{FILE_BYTES_MAX, read_bounded};
use super::properties;
use super::synonyms::store_key;
use super::value::split_list;

/// Lookup of environment variables, passed as a parameter.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The kinds of objects that the providers read from the Kubernetes API.
#[derive(Clone, Copy, Debug)]
pub enum KubernetesObject {
    Secret,
    ConfigMap,
    Node,
}

/// Returns the entries of the object at `[NAMESPACE/]NAME`. Blocks.
pub type KubernetesReader = fn(KubernetesObject, &str) -> Result<BTreeMap<String, String>, String>;

static KUBERNETES: OnceLock<KubernetesReader> = OnceLock::new();

/// Enables the providers for Kubernetes in this process. This crate has no HTTP client.
pub fn set_kubernetes_reader(reader: KubernetesReader) {
    KUBERNETES.get_or_init(|| reader);
}

/// The providers that `config.providers` names.
pub(super) struct Providers<'a> {
    by_name: BTreeMap<String, Provider>,
    environment: Environment<'a>,
    read: ReadFile,
}

/// Reads a file. The size is limited if a client can choose the path.
type ReadFile = fn(&Path) -> io::Result<Vec<u8>>;

/// A config provider. If `allowed` is set, it limits the variables or the paths that can be read.
enum Provider {
    Environment { allowed: Option<JavaPattern> },
    File { allowed: Option<Vec<PathBuf>> },
    Directory { allowed: Option<Vec<PathBuf>> },
    Kubernetes(KubernetesObject),
}

/// Reason why a reference cannot be resolved, worded as in Kafka.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReferenceError {
    #[error("Path is not supported for EnvVarConfigProvider, invalid value '{0}'")]
    Path(String),
    #[error("Could not read properties from file {}: {source}", path.display())]
    Properties { path: PathBuf, source: io::Error },
    #[error("Could not read file {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the resolved value is larger than {} MiB", FILE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("Could not read {key} of the {kind:?} {path}: {why}")]
    Kubernetes {
        kind: KubernetesObject,
        path: String,
        key: String,
        why: String,
    },
}

impl<'a> Providers<'a> {
    /// Reads `config.providers` and the settings of each provider.
    pub fn from_settings(
        settings: &BTreeMap<String, String>,
        environment: Environment<'a>,
    ) -> Result<Self, SettingError> {
        let names = settings
            .get("config.providers")
            .map(|text| split_list(text))
            .unwrap_or_default();

        let mut by_name = BTreeMap::new();
        for name in names {
            // As in Kafka, a provider without a class is ignored, and references to it are not
            // replaced.
            let Some(class) = settings.get(&format!("config.providers.{name}.class")) else {
                continue;
            };
            let provider = Provider::new(&name, class, settings)?;
            by_name.insert(name, provider);
        }

        Ok(Self {
            by_name,
            environment,
            read: |path| std::fs::read(path),
        })
    }

    /// Replaces all references to configured providers. A reference remains unchanged if its
    /// provider is unknown, or if its target has no value or is not allowed. A failed read is an
    /// error.
    pub fn resolve(&self, value: &str) -> Result<String, ReferenceError> {
        let mut out = String::with_capacity(value.len());
        let mut rest = value;

        while let Some((before, reference, after)) = next_reference(rest) {
            out.push_str(before);
            match self.look_up(reference)? {
                Some(text) => out.push_str(&text),
                None => out.push_str(&format!("${{{reference}}}")),
            }
            // Repeated references to one file would otherwise multiply the size limit of a file.
            if out.len() as u64 > FILE_BYTES_MAX {
                return Err(ReferenceError::TooLarge);
            }
            rest = after;
        }

        out.push_str(rest);
        Ok(out)
    }

    /// Returns the value of `provider:[path:]key`, or `None` if it has none.
    fn look_up(&self, reference: &str) -> Result<Option<String>, ReferenceError> {
        let Some((name, target)) = reference.split_once(':') else {
            return Ok(None);
        };
        let Some(provider) = self.by_name.get(name) else {
            return Ok(None);
        };
        let (path, key) = target.split_once(':').unwrap_or(("", target));

        match provider {
            Provider::Environment { .. } if !path.is_empty() => {
                Err(ReferenceError::Path(path.to_owned()))
            }
            Provider::Environment { allowed } => {
                let is_allowed = allowed
                    .as_ref()
                    .is_none_or(|pattern| pattern.is_match(key) == Ok(true));
                if is_allowed {
                    Ok((self.environment)(key))
                } else {
                    Ok(None)
                }
            }
            Provider::Kubernetes(kind) => match read_kubernetes_entry(*kind, path, key) {
                Ok(value) => Ok(Some(value)),
                Err(why) => Err(ReferenceError::Kubernetes {
                    kind: *kind,
                    path: path.to_owned(),
                    key: key.to_owned(),
                    why,
                }),
            },
            Provider::File { allowed } => match permitted(path, allowed.as_deref()) {
                Some(path) => read_property(&path, key, self.read),
                None => Ok(None),
            },
            Provider::Directory { allowed } => match permitted(path, allowed.as_deref()) {
                Some(path) => read_directory_entry(&path, key, self.read),
                None => Ok(None),
            },
        }
    }
}

impl Provider {
    /// Creates a provider from its settings. The package of the class is ignored.
    fn new(
        name: &str,
        class: &str,
        settings: &BTreeMap<String, String>,
    ) -> Result<Self, SettingError> {
        let key = |key: &str| format!("config.providers.{name}.{key}");
        let paths = || {
            let key = key("param.allowed.paths");
            let text = settings.get(&key);
            text.map(|text| allowed_paths(&key, text)).transpose()
        };

        match class.rsplit('.').next().unwrap_or_default() {
            "EnvVarConfigProvider" => {
                let key = key("param.allowlist.pattern");
                let allowed = settings
                    .get(&key)
                    .map(|text| JavaPattern::whole(text, Limits::NAMES))
                    .transpose()
                    .map_err(|error| SettingError::new(key, format!("invalid pattern: {error}")))?;
                Ok(Self::Environment { allowed })
            }
            "FileConfigProvider" => Ok(Self::File { allowed: paths()? }),
            "DirectoryConfigProvider" => Ok(Self::Directory { allowed: paths()? }),
            "KubernetesSecretConfigProvider" => Ok(Self::Kubernetes(KubernetesObject::Secret)),
            "KubernetesConfigMapConfigProvider" => {
                Ok(Self::Kubernetes(KubernetesObject::ConfigMap))
            }
            "KubernetesNodeConfigProvider" => Ok(Self::Kubernetes(KubernetesObject::Node)),
            _ => {
                let why = format!(
                    "unsupported provider '{class}'; Ottla supports EnvVarConfigProvider, \
                     FileConfigProvider and DirectoryConfigProvider, and those for Kubernetes"
                );
                Err(SettingError::new(key("class"), why))
            }
        }
    }
}

/// Returns a dynamic value of a listener's TLS settings with its references replaced, if it is a
/// secret. Blocks.
pub(super) fn resolve_tls_secret(
    config: &BrokerConfig,
    key: &str,
    value: &str,
) -> Result<String, SettingError> {
    let def = store_key(key).and_then(|base| defs::find(Scope::Broker, base));
    let is_secret = def.is_some_and(|def| def.is_sensitive());
    if !is_secret || next_reference(value).is_none() {
        return Ok(value.to_owned());
    }

    let settings = config
        .raw_values()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    let environment = |name: &str| std::env::var(name).ok();
    let mut providers = Providers::from_settings(&settings, &environment)?;
    // The reference comes from a client, which could name a huge file or a named pipe.
    providers.read = read_bounded;

    providers
        .resolve(value)
        .map_err(|error| SettingError::new(key, error))
}

/// Rejects a secret that authenticates clients if it contains an unresolved reference.
///
/// If the variable in `user_admin="${env:PASSWORD}"` is not defined, the reference stays in the
/// value. Without this check, a client could log in with the literal password `${env:PASSWORD}`.
pub(super) fn check_resolved(
    config: &BrokerConfig,
    key: &str,
    secret: &str,
) -> Result<(), SettingError> {
    let mut rest = secret;
    while let Some((_, reference, after)) = next_reference(rest) {
        if let Some((provider, _)) = reference.split_once(':')
            && config.is_set(&format!("config.providers.{provider}.class"))
        {
            let why = format!(
                "${{{reference}}} has no value, and its text would be the secret. Define the \
                 value, and list {provider} in config.providers"
            );
            return Err(SettingError::new(key, why));
        }
        rest = after;
    }

    Ok(())
}

/// Returns the text before the next `${..}`, its content, and the text after it.
fn next_reference(text: &str) -> Option<(&str, &str, &str)> {
    let (before, from) = text.split_once("${")?;
    let (inside, after) = from.split_once('}')?;
    Some((before, inside, after))
}

/// Parses `allowed.paths`. Each path must be absolute and exist.
fn allowed_paths(key: &str, text: &str) -> Result<Vec<PathBuf>, SettingError> {
    let fail =
        |path: &Path, why: &str| SettingError::new(key, format!("Path {} {why}", path.display()));

    let mut paths = Vec::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let path = normalized(Path::new(item));
        if !path.is_absolute() {
            return Err(fail(&path, "is not absolute"));
        }
        if !path.exists() {
            return Err(fail(&path, "does not exist"));
        }
        paths.push(path);
    }

    Ok(paths)
}

/// Returns the path of a reference if it is within the allowed paths.
fn permitted(path: &str, allowed: Option<&[PathBuf]>) -> Option<PathBuf> {
    if path.is_empty() {
        return None;
    }

    let Some(allowed) = allowed else {
        return Some(PathBuf::from(path));
    };

    // Normalize first, so that `..` cannot lead out of an allowed path.
    let path = normalized(Path::new(path));
    allowed
        .iter()
        .any(|prefix| path.starts_with(prefix))
        .then_some(path)
}

/// Resolves `.` and `..` without accessing the file system.
fn normalized(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                out.pop();
            }
            other => out.push(other),
        }
    }
    out
}

fn read_text(path: &Path, read: ReadFile) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| io::Error::other("the file is not in UTF-8"))
}

/// Returns the value of a key in a properties file. If the key is repeated, the last value applies.
fn read_property(path: &Path, key: &str, read: ReadFile) -> Result<Option<String>, ReferenceError> {
    let text = read_text(path, read);
    let entries = text.and_then(|text| properties::parse(&text).map_err(io::Error::other));
    let entries = entries.map_err(|source| ReferenceError::Properties {
        path: path.to_owned(),
        source,
    })?;

    let entry = entries.into_iter().rfind(|entry| entry.key == key);
    Ok(entry.map(|entry| entry.value))
}

/// Returns an entry of an object. A key with `*`, such as `*.crt`, selects all matching entries,
/// one after the other.
fn read_kubernetes_entry(kind: KubernetesObject, path: &str, key: &str) -> Result<String, String> {
    let read = KUBERNETES
        .get()
        .ok_or("this program cannot access Kubernetes")?;
    let is_selected = |name: &str| match key.split_once('*') {
        Some((start, end)) => name
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => name == key,
    };

    let values: Vec<String> = read(kind, path)?
        .into_iter()
        .filter(|(name, _)| is_selected(name))
        .map(|(_, value)| value)
        .collect();
    if values.is_empty() {
        return Err("it has no such entry".to_owned());
    }

    Ok(values.join("\n"))
}

/// Returns the content of the file with the name `key`, or `None` if there is no such file.
fn read_directory_entry(
    directory: &Path,
    key: &str,
    read: ReadFile,
) -> Result<Option<String>, ReferenceError> {
    let file = directory.join(key);
    // The key must be a file directly in the directory, so that `..` cannot escape from it.
    if file.parent() != Some(directory) || !file.is_file() {
        return Ok(None);
    }

    match read_text(&file, read) {
        Ok(text) => Ok(Some(text)),
        Err(source) => Err(ReferenceError::File { path: file, source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    fn environment(name: &str) -> Option<String> {
        (name == "OTTLA_PORT").then(|| "9192".to_owned())
    }

    #[test]
    fn environment_variables_are_resolved_if_configured() {
        let known = settings(&[
            ("config.providers", "env"),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
        ]);
        let providers = Providers::from_settings(&known, &environment).expect("providers");
        let resolve = |text: &str| providers.resolve(text).expect("resolved");

        assert_eq!(
            resolve("PLAINTEXT://:${env:OTTLA_PORT}!"),
            "PLAINTEXT://:9192!"
        );
        assert_eq!(
            resolve("${env:NOT_SET} ${vault:a:b} ${open"),
            "${env:NOT_SET} ${vault:a:b} ${open"
        );
        assert!(providers.resolve("${env:a/path:OTTLA_PORT}").is_err());

        let none = Providers::from_settings(&settings(&[]), &environment).expect("no providers");
        assert_eq!(
            none.resolve("${env:OTTLA_PORT}").expect("resolved"),
            "${env:OTTLA_PORT}"
        );
    }

    #[test]
    fn dynamic_values_are_resolved_only_if_they_are_secrets() {
        let reference = "${env:PATH}";
        let secret = std::env::var("PATH").expect("a path");
        let providers = [
            ("config.providers", "env"),
            ("config.providers.env.class", "EnvVarConfigProvider"),
        ];

        for (file, key, expected) in [
            (
                &providers[..],
                "listener.name.a.ssl.keystore.password",
                &*secret,
            ),
            (
                &providers[..],
                "listener.name.a.ssl.keystore.type",
                reference,
            ),
            (&[], "listener.name.a.ssl.keystore.password", reference),
        ] {
            let config = crate::test_config::load(file, &[], None).expect("a configuration");
            assert_eq!(
                resolve_tls_secret(&config, key, reference).expect("resolved"),
                expected
            );
        }
    }

    #[test]
    fn an_allowlist_keeps_other_variables_out() {
        let known = settings(&[
            ("config.providers", "env"),
            ("config.providers.env.class", "EnvVarConfigProvider"),
            ("config.providers.env.param.allowlist.pattern", "KAFKA_.*"),
        ]);
        let providers = Providers::from_settings(&known, &environment).expect("providers");
        assert_eq!(
            providers.resolve("${env:OTTLA_PORT}").expect("resolved"),
            "${env:OTTLA_PORT}"
        );
    }

    #[test]
    fn files_and_directories_within_the_allowed_paths() {
        let dir = std::env::temp_dir().join(format!("ottla-providers-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("secrets"), "password = hidden\n").expect("a file");
        let here = dir.to_str().expect("utf-8");

        let known = settings(&[
            ("config.providers", "file, dir"),
            ("config.providers.file.class", "FileConfigProvider"),
            ("config.providers.file.param.allowed.paths", here),
            ("config.providers.dir.class", "DirectoryConfigProvider"),
        ]);
        let providers = Providers::from_settings(&known, &environment).expect("providers");
        let resolve = |text: &str| providers.resolve(text).expect("resolved");

        assert_eq!(
            resolve(&format!("${{file:{here}/secrets:password}}")),
            "hidden"
        );
        assert_eq!(
            resolve("${file:/etc/passwd:root}"),
            "${file:/etc/passwd:root}"
        );
        let escape = format!("${{file:{here}/../../etc/passwd:root}}");
        assert_eq!(resolve(&escape), escape);

        assert_eq!(
            resolve(&format!("${{dir:{here}:secrets}}")),
            "password = hidden\n"
        );
        assert_eq!(
            resolve(&format!("${{dir:{here}:../x}}")),
            format!("${{dir:{here}:../x}}")
        );

        std::fs::remove_dir_all(&dir).expect("removed");
    }

    #[test]
    fn unknown_providers_are_refused() {
        let known = settings(&[
            ("config.providers", "vault"),
            ("config.providers.vault.class", "com.example.Vault"),
        ]);
        let refusal = Providers::from_settings(&known, &environment)
            .err()
            .expect("a refusal");
        assert_eq!(refusal.key, "config.providers.vault.class");
    }
}
