//! Passwords, read from the terminal without showing them, or from standard input.

use std::io::{IsTerminal as _, stdin};
use std::path::Path;

use super::CommandError;

/// Reads a new password. At a terminal, it has to be entered twice.
pub fn read_new(user: &str) -> Result<String, CommandError> {
    if !stdin().is_terminal() {
        return read_line();
    }

    let password = ask(&format!("New password of {user}: "))?;
    let repeated = ask("Repeat the password: ")?;
    if repeated != password {
        return Err(CommandError::Failed(
            "the passwords differ; nothing was changed".to_owned(),
        ));
    }
    Ok(password)
}

/// Reads a password from the first line of a file.
pub fn read_file(path: &Path) -> Result<String, CommandError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| CommandError::Usage(format!("cannot read {}: {error}", path.display())))?;
    not_empty(text.lines().next().unwrap_or_default())
}

fn ask(prompt: &str) -> Result<String, CommandError> {
    not_empty(&rpassword::prompt_password(prompt)?)
}

fn read_line() -> Result<String, CommandError> {
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    not_empty(line.trim_end_matches(['\n', '\r']))
}

fn not_empty(password: &str) -> Result<String, CommandError> {
    if password.is_empty() {
        return Err(CommandError::Usage("the password is empty".to_owned()));
    }
    Ok(password.to_owned())
}
