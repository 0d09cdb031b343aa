//! `skiff manual`: writes the man pages, for packages.

#[cfg(test)]
mod reference;

use std::{fs, io, path::Path};

use anyhow::{Context as _, Result};
use clap::{Command, CommandFactory as _};

use crate::cli::Cli;

pub fn run(dir: &Path) -> Result<()> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    fs::create_dir_all(dir)
        .and_then(|()| write_pages(&root, dir))
        .with_context(|| format!("write the man pages to {dir:?}"))
}

/// Writes the pages of a command and of the visible ones below it. `clap_mangen::generate_to` would make a
/// system call for each word.
fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        write_pages(below, dir)?;
    }
    let page = clap_mangen::Man::new(command.clone());
    let mut text = Vec::new();
    page.render(&mut text)?;
    fs::write(dir.join(page.get_filename()), text)
}
