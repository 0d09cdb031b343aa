//! The top of the parser: the global flags and the list of commands. The main path is [`Invocation::parse`].

#[cfg(test)]
mod advice_tests;
pub mod completion;
#[cfg(test)]
pub mod fault_table;
mod intent;
mod invocation;
mod locking;
pub mod manual;
mod overview;
pub mod tips;

use std::{ffi::OsString, path::PathBuf};

use clap::{Parser, Subcommand};

pub use self::invocation::{Invocation, check_start_if_asked};
use crate::{
    args::{
        AgentArgs, BackupArgs, BackupStep, CheckArgs, DashboardArgs, EnvtestAction, ExecArgs, FormatArgs,
        ImageArgs, InstallCommand, KindAction, KubeconfigArgs, ManifestsAction, NodeAction, PodRangeAction,
        RestoreArgs, ServerCommand, ServicesArgs, SnapshotArgs, StartArgs, TokenArgs, UninstallArgs, UpArgs,
        UpgradeArgs, VolumeArgs, WhyArgs, WithArgs, help,
    },
    settings::{
        CONFIG_VARIABLE,
        values::{dns_label, path},
    },
    teardown::PurgeArgs,
};

/// Rootless Kubernetes in one binary, without Docker, containerd or etcd.
#[derive(Parser)]
#[command(version, propagate_version = true, after_help = overview::START)]
pub struct Cli {
    /// Cluster to act on; `skiff up` creates it [default: the one that $KUBECONFIG leads to, else the unnamed
    /// one]
    #[arg(long = "name", global = true, help_heading = help::GLOBAL, hide_env_values = true, env = crate::paths::named::VARIABLE, value_name = "NAME", value_parser = dns_label)]
    cluster: Option<String>,
    /// Directory for persistent state [default: $XDG_DATA_HOME/skiff, as root /var/lib/skiff]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = "SKIFF_DATA_DIR", value_name = "DIR", value_parser = path())]
    data_dir: Option<PathBuf>,
    /// Directory for sockets and other state that ends with a reboot [default: the one that the data
    /// directory is using; else $XDG_RUNTIME_DIR/skiff, as root /run/skiff, with a suffix for any but the
    /// default data directory]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = "SKIFF_RUN_DIR", value_name = "DIR", value_parser = path())]
    run_dir: Option<PathBuf>,
    /// YAML file whose keys are the flags of `server` and `agent`; flags and the environment win [default:
    /// $XDG_CONFIG_HOME/skiff/config.yaml, as root /etc/skiff/config.yaml]
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, env = CONFIG_VARIABLE, value_name = "FILE", value_parser = path())]
    config: Option<PathBuf>,
    /// Kubeconfig whose current context is the cluster to act on
    #[arg(long, global = true, help_heading = help::GLOBAL, hide_short_help = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Start a cluster on this machine in the background and wait until it is ready
    #[command(mut_args = help::arrange, after_help = help::UP)]
    Up {
        #[command(flatten)]
        args: UpArgs,
        #[command(flatten)]
        start: StartArgs,
        /// Restart the server with a new binary without asking, even if that loses the quorum
        #[arg(long, short)]
        yes: bool,
    },
    /// Stop skiff on this machine: services, pods, networks, mounts
    Down(PurgeArgs),
    /// List this user's clusters on this machine
    Clusters(FormatArgs),
    /// Show the settings of this machine's server and node, each with its source
    Config(FormatArgs),
    /// Nodes of `skiff up --nodes`: list, add, start, stop, kill, partition, heal, remove
    #[command(subcommand)]
    Node(NodeAction),
    /// Run a command with a throw-away cluster, and print that cluster's state if it fails
    #[command(mut_args = help::arrange, after_help = help::WITH)]
    With(WithArgs),
    /// Run a command of this machine with the cluster's network and DNS
    Exec(ExecArgs),
    /// Stand in for etcd and kube-apiserver in the tests of a Go operator
    #[command(subcommand)]
    Envtest(EnvtestAction),
    /// Stand in for kind in scripts and Makefiles
    #[command(subcommand)]
    Kind(KindAction),
    /// Objects of the server's --manifests folder: prune
    #[command(subcommand)]
    Manifests(ManifestsAction),
    /// Install skiff as systemd services that start at boot: user units, or system units as root
    #[command(subcommand)]
    Install(InstallCommand),
    /// Stop and remove the services of `skiff install`; the data stays unless --purge is given
    Uninstall(UninstallArgs),
    /// Upgrade every server and node to a new release, one at a time; pods keep running
    Upgrade(UpgradeArgs),
    /// Run kubectl against this cluster, downloading it if none is installed
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Kubectl {
        /// The arguments of kubectl
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Show processes, servers, nodes and pods; fails if skiff is not running or a node is not ready
    Status(FormatArgs),
    /// Show connections, traffic and backends of each Service
    Services(ServicesArgs),
    /// Serve the web dashboard on this machine and open it in a browser
    Dashboard(DashboardArgs),
    /// Explain what is wrong in a namespace, or with an object and those that it depends on
    Why(WhyArgs),
    /// Check this machine's requirements, and print the commands that add missing ones
    Check(CheckArgs),
    /// Collect logs, versions, conditions and events for a bug report, without keys or Secrets
    SupportBundle {
        /// Archive to write
        #[arg(default_value = "skiff-support.tar.gz")]
        file: PathBuf,
    },
    /// Run the control plane in the foreground: API server, store, scheduler, controllers
    #[command(mut_args = help::arrange, after_help = help::SERVER)]
    Server(ServerCommand),
    /// Run the node agent in the foreground
    #[command(mut_args = help::arrange, after_help = help::AGENT)]
    Agent(AgentArgs),
    /// Print the administrator's kubeconfig
    Kubeconfig(KubeconfigArgs),
    /// Print the permanent join token, or manage tokens that expire
    Token(TokenArgs),
    /// Pod ranges of the cluster: add one when nodes run out of addresses, list, remove
    #[command(subcommand)]
    PodRange(PodRangeAction),
    /// Save the cluster, with its keys, settings and volumes, to one file
    Backup(BackupArgs),
    /// Rebuild the cluster from a backup, in a data directory without a cluster
    Restore(RestoreArgs),
    /// Save, inspect and restore snapshots of the API objects, without keys (see `backup`)
    Snapshot(SnapshotArgs),
    /// Images of the cluster and of this machine: import, pull, list, prune, remove
    Image(ImageArgs),
    /// Persistent volumes: move, copy and back up claims; list, export and import the files of this node
    Volume(VolumeArgs),
    /// The OCI runtime (the command line of runc)
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Oci {
        /// See `skiff oci --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Print a shell completion script
    Completion {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Supervise the server and agent of `skiff up`
    #[command(hide = true)]
    Monitor(UpArgs),
    /// Connect the nodes of `skiff up --nodes`
    #[command(hide = true)]
    Switch,
    /// Start the cluster of `skiff with`, and remove it at the end of standard input
    #[command(hide = true)]
    Keep {
        #[arg(last = true)]
        options: Vec<String>,
    },
    /// Terminate this node's pods with their grace periods, as the host shuts down
    #[command(hide = true)]
    StopPods,
    /// Copy the files of a volume for `skiff backup` or `skiff restore`
    #[command(hide = true, subcommand)]
    BackupStep(BackupStep),
    /// Write the man pages
    #[command(hide = true)]
    Manual {
        /// Directory to write to
        dir: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _};

    use crate::{
        cli::Cli,
        settings::{Key, values::is_listed},
    };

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
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn each_flag_of_a_starter_is_a_declared_setting_or_known_to_be_none() {
        const NO_SETTINGS: &str = "help version forget-flags unset lan timeout nodes servers profile recover yes local-server dry-run no-node";
        let mut root = Cli::command();
        root.build();
        for name in ["up", "with", "server", "agent", "install", "monitor"] {
            let starter = root.find_subcommand(name).unwrap();
            let commands = if name == "install" {
                all(starter)
            } else {
                vec![starter.clone()]
            };
            for arg in commands
                .iter()
                .flat_map(Command::get_arguments)
                .filter(|arg| !arg.is_global_set())
            {
                let is_known = |flag| Key::named(flag).is_some() || is_listed(NO_SETTINGS, flag);
                assert!(
                    arg.get_long().is_none_or(is_known),
                    "define {arg} with `settings!`"
                );
            }
        }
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
