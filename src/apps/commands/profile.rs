//! Profiles: files with the client settings of a cluster, `~/.config/ottla/NAME.properties`.

use std::path::PathBuf;
use std::{env, fs};

use super::CommandError;

const DEFAULT: &str = "default";
const EXTENSION: &str = "properties";

/// Returns the file of a profile.
pub fn find(name: &str) -> Result<PathBuf, CommandError> {
    let file = file(name).filter(|file| file.is_file());
    file.ok_or_else(|| {
        let directory = directory().unwrap_or_default();
        let advice = match names() {
            names if names.is_empty() => {
                let file = directory.join(format!("{name}.{EXTENSION}"));
                format!("create {} with bootstrap.servers=HOST:PORT", file.display())
            }
            names => format!("{} has: {}", directory.display(), names.join(", ")),
        };
        CommandError::Usage(format!("there is no profile '{name}'; {advice}"))
    })
}

/// Returns the file of the profile that applies if none is selected.
pub fn find_default() -> Option<PathBuf> {
    file(DEFAULT).filter(|file| file.is_file())
}

/// Returns the names of all profiles.
pub fn names() -> Vec<String> {
    let entries = directory().and_then(|directory| fs::read_dir(directory).ok());
    let files = entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let files = files.filter(|file| {
        file.extension()
            .is_some_and(|extension| extension == EXTENSION)
    });
    let mut names: Vec<String> = files
        .filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()))
        .collect();
    names.sort();
    names
}

fn file(name: &str) -> Option<PathBuf> {
    Some(directory()?.join(format!("{name}.{EXTENSION}")))
}

fn directory() -> Option<PathBuf> {
    let path = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    // The XDG specification requires relative paths to be ignored.
    let config = path("XDG_CONFIG_HOME").filter(|path| path.is_absolute());
    Some(
        config
            .or_else(|| Some(path("HOME")?.join(".config")))?
            .join("ottla"),
    )
}
