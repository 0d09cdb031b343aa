//! The layout of `skiff --help`: how to begin, and then the commands in groups.

use std::{ffi::OsString, fmt::Write as _};

use clap::{Command, CommandFactory as _, error::ErrorKind};

use super::Cli;

pub const START: &str = "Start here:
  skiff up                                   start a cluster for this user
  export KUBECONFIG=$(skiff kubeconfig --path)
  kubectl get nodes
  skiff down                                 stop it; its data stays";

/// Each heading with its commands.
const GROUPS: [(&str, &str); 7] = [
    (
        "Clusters on this machine",
        "up down clusters node kubeconfig kubectl config manifests",
    ),
    ("Diagnosis", "status why dashboard services check support-bundle"),
    ("Images and volumes", "image volume"),
    (
        "Servers and nodes",
        "install uninstall upgrade server agent token pod-range",
    ),
    ("Backups", "backup restore snapshot"),
    ("Tests", "with exec kind envtest"),
    ("Tools", "oci completion"),
];

/// Lays out the help that `words` have asked for, and returns any other error unchanged. Only such a request
/// pays for the layout.
pub fn arrange(error: clap::Error, words: &[OsString]) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            grouped().try_get_matches_from(words).err().unwrap_or(error)
        }
        _ => error,
    }
}

/// Returns the parser with the commands under headings. clap has one heading for all subcommands, so each
/// group is rendered as a command of its own.
fn grouped() -> Command {
    let root = Cli::command();
    let mut template = format!("{{about-with-newline}}\n{START}\n\n{{usage-heading}} {{usage}}\n\n");
    for (heading, names) in GROUPS {
        let commands = names.split(' ').filter_map(|name| root.find_subcommand(name));
        let mut group = Command::new(heading)
            .subcommands(commands.map(|command| command.clone().display_order(None)))
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        let _ = writeln!(template, "{}", group.render_help().ansi());
    }
    root.mut_subcommands(|command| command.hide(true))
        .override_usage("skiff [OPTIONS] <COMMAND>")
        .help_template(template + "{all-args}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_command_is_in_one_group() {
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(Command::get_name));
        listed.sort_unstable();
        visible.sort_unstable();
        assert_eq!(listed, visible);
    }
}
