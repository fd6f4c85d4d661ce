//! The environment of a pod. The config providers read Secrets, ConfigMaps and the labels of nodes
//! with its service account.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ottla_config::TlsClientSettings;
use ottla_config::providers::KubernetesObject;
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::tls::{StoreLocation, TlsVersion};
use ottla_peers::http_client::{HttpClient, HttpError};
use serde_json::Value;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const HOST: &str = "KUBERNETES_SERVICE_HOST";
/// The network of a new pod may not work at once.
const ATTEMPTS: u32 = 10;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

pub fn is_pod() -> bool {
    std::env::var_os(HOST).is_some()
}

/// Makes `kubectl describe` show why the container has ended. Does nothing outside of a pod.
pub fn write_termination_message(message: &str) {
    if let Ok(mut file) = std::fs::File::options()
        .write(true)
        .open("/dev/termination-log")
    {
        let _ = file.write_all(message.as_bytes());
    }
}

/// Returns the entries of a Secret or a ConfigMap, or the labels of a node. `path` is
/// `[NAMESPACE/]NAME`. Blocks.
pub fn read(kind: KubernetesObject, path: &str) -> Result<BTreeMap<String, String>, String> {
    // The caller may be a thread of a runtime.
    let entries = std::thread::scope(|scope| scope.spawn(|| entries(kind, path)).join());
    let entries = entries.unwrap_or_else(|_| Err(anyhow!("the request panicked")));
    entries.map_err(|error| format!("{error:#}"))
}

fn entries(kind: KubernetesObject, path: &str) -> Result<BTreeMap<String, String>> {
    let namespaced = |resource| -> Result<_> {
        Ok(match path.split_once('/') {
            Some((namespace, name)) => format!("namespaces/{namespace}/{resource}/{name}"),
            None => format!(
                "namespaces/{}/{resource}/{path}",
                account_file("namespace")?
            ),
        })
    };
    let (url, field) = match kind {
        KubernetesObject::Secret => (namespaced("secrets")?, "/data"),
        KubernetesObject::ConfigMap => (namespaced("configmaps")?, "/data"),
        KubernetesObject::Node => (format!("nodes/{path}"), "/metadata/labels"),
    };
    let object = get(&url)?;
    let entries = object
        .pointer(field)
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    // A Secret may also have binary entries, which cannot be the value of a setting.
    let text = |value: &Value| match kind {
        KubernetesObject::Secret => String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok(),
        _ => value.as_str().map(str::to_owned),
    };
    Ok(entries
        .filter_map(|(key, value)| Some((key.clone(), text(value)?)))
        .collect())
}

fn get(path: &str) -> Result<Value> {
    let host = std::env::var(HOST).context("this process does not run in a pod")?;
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };
    let port = std::env::var("KUBERNETES_SERVICE_PORT").unwrap_or_else(|_| "443".to_owned());
    let authorization = format!("Bearer {}", account_file("token")?);
    let tls = TlsClientSettings {
        keystore: None,
        key_password: None,
        revocation_lists: None,
        truststore: Some(StoreLocation::Pem(
            Path::new(SERVICE_ACCOUNT).join("ca.crt"),
        )),
        versions: vec![TlsVersion::Tls12, TlsVersion::Tls13],
        cipher_suites: Vec::new(),
        checks_names: true,
    };
    let location = WebLocation {
        url: format!("https://{host}:{port}/api/v1"),
        tls: Some(Box::new(tls)),
        connect_ms_max: None,
        read_ms_max: None,
    };
    let (client, runtime) = (HttpClient::open(HOST, location)?, super::check::runtime()?);
    let mut attempt = 1;
    loop {
        match runtime.block_on(client.get_below(path, Some(&authorization))) {
            Ok(body) => return Ok(serde_json::from_slice(&body)?),
            Err(HttpError::Status(status)) if status.is_client_error() && status != 429 => {
                return Err(anyhow!(
                    "the Kubernetes API answers {status} for {path}. The service account of the \
                     pod needs the verb get on it"
                ));
            }
            Err(error) if attempt == ATTEMPTS => {
                return Err(error).context("the Kubernetes API is not available");
            }
            Err(_) => attempt += 1,
        }
        std::thread::sleep(RETRY_BACKOFF);
    }
}

fn account_file(name: &str) -> Result<String> {
    let path = Path::new(SERVICE_ACCOUNT).join(name);
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
