//! Config providers: replaces `${provider:path:key}` in the values of `server.properties` before
//! they are parsed (KIP-297).
//!
//! Three of Kafka's providers are supported: environment variables, a properties file, and a
//! directory of files. So are Strimzi's providers for Secrets and ConfigMaps, and
//! `ottla.KubernetesNodeConfigProvider` for the labels of a node. They are only used if
//! `config.providers` in the file names them. Of the dynamic values, only the secrets of TLS may
//! refer to them. Other values appear in responses and errors, so a client could read any file of
//! the node.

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

pub(super) struct Providers<'a> {
    by_name: BTreeMap<String, Provider>,
    environment: Environment<'a>,
    read: ReadFile,
}

type ReadFile = fn(&Path) -> io::Result<Vec<u8>>;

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
    #[error("Could not read properties from file {}: {source}", .path.display())]
    Properties { path: PathBuf, source: io::Error },
    #[error("Could not read file {}: {source}", .path.display())]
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
        // As in Kafka, a provider without a class is ignored, and references to it are not
        // replaced.
        let has_class =
            |name: &String| settings.contains_key(&format!("config.providers.{name}.class"));
        for name in names.into_iter().filter(has_class) {
            let provider = Provider::new(&name, settings)?;
            by_name.insert(name, provider);
        }
        Ok(Self {
            by_name,
            environment,
            read: |path| std::fs::read(path),
        })
    }

    /// Replaces all references to configured providers. References that cannot be resolved remain
    /// unchanged.
    pub fn resolve(&self, value: &str) -> Result<String, ReferenceError> {
        let mut out = String::with_capacity(value.len());
        let mut rest = value;
        while let Some((before, reference, after)) = next_reference(rest) {
            out.push_str(before);
            match self.look_up(reference)? {
                Some(text) => out.push_str(&text),
                None => out.push_str(&format!("${{{reference}}}")),
            }
            if out.len() as u64 > FILE_BYTES_MAX {
                return Err(ReferenceError::TooLarge);
            }
            rest = after;
        }
        out.push_str(rest);
        Ok(out)
    }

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
                let may_read = allowed
                    .as_ref()
                    .is_none_or(|pattern| pattern.is_match(key) == Ok(true));
                Ok(may_read.then(|| (self.environment)(key)).flatten())
            }
            Provider::Kubernetes(kind) => {
                entry_of(*kind, path, key)
                    .map(Some)
                    .map_err(|why| ReferenceError::Kubernetes {
                        kind: *kind,
                        path: path.to_owned(),
                        key: key.to_owned(),
                        why,
                    })
            }
            Provider::File { allowed } => match permitted(path, allowed.as_deref()) {
                Some(path) => property_of(&path, key, self.read),
                None => Ok(None),
            },
            Provider::Directory { allowed } => match permitted(path, allowed.as_deref()) {
                Some(path) => content_of(&path, key, self.read),
                None => Ok(None),
            },
        }
    }
}

impl Provider {
    fn new(name: &str, settings: &BTreeMap<String, String>) -> Result<Self, SettingError> {
        let key = |key: &str| format!("config.providers.{name}.{key}");
        let paths = || {
            let key = key("param.allowed.paths");
            let text = settings.get(&key);
            text.map(|text| allowed_paths(&key, text)).transpose()
        };
        let class = settings.get(&key("class")).map_or("", String::as_str);
        match class.rsplit('.').next().unwrap_or_default() {
            "EnvVarConfigProvider" => {
                let key = key("param.allowlist.pattern");
                let pattern = settings
                    .get(&key)
                    .map(|text| JavaPattern::whole(text, Limits::NAMES));
                let allowed = pattern.transpose();
                Ok(Self::Environment {
                    allowed: allowed.map_err(|error| {
                        SettingError::new(key, format!("invalid pattern: {error}"))
                    })?,
                })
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
    if !def.is_some_and(|def| def.is_sensitive()) || next_reference(value).is_none() {
        return Ok(value.to_owned());
    }
    let settings = config
        .raw_values()
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let environment = |name: &str| std::env::var(name).ok();
    let providers = Providers {
        read: read_bounded,
        ..Providers::from_settings(&settings.collect(), &environment)?
    };
    providers
        .resolve(value)
        .map_err(|error| SettingError::new(key, error))
}

/// Rejects a secret with which clients are verified if a provider has not resolved a reference in
/// it. The text of the reference would be the secret.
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

fn allowed_paths(key: &str, text: &str) -> Result<Vec<PathBuf>, SettingError> {
    let fail =
        |path: &Path, why: &str| SettingError::new(key, format!("Path {} {why}", path.display()));
    let read = |item: &str| {
        let path = normalized(Path::new(item));
        match (path.is_absolute(), path.exists()) {
            (false, _) => Err(fail(&path, "is not absolute")),
            (true, false) => Err(fail(&path, "does not exist")),
            (true, true) => Ok(path),
        }
    };
    text.split(',')
        .filter(|item| !item.is_empty())
        .map(read)
        .collect()
}

fn permitted(path: &str, allowed: Option<&[PathBuf]>) -> Option<PathBuf> {
    if path.is_empty() {
        return None;
    }
    let Some(allowed) = allowed else {
        return Some(PathBuf::from(path));
    };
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

fn text_of(path: &Path, read: ReadFile) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| io::Error::other("the file is not in UTF-8"))
}

fn property_of(path: &Path, key: &str, read: ReadFile) -> Result<Option<String>, ReferenceError> {
    let text = text_of(path, read);
    let entries = text.and_then(|text| properties::parse(&text).map_err(io::Error::other));
    let entries = entries.map_err(|source| ReferenceError::Properties {
        path: path.to_owned(),
        source,
    })?;
    Ok(entries
        .into_iter()
        .rev()
        .find(|entry| entry.key == key)
        .map(|entry| entry.value))
}

/// Returns an entry of an object. A key with `*`, such as `*.crt`, selects all matching entries,
/// one after the other.
fn entry_of(kind: KubernetesObject, path: &str, key: &str) -> Result<String, String> {
    let read = KUBERNETES
        .get()
        .ok_or("this program cannot access Kubernetes")?;
    let is_selected = |name: &str| match key.split_once('*') {
        Some((start, end)) => name
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => name == key,
    };
    let entries = read(kind, path)?
        .into_iter()
        .filter(|(name, _)| is_selected(name));
    let joined = entries
        .map(|(_, value)| value)
        .reduce(|all, value| all + "\n" + &value);
    joined.ok_or_else(|| "it has no such entry".to_owned())
}

fn content_of(
    directory: &Path,
    key: &str,
    read: ReadFile,
) -> Result<Option<String>, ReferenceError> {
    let file = directory.join(key);
    // The key must be a file directly in the directory, so that `..` cannot escape from it.
    if file.parent() != Some(directory) || !file.is_file() {
        return Ok(None);
    }
    let text = text_of(&file, read);
    text.map(Some)
        .map_err(|source| ReferenceError::File { path: file, source })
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
        let (reference, secret) = ("${env:PATH}", std::env::var("PATH").expect("a path"));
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
