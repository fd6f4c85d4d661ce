//! Profiles: files with the client settings of a cluster, `~/.config/ottla/NAME.properties`.

use std::path::PathBuf;
use std::{env, fs};

use super::CommandError;

const DEFAULT: &str = "default";
const EXTENSION: &str = "properties";

/// Returns the file of a profile. If it does not exist, the error lists the other profiles.
pub fn find(name: &str) -> Result<PathBuf, CommandError> {
    if let Some(file) = existing_file(name) {
        return Ok(file);
    }

    let directory = directory().unwrap_or_default();
    let names = names();
    let advice = if names.is_empty() {
        let file = directory.join(format!("{name}.{EXTENSION}"));
        format!("create {} with bootstrap.servers=HOST:PORT", file.display())
    } else {
        format!("{} has: {}", directory.display(), names.join(", "))
    };
    Err(CommandError::Usage(format!(
        "there is no profile '{name}'; {advice}"
    )))
}

/// Returns the file of the profile that applies if none is selected.
pub fn find_default() -> Option<PathBuf> {
    existing_file(DEFAULT)
}

/// Returns the names of all profiles.
pub fn names() -> Vec<String> {
    let Some(Ok(entries)) = directory().map(fs::read_dir) else {
        return Vec::new();
    };

    let mut names: Vec<String> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|file| file.extension() == Some(EXTENSION.as_ref()))
        .filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()))
        .collect();
    names.sort();
    names
}

fn existing_file(name: &str) -> Option<PathBuf> {
    let file = directory()?.join(format!("{name}.{EXTENSION}"));
    file.is_file().then_some(file)
}

/// Returns the directory of the profiles, or `None` if the environment names no home directory.
fn directory() -> Option<PathBuf> {
    let path_variable = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };

    // The XDG specification requires relative paths to be ignored.
    let config_home = match path_variable("XDG_CONFIG_HOME") {
        Some(path) if path.is_absolute() => path,
        _ => path_variable("HOME")?.join(".config"),
    };
    Some(config_home.join("ottla"))
}
