//! Explanations for operating system errors at startup.

use std::error::Error;
use std::io;

use anyhow::anyhow;

/// Adds advice to an error for missing permissions and read-only file systems. [`super::full_disk`]
/// explains full disks.
pub fn explain(error: impl Error + Send + Sync + 'static) -> anyhow::Error {
    let error = anyhow::Error::new(error);
    let cause = error
        .chain()
        .find_map(|cause| cause.downcast_ref::<io::Error>());

    match cause.and_then(|cause| advice(cause.kind())) {
        Some(advice) => anyhow!("{error}. {advice}"),
        None => error,
    }
}

fn advice(kind: io::ErrorKind) -> Option<String> {
    match kind {
        io::ErrorKind::PermissionDenied => {
            let user = ottla_base::platform::user_id();
            Some(format!(
                "Ottla runs as user {user}: start it as the owner of the directory, or change the \
                 owner with chown"
            ))
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            Some("Mount the file system with write access".to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ottla_broker::BrokerError;

    use super::*;

    #[test]
    fn a_missing_permission_is_explained_however_deep_the_error_is() {
        let denied = BrokerError::Thread(io::ErrorKind::PermissionDenied.into());
        let text = explain(denied).to_string();
        assert!(text.contains("start it as the owner"), "{text}");

        let other = BrokerError::Thread(io::ErrorKind::WouldBlock.into());
        let text = other.to_string();
        assert_eq!(explain(other).to_string(), text);
    }
}
