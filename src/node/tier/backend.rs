//! Builds the `object_store` client for S3, GCS, Azure or a file system.
//!
//! The *plugin* is Aiven's `RemoteStorageManager` for Apache Kafka, whose `rsm.config.` settings
//! Ottla accepts. They take precedence over the environment variables of the cloud's tools.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, AwsCredential, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::{ClientConfigKey, CredentialProvider, ObjectStore, RetryConfig};
use ottla_config::SettingError;
use ottla_config::tiered::{Backend, PluginSettings};
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;

use crate::http::Connector;
use crate::signing::YieldingSha256;

/// Time after which a file with credentials is read again.
const CREDENTIALS_TTL: Duration = Duration::from_secs(10);

/// Creates a client without sending a request. Blocks.
///
/// The outer error names an invalid setting. The inner one is the reason why the client cannot be
/// built, which the caller attributes to a setting.
pub fn open(
    backend: &Backend,
    settings: &PluginSettings<'_>,
) -> Result<Result<Arc<dyn ObjectStore>, String>, SettingError> {
    // The HTTP client uses the default provider of the process. The call fails if one is installed
    // already.
    let _ = ottla_security::tls::cryptography().install_default();

    // The tasks and the readers repeat failed operations themselves, and report them. A transfer on
    // a slow link can fail late, so its duration must not prevent the next attempt.
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(3600),
        ..RetryConfig::default()
    };

    let store = match backend {
        Backend::S3 { bucket } => {
            let builder = s3(bucket, settings)?
                .with_http_connector(Connector)
                .with_retry(retry);
            into_shared(builder.build())
        }
        Backend::Gcs { bucket } => {
            let builder = gcs(settings)
                .with_http_connector(Connector)
                .with_bucket_name(bucket)
                .with_retry(retry);
            into_shared(builder.build())
        }
        Backend::Azure { container } => {
            let builder = azure(settings)
                .with_http_connector(Connector)
                .with_container_name(container)
                .with_retry(retry);
            into_shared(builder.build())
        }
        Backend::FileSystem { root, creates_root } => file_system(root, *creates_root),
    };
    Ok(store)
}

fn into_shared(
    store: object_store::Result<impl ObjectStore>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let store = store.map_err(|error| error.to_string())?;
    Ok(Arc::new(store))
}

fn file_system(root: &Path, creates_root: bool) -> Result<Arc<dyn ObjectStore>, String> {
    if creates_root && let Err(error) = std::fs::create_dir_all(root) {
        return Err(format!("cannot create {}: {error}", root.display()));
    }

    let store = LocalFileSystem::new_with_prefix(root)
        .map(|store| store.with_fsync(true).with_automatic_cleanup(true));
    into_shared(store)
}

fn s3(bucket: &str, settings: &PluginSettings<'_>) -> Result<AmazonS3Builder, SettingError> {
    // Not all compatible stores have DeleteObjects. An endpoint with `http://` is always the
    // operator's explicit choice.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_allow_http(true);

    for (name, key) in [
        ("storage.s3.region", S3Key::Region),
        ("storage.s3.endpoint.url", S3Key::S3Endpoint),
        ("storage.aws.access.key.id", S3Key::AccessKeyId),
        ("storage.aws.secret.access.key", S3Key::SecretAccessKey),
        ("storage.aws.session.token", S3Key::Token),
    ] {
        if let Some(value) = settings.get(name) {
            builder = builder.with_config(key, value);
        }
    }

    builder = with_profile(builder).with_crypto_provider(Arc::new(YieldingSha256));
    if let Some(path) = settings.get("storage.aws.credentials.file") {
        builder = builder.with_credentials(CredentialsFile::new(path.into(), None));
    }

    // With a custom endpoint, the bucket is always a part of the path. On AWS, it goes into the
    // host name by default, unless it contains a dot, which the wildcard certificate of S3 does not
    // match.
    if !is_any_set(&builder, [S3Key::Endpoint, S3Key::S3Endpoint]) {
        let uses_path = settings
            .flag("storage.s3.path.style.access.enabled")?
            .unwrap_or(bucket.contains('.'));
        builder = builder.with_virtual_hosted_style_request(!uses_path);
    }

    if settings.flag("storage.aws.certificate.check.enabled")? == Some(false) {
        builder = builder.with_config(
            S3Key::Client(ClientConfigKey::AllowInvalidCertificates),
            "true",
        );
    }
    if settings.flag("storage.aws.checksum.check.enabled")? == Some(true) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    Ok(builder)
}

/// Adds the values of the profile in the files of the AWS command line, unless they are set
/// already.
fn with_profile(mut builder: AmazonS3Builder) -> AmazonS3Builder {
    let profile = std::env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    // The config file prefixes the section of a named profile. The credentials file does not.
    let section = if profile == "default" {
        profile.clone()
    } else {
        format!("profile {profile}")
    };

    if let Some(path) = aws_file("AWS_CONFIG_FILE", "config") {
        let config = read_section(&path, Some(&section));
        for (name, key) in [("region", S3Key::Region), ("endpoint_url", S3Key::Endpoint)] {
            if let Some(value) = config.get(name)
                && builder.get_config_value(&key).is_none()
            {
                builder = builder.with_config(key, value);
            }
        }
    }

    let has_credentials = is_any_set(&builder, [S3Key::AccessKeyId, S3Key::WebIdentityTokenFile]);
    if !has_credentials
        && let Some(path) = aws_file("AWS_SHARED_CREDENTIALS_FILE", "credentials")
        && read_section(&path, Some(&profile)).contains_key("aws_access_key_id")
    {
        builder = builder.with_credentials(CredentialsFile::new(path, Some(profile)));
    }

    builder
}

