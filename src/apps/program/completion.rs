//! Shell completion, including the names of topics, groups and profiles.
//!
//! The script for a shell passes the words before the cursor to `ottla complete`, which prints the
//! candidates.

use std::ffi::{OsStr, OsString};
use std::io::{Write as _, stdout};
use std::process::ExitCode;

use clap::{Arg, CommandFactory as _, ValueEnum};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate, complete as find_candidates};
use ottla_commands::{NameKind, names};

use super::Cli;

#[derive(clap::Args)]
pub(super) struct Completion {
    shell: Shell,
}

#[derive(clap::Args)]
pub(super) struct Complete {
    shell: Shell,
    /// Words up to the cursor, with the name of the program.
    #[arg(last = true)]
    words: Vec<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// `$2` is the part of the current word before the cursor. No space is added after a directory, so
/// that the user can continue the path. The second `complete` is for versions of bash without
/// `nosort`.
const BASH: &str = r#"# Add this line to ~/.bashrc: source <(ottla completion bash)
_ottla() {
    local IFS=$'\n'
    COMPREPLY=($(ottla complete bash -- "${COMP_WORDS[@]:0:COMP_CWORD}" "$2" 2>/dev/null))
    if [[ ${COMPREPLY-} == */ ]]; then
        compopt -o nospace 2>/dev/null
    fi
}
complete -o nosort -F _ottla ottla 2>/dev/null || complete -F _ottla ottla
"#;

/// Splits the output into lines with `(@f)`. Candidates that end with a slash are directories, and
/// are added with an empty suffix instead of a space. The last `if` distinguishes a script that zsh
/// autoloads as the function `_ottla` from one that is sourced.
const ZSH: &str = r#"#compdef ottla
# Add this line to ~/.zshrc, after compinit: source <(ottla completion zsh)
_ottla() {
    local -a candidates
    candidates=("${(@f)$(ottla complete zsh -- "${(@)words[1,CURRENT-1]}" "$PREFIX" 2>/dev/null)}")
    local -a directories=("${(@M)candidates:#*/}") others=("${(@)candidates:#(|*/)}")
    (( $#others )) && _describe -V ottla others
    (( $#directories )) && _describe -V directory directories -S ''
}
if [[ $funcstack[1] == _ottla ]]; then
    _ottla "$@"
else
    compdef _ottla ottla
fi
"#;

const FISH: &str = concat!(
    "# Run this command once: ottla completion fish > ~/.config/fish/completions/ottla.fish\n",
    "complete --command ottla --no-files --keep-order --arguments '(ottla complete fish -- ",
    "(commandline --current-process --tokenize --cut-at-cursor) ",
    "(commandline --current-token --cut-at-cursor) 2>/dev/null)'\n",
);

pub(super) fn print_script(arguments: &Completion) -> ExitCode {
    let script = match arguments.shell {
        Shell::Bash => BASH,
        Shell::Zsh => ZSH,
        Shell::Fish => FISH,
    };
    print(script)
}

/// Prints the candidates for the last word, one per line.
pub(super) fn complete(arguments: Complete) -> ExitCode {
    let shell = arguments.shell;
    let (words, kept_prefix_bytes) = if shell == Shell::Bash {
        join_words(arguments.words)
    } else {
        (arguments.words, 0)
    };
    let Some(current_word) = words.last().cloned() else {
        return ExitCode::FAILURE;
    };

    let mut command = with_names(Cli::command(), &words);
    let directory = std::env::current_dir().ok();
    let current_index = words.len() - 1;
    let candidates = find_candidates(&mut command, words, current_index, directory.as_deref())
        .unwrap_or_default();

    // Offer options only after the user has typed a dash.
    let offers_options = is_option(&current_word);
    let lines: String = candidates
        .iter()
        .filter(|candidate| offers_options || !is_option(candidate.get_value()))
        .map(|candidate| format_candidate(shell, candidate, kept_prefix_bytes) + "\n")
        .collect();
    print(&lines)
}

fn is_option(word: &OsStr) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
}

fn print(text: &str) -> ExitCode {
    match stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Formats a candidate as the script of `shell` expects it. Zsh and fish also show the first line
/// of its help text.
fn format_candidate(
    shell: Shell,
    candidate: &CompletionCandidate,
    kept_prefix_bytes: usize,
) -> String {
    let value = candidate.get_value().to_string_lossy();
    let help = candidate.get_help().map(ToString::to_string);
    let help = help.as_deref().and_then(|help| help.lines().next());

    match (shell, help) {
        (Shell::Bash, _) => value
            .get(kept_prefix_bytes..)
            .unwrap_or_default()
            .to_owned(),
        (Shell::Fish, Some(help)) => format!("{value}\t{help}"),
        (Shell::Fish, None) => value.into_owned(),
        // For zsh, the first unescaped colon separates the value from its description.
        (Shell::Zsh, Some(help)) => format!("{}:{help}", value.replace(':', "\\:")),
        (Shell::Zsh, None) => value.replace(':', "\\:"),
    }
}

/// Joins the words that bash has split at `:` and `=`. For example, bash passes `localhost:90` as
/// the three words `localhost`, `:` and `90`.
///
/// Bash replaces only the last of these pieces with a candidate, and keeps `localhost:`. The second
/// result is the length of that kept prefix, which must be cut from each candidate.
fn join_words(split: Vec<OsString>) -> (Vec<OsString>, usize) {
    let mut words: Vec<OsString> = Vec::new();
    let mut follows_separator = false;
    let mut kept_prefix_bytes = 0;

    for word in split {
        let is_separator = word == ":" || word == "=";
        match words.last_mut() {
            Some(last) if is_separator || follows_separator => {
                kept_prefix_bytes = last.len();
                last.push(word);
            }
            _ => {
                kept_prefix_bytes = 0;
                words.push(word);
            }
        }

        follows_separator = is_separator;
    }

    (words, kept_prefix_bytes)
}

/// Attaches completers to the arguments that take the name of a topic, group or profile.
fn with_names(command: clap::Command, words: &[OsString]) -> clap::Command {
    // `create` takes a new name, so existing names are not useful candidates.
    if command.get_name() == "create" {
        return command;
    }

    let command = command.mut_args(|argument| match name_kind(&argument) {
        Some(kind) => {
            let words = words.to_vec();
            argument.add(ArgValueCandidates::new(move || {
                name_candidates(kind, &words)
            }))
        }
        None => argument,
    });

    command.mut_subcommands(|command| with_names(command, words))
}

/// Returns the kind of name that an argument takes. Topics and groups are recognized by their
/// placeholder in the help text. That of `--profile` is the generic `NAME`, so its id is used.
fn name_kind(argument: &Arg) -> Option<NameKind> {
    if argument.get_id() == "profile" {
        return Some(NameKind::Profile);
    }
    match argument.get_value_names()?.first()?.as_str() {
        "TOPIC" | "TOPIC[:PARTITION,...]" => Some(NameKind::Topic),
        "GROUP" => Some(NameKind::Group),
        _ => None,
    }
}

/// Returns the existing names of this kind, from the cluster that the options in `words` select.
fn name_candidates(kind: NameKind, words: &[OsString]) -> Vec<CompletionCandidate> {
    // The command line is incomplete while the user types it.
    let matches = Cli::command()
        .ignore_errors(true)
        .try_get_matches_from(words)
        .ok();
    let Some((_, command)) = matches.as_ref().and_then(|matches| matches.subcommand()) else {
        return Vec::new();
    };

    let candidate = |name: String| {
        // Hide internal topics until the user has typed the start of their name.
        let is_internal = name.starts_with("__");
        CompletionCandidate::new(name).hide(is_internal)
    };
    names(kind, command).into_iter().map(candidate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_that_bash_splits_are_joined() {
        let join = |line: &str| {
            let (words, kept_prefix_bytes) =
                join_words(line.split(' ').map(OsString::from).collect());
            let words: Vec<String> = words
                .into_iter()
                .filter_map(|word| word.into_string().ok())
                .collect();
            (words.join(" "), kept_prefix_bytes)
        };

        assert_eq!(
            join("ottla -b localhost : 9092 topic "),
            ("ottla -b localhost:9092 topic ".to_owned(), 0)
        );
        assert_eq!(
            join("ottla topic list --output = js"),
            ("ottla topic list --output=js".to_owned(), 9)
        );
    }
}
