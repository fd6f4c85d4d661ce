//! Feature levels of a new cluster.

use ottla_metadata::MetadataVersion;
use ottla_metadata::features::{KRAFT_VERSION, METADATA_VERSION, SUPPORTED, SupportedFeature};

use super::{FormatError, FormatOptions};

/// The `kraft.version` level that stores the voters in the log (KIP-853).
pub const KRAFT_VERSION_MAX: i16 = 1;

/// The selected level of every feature that this build supports.
pub struct Levels {
    pub metadata_version: MetadataVersion,
    kraft_version: i16,
    /// All other features, in the order of [`SUPPORTED`].
    others: Vec<(&'static str, i16)>,
}

impl Levels {
    /// Selects the requested level of each feature, or its default for the `metadata.version`.
    pub fn choose(options: &FormatOptions) -> Result<Self, FormatError> {
        check_names(options)?;
        let metadata_version = metadata_version(options)?;

        let features = SUPPORTED
            .iter()
            .filter(|feature| feature.name != METADATA_VERSION && feature.name != KRAFT_VERSION);
        let mut others = Vec::new();
        for feature in features {
            let SupportedFeature { name, min, max, .. } = *feature;
            let default = feature.default_level(metadata_version);
            let level = requested_level(options, name).unwrap_or(default);
            if !(min..=max).contains(&level) {
                return Err(FormatError::Levels(format!(
                    "No feature {name} with level {level}: it is supported from {min} to {max}."
                )));
            }
            others.push((name, level));
        }

        Ok(Self {
            metadata_version,
            kraft_version: kraft_version(options)?,
            others,
        })
    }

    /// Returns the levels that are written as records: `metadata.version` first, then the features
    /// that are not at level 0. `kraft.version` has no such record; it is stored in the header of
    /// snapshots.
    pub fn finalized(&self) -> impl Iterator<Item = (String, i16)> {
        let first = std::iter::once((METADATA_VERSION, self.metadata_version.0));
        let others = self.others.iter().copied().filter(|(_, level)| *level != 0);
        first
            .chain(others)
            .map(|(name, level)| (name.to_owned(), level))
    }

    /// Returns the finalized levels, followed by `kraft.version`.
    pub fn all(&self) -> impl Iterator<Item = (String, i16)> {
        let kraft_version = (KRAFT_VERSION.to_owned(), self.kraft_version);
        self.finalized().chain([kraft_version])
    }
}

fn requested_level(options: &FormatOptions, name: &str) -> Option<i16> {
    options
        .features
        .iter()
        .find(|(feature, _)| feature == name)
        .map(|(_, level)| *level)
}

/// Rejects features that this build does not know.
fn check_names(options: &FormatOptions) -> Result<(), FormatError> {
    let is_supported = |name: &str| SUPPORTED.iter().any(|feature| feature.name == name);
    let Some((name, _)) = options
        .features
        .iter()
        .find(|(name, _)| !is_supported(name))
    else {
        return Ok(());
    };

    let mut supported: Vec<&str> = SUPPORTED
        .iter()
        .map(|feature| feature.name)
        .filter(|name| *name != METADATA_VERSION)
        .collect();
    supported.sort_unstable();
    let supported = supported.join(", ");
    Err(FormatError::Levels(format!(
        "Unsupported feature: {name}. Supported features are: {supported}"
    )))
}

/// Returns the version from `--release-version` or `--feature metadata.version`, or the latest one.
fn metadata_version(options: &FormatOptions) -> Result<MetadataVersion, FormatError> {
    let level = requested_level(options, METADATA_VERSION).map(|level| level.to_string());
    let text = match (&options.release_version, &level) {
        (Some(_), Some(_)) => {
            return Err(FormatError::Levels(
                "Use either --release-version or --feature metadata.version, not both.".to_owned(),
            ));
        }
        (Some(text), None) | (None, Some(text)) => text,
        (None, None) => return Ok(MetadataVersion::LATEST),
    };

    MetadataVersion::parse(text).ok_or_else(|| {
        let supported: Vec<String> = MetadataVersion::RANGE
            .map(|level| MetadataVersion(level).to_string())
            .collect();
        let supported = supported.join(", ");
        FormatError::Levels(format!(
            "Unknown metadata.version '{text}'. Supported metadata.version are: {supported}"
        ))
    })
}

/// Derives `kraft.version` from where the voters are stored. An explicitly requested level that
/// contradicts this is rejected.
fn kraft_version(options: &FormatOptions) -> Result<i16, FormatError> {
    let required = if options.is_dynamic_quorum {
        KRAFT_VERSION_MAX
    } else {
        0
    };

    match requested_level(options, KRAFT_VERSION) {
        Some(level) if level != required && options.is_dynamic_quorum => {
            Err(FormatError::Levels(format!(
                "kraft.version {level} cannot be combined with --standalone, \
                 --initial-controllers or --no-initial-controllers, which require {required}."
            )))
        }
        Some(level) if level != required => Err(FormatError::Levels(format!(
            "kraft.version {level} requires voters in the metadata log: remove \
             controller.quorum.voters and use --standalone, --initial-controllers or \
             --no-initial-controllers."
        ))),
        _ => Ok(required),
    }
}
