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
/// The only client error of HTTP that is retried.
const TOO_MANY_REQUESTS: u16 = 429;

pub fn is_pod() -> bool {
    std::env::var_os(HOST).is_some()
}

/// Makes `kubectl describe` show why the container has ended. Does nothing outside of a pod.
pub fn write_termination_message(message: &str) {
    let opened = std::fs::File::options()
        .write(true)
        .open("/dev/termination-log");
    if let Ok(mut file) = opened {
        let _ = file.write_all(message.as_bytes());
    }
}

/// Returns the entries of a Secret or a ConfigMap, or the labels of a node. `path` is
/// `[NAMESPACE/]NAME`. Blocks.
pub fn read(kind: KubernetesObject, path: &str) -> Result<BTreeMap<String, String>, String> {
    // The caller may be a thread of a runtime, on which `block_on` would panic.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .spawn_scoped(scope, || entries(kind, path))
            .map_err(|error| format!("failed to start a thread: {error}"))?;
        match thread.join() {
            Ok(entries) => entries.map_err(|error| format!("{error:#}")),
            Err(_) => Err("the request panicked".to_owned()),
        }
    })
}

fn entries(kind: KubernetesObject, path: &str) -> Result<BTreeMap<String, String>> {
    let (url, field) = match kind {
        KubernetesObject::Secret => (namespaced_url("secrets", path)?, "/data"),
        KubernetesObject::ConfigMap => (namespaced_url("configmaps", path)?, "/data"),
        KubernetesObject::Node => (format!("nodes/{path}"), "/metadata/labels"),
    };
    let object = get(&url)?;

    let Some(fields) = object.pointer(field).and_then(Value::as_object) else {
        return Ok(BTreeMap::new());
    };
    let entries = fields
        .iter()
        .filter_map(|(key, value)| Some((key.clone(), entry_text(kind, value)?)));
    Ok(entries.collect())
}

/// Returns the relative URL of the object `[NAMESPACE/]NAME`. The default is the namespace of the
/// pod.
fn namespaced_url(resource: &str, path: &str) -> Result<String> {
    if let Some((namespace, name)) = path.split_once('/') {
        return Ok(format!("namespaces/{namespace}/{resource}/{name}"));
    }

    let namespace = account_file("namespace")?;
    Ok(format!("namespaces/{namespace}/{resource}/{path}"))
}

/// Returns `None` for the binary entries of a Secret, which cannot be the value of a setting.
fn entry_text(kind: KubernetesObject, value: &Value) -> Option<String> {
    let text = value.as_str()?;
    match kind {
        KubernetesObject::Secret => String::from_utf8(STANDARD.decode(text).ok()?).ok(),
        _ => Some(text.to_owned()),
    }
}

/// Requests an object from the Kubernetes API, and retries while the API is unavailable. Blocks.
fn get(path: &str) -> Result<Value> {
    let location = api_location()?;
    let authorization = format!("Bearer {}", account_file("token")?);
    let client = HttpClient::open(HOST, location)?;
    let runtime = super::check::runtime()?;

    let mut attempt = 1;
    loop {
        match runtime.block_on(client.get_below(path, Some(&authorization))) {
            Ok(body) => return Ok(serde_json::from_slice(&body)?),
            Err(HttpError::Status(status))
                if status.is_client_error() && status != TOO_MANY_REQUESTS =>
            {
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

/// Returns the URL of the Kubernetes API, and the TLS settings that trust its certificate.
fn api_location() -> Result<WebLocation> {
    let host = std::env::var(HOST).context("this process does not run in a pod")?;
    let is_ipv6 = host.contains(':');
    let host = if is_ipv6 { format!("[{host}]") } else { host };
    let port = std::env::var("KUBERNETES_SERVICE_PORT").unwrap_or_else(|_| "443".to_owned());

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

    Ok(WebLocation {
        url: format!("https://{host}:{port}/api/v1"),
        tls: Some(Box::new(tls)),
        connect_ms_max: None,
        read_ms_max: None,
    })
}

/// Reads a file of the pod's service account.
fn account_file(name: &str) -> Result<String> {
    let path = Path::new(SERVICE_ACCOUNT).join(name);
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