fn is_any_set(builder: &AmazonS3Builder, keys: [S3Key; 2]) -> bool {
    keys.iter()
        .any(|key| builder.get_config_value(key).is_some())
}

fn gcs(settings: &PluginSettings<'_>) -> GoogleCloudStorageBuilder {
    let keys = [
        ("storage.gcs.endpoint.url", GoogleConfigKey::BaseUrl),
        (
            "storage.gcs.credentials.json",
            GoogleConfigKey::ServiceAccountKey,
        ),
        (
            "storage.gcs.credentials.path",
            GoogleConfigKey::ApplicationCredentials,
        ),
    ];

    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_config(GoogleConfigKey::Client(ClientConfigKey::AllowHttp), "true");
    for (name, key) in keys {
        if let Some(value) = settings.get(name) {
            builder = builder.with_config(key, value);
        }
    }

    builder
}

fn azure(settings: &PluginSettings<'_>) -> MicrosoftAzureBuilder {
    let environment_value = std::env::var("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
    let connection_string = settings
        .get("storage.azure.connection.string")
        .unwrap_or(&environment_value);
    let connection_fields: HashMap<_, _> = connection_string
        .split(';')
        .filter_map(|part| part.split_once('='))
        .collect();

    // Each row has a setting of the plugin, the field of the connection string that it overrides,
    // and the key of the client.
    let keys = [
        (
            "storage.azure.account.name",
            "AccountName",
            AzureConfigKey::AccountName,
        ),
        (
            "storage.azure.account.key",
            "AccountKey",
            AzureConfigKey::AccessKey,
        ),
        (
            "storage.azure.sas.token",
            "SharedAccessSignature",
            AzureConfigKey::SasKey,
        ),
        (
            "storage.azure.endpoint.url",
            "BlobEndpoint",
            AzureConfigKey::Endpoint,
        ),
    ];

    let mut builder = MicrosoftAzureBuilder::from_env().with_allow_http(true);
    for (name, field, key) in keys {
        if let Some(value) = settings.get(name).or(connection_fields.get(field).copied()) {
            builder = builder.with_config(key, value);
        }
    }

    builder
}

/// Returns the path of a file of the AWS command line.
fn aws_file(variable: &str, name: &str) -> Option<PathBuf> {
    match std::env::var_os(variable) {
        Some(path) => Some(path.into()),
        None => Some(std::env::home_dir()?.join(".aws").join(name)),
    }
}

/// Returns the entries of a section of an INI file. Without `section`, returns those before the
/// first header, which is all of a Java properties file. An unreadable file has none. Blocks.
fn read_section(path: &Path, section: Option<&str>) -> HashMap<String, String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();

    let mut current_section = None;
    let mut entries = HashMap::new();
    for line in text.lines().map(str::trim) {
        let header = line
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        if let Some(name) = header {
            current_section = Some(name.trim());
        } else if current_section == section
            && let Some((key, value)) = line.split_once('=')
        {
            // A property such as `rsm.config.storage.aws.access.key.id` gets the name that it has
            // in an INI file.
            let key = key
                .trim()
                .trim_start_matches("rsm.config.storage.")
                .replace('.', "_");

            // Java escapes `=` when it writes a properties file, as in the padding of a token.
            entries.insert(key, value.trim().replace("\\=", "="));
        }
    }

    entries
}

/// Returns `None` if the file has no access key, or cannot be read. Blocks.
fn read_credential(path: &Path, profile: Option<&str>) -> Option<AwsCredential> {
    let mut entries = read_section(path, profile);
    Some(AwsCredential {
        key_id: entries.remove("aws_access_key_id")?,
        secret_key: entries.remove("aws_secret_access_key")?,
        token: entries.remove("aws_session_token"),
    })
}

/// AWS credentials that another program renews in a file.
#[derive(Debug)]
struct CredentialsFile {
    path: PathBuf,
    /// The section in a credentials file of the AWS command line. `None` for a properties file.
    profile: Option<String>,
    /// The time at which the file was last read, and its credentials.
    cached: Mutex<Option<(Instant, Arc<AwsCredential>)>>,
}

impl CredentialsFile {
    fn new(path: PathBuf, profile: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            path,
            profile,
            cached: Mutex::new(None),
        })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let cached = self.cached.lock().clone();
        if let Some((read_at, credential)) = cached
            && read_at.elapsed() < CREDENTIALS_TTL
        {
            return Ok(credential);
        }

        let path = self.path.clone();
        let profile = self.profile.clone();
        let read = spawn_blocking(move || read_credential(&path, profile.as_deref())).await?;
        let Some(credential) = read else {
            let why = format!(
                "{} has no access key, or cannot be read",
                self.path.display()
            );
            return Err(object_store::Error::Generic {
                store: "S3",
                source: why.into(),
            });
        };

        let credential = Arc::new(credential);
        *self.cached.lock() = Some((Instant::now(), credential.clone()));

        Ok(credential)
    }
}
