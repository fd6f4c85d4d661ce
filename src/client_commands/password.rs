//! Passwords, read from the terminal without showing them, or from standard input.

use std::io::{IsTerminal as _, stderr, stdin};

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};

use super::CommandError;

/// Reads a new password. At a terminal, it has to be entered twice.
pub fn read_new(user: &str) -> Result<String, CommandError> {
    if !stdin().is_terminal() {
        return read_line();
    }
    let password = ask(&format!("New password of {user}: "))?;
    if ask("Repeat the password: ")? == password {
        Ok(password)
    } else {
        Err(CommandError::Failed(
            "the passwords differ; nothing was changed".to_owned(),
        ))
    }
}

fn ask(prompt: &str) -> Result<String, CommandError> {
    use std::io::Write as _;
    let _hidden = HiddenInput::new()?;
    write!(stderr(), "{prompt}")?;
    read_line()
}

fn read_line() -> Result<String, CommandError> {
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    let password = line.trim_end_matches(['\n', '\r']);
    if password.is_empty() {
        return Err(CommandError::Usage("the password is empty".to_owned()));
    }
    Ok(password.to_owned())
}

/// Turns off the echo of the terminal until it is dropped.
struct HiddenInput {
    before: Termios,
}

impl HiddenInput {
    fn new() -> Result<Self, CommandError> {
        let before = tcgetattr(stdin()).map_err(std::io::Error::from)?;
        let mut hidden = before.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        hidden.local_flags.insert(LocalFlags::ECHONL);
        tcsetattr(stdin(), SetArg::TCSAFLUSH, &hidden).map_err(std::io::Error::from)?;
        Ok(Self { before })
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), SetArg::TCSANOW, &self.before);
    }
}
