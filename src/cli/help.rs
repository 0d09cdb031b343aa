//! The layout of the help for the commands that take the settings of a server or a node. `-h` shows the common flags, and `--help`
//! shows all flags under headings.

use clap::Arg;

pub const GLOBAL: &str = "Global options";

pub const UP: &str = "Examples:
  skiff up --local-only                      a cluster that other machines cannot reach
  skiff up --name shop --nodes 3             a second cluster, with three nodes";
pub const WITH: &str = "Example:\n  skiff with --manifests deploy/ -- pytest";
pub const SERVER: &str = "Example:\n  skiff server --join https://192.0.2.1 --token-file token";
pub const AGENT: &str = "Example:\n  skiff agent --join https://192.0.2.1 --token-file token";
pub const INSTALL_SERVER: &str = "Example:\n  skiff install server --tls-san cluster.example";
pub const INSTALL_AGENT: &str = "Example:\n  skiff install agent --join https://192.0.2.1 --token-file token";

/// The flags of the short help, in its order.
const COMMON: &str =
    "join token-file no-node nodes local-only host-loopback-port manifests private-registry port tls-san";

/// Each heading with its flags. A name that ends in `*` is a prefix, and the first match counts.
const HEADINGS: [(&str, &str); 10] = [
    (
        "Starting",
        "servers timeout forget-flags dry-run token local-server recover yes",
    ),
    (
        "API server",
        "listen advertise virtual-ip tls-min-version forwarder-port disable class-aliases",
    ),
    (
        "Network",
        "cluster-* service-cidr node-cidr-mask-size load-balancer-pool node-port-address egress proxy-mode on-demand-endpoints drain-timeout",
    ),
    ("Ingress and certificates", "ingress-* acme*"),
    ("Images", "expose-registry insecure-registry registry-mirror"),
    (
        "Node",
        "node-* max-pods volume-dir kubelet-* eviction-* allowed-unsafe-sysctls seccomp-default swap-behavior",
    ),
    ("Devices", "cdi-* device*"),
    ("Single sign-on", "authentication-config oidc-*"),
    ("Audit log", "audit-*"),
    ("Backups", "backup-*"),
];

/// Whether a list of flags, separated by spaces, has `name`. An entry that ends in `*` is a prefix.
pub fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| match entry.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => entry == name,
    })
}

/// Puts a flag at its place in the help.
pub fn arrange(arg: Arg) -> Arg {
    let Some(name) = arg.get_long() else {
        return arg;
    };
    if let Some(position) = COMMON.split(' ').position(|common| common == name) {
        return arg.display_order(position);
    }
    let heading = HEADINGS.iter().find(|(_, flags)| is_listed(flags, name));
    arg.help_heading(heading.map(|(heading, _)| *heading))
        .hide_short_help(true)
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _};

    use crate::cli::Cli;

    /// Returns a command and all visible commands below it.
    fn all(command: &Command) -> Vec<Command> {
        let below = command
            .get_subcommands()
            .filter(|one| !one.is_hide_set() && one.get_name() != "help");
        std::iter::once(command.clone())
            .chain(below.flat_map(all))
            .collect()
    }

    #[test]
    fn short_help_fits_one_screen_and_each_flag_that_it_omits_has_a_heading() {
        let mut root = Cli::command().term_width(100);
        root.build();
        for mut command in all(&root) {
            let help = command.render_help().to_string();
            // The list of subcommands cannot be shortened.
            let limit = 30 + command.get_subcommands().count();
            assert!(help.lines().count() <= limit, "{help}");
            for arg in command.get_arguments().filter(|arg| arg.is_hide_short_help_set()) {
                assert!(arg.get_help_heading().is_some(), "{arg}");
            }
        }
    }
}
