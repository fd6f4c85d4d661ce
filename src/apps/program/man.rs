//! `ottla man`: writes a man page for each command.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use clap::CommandFactory as _;
use clap::builder::Resettable;
use clap_mangen::roff::{Roff, roman};

use super::Cli;

const EXAMPLES: &str = "EXAMPLES";

#[derive(clap::Args)]
pub(super) struct Man {
    /// Directory for the pages, for example /usr/share/man/man1.
    directory: PathBuf,
}

pub(super) fn run(arguments: &Man) -> ExitCode {
    let mut program = Cli::command().disable_help_subcommand(true);
    program.build();

    let written = fs::create_dir_all(&arguments.directory)
        .and_then(|()| write_pages(&program, &arguments.directory));
    if let Err(error) = written {
        eprintln!("error: {}: {error}", arguments.directory.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Writes the page of a command and those of its subcommands.
fn write_pages(command: &clap::Command, directory: &Path) -> io::Result<()> {
    let visible_subcommands = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    for subcommand in visible_subcommands {
        write_pages(subcommand, directory)?;
    }

    // Remove the examples before rendering, because clap_mangen would reflow their lines.
    let without_examples = command
        .clone()
        .after_help(Resettable::Reset)
        .after_long_help(Resettable::Reset);
    let page = clap_mangen::Man::new(without_examples);
    let mut text = Vec::new();
    page.render(&mut text)?;

    let examples = command
        .get_after_long_help()
        .or_else(|| command.get_after_help());
    if let Some(examples) = examples {
        render_examples(&examples.to_string(), &mut text)?;
    }

    fs::write(directory.join(page.get_filename()), text)
}

/// Appends a section with the examples of a command to `page`.
fn render_examples(examples: &str, page: &mut Vec<u8>) -> io::Result<()> {
    let examples = examples.strip_prefix("Examples:\n").unwrap_or(examples);
    let lines: Vec<_> = examples
        .lines()
        .map(|line| roman(format!("{line}\n")))
        .collect();

    // Roff keeps the line breaks between the requests `nf` (no fill) and `fi` (fill).
    Roff::new()
        .control("SH", [EXAMPLES])
        .control("nf", [])
        .text(lines)
        .control("fi", [])
        .to_writer(page)
}
