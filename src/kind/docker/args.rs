//! The part of Docker's command line that can name a node or the network `kind`. A command line that does
//! not parse is the real program's.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, Parser, Subcommand};

#[derive(Parser)]
#[command(no_binary_name = true, args_override_self = true)]
pub enum Command {
    Exec(ExecArgs),
    Cp(CopyArgs),
    Inspect(InspectArgs),
    Ps(ListArgs),
    Port {
        container: String,
        port: Option<String>,
    },
    Stop(StopArgs),
    Restart(StopArgs),
    Start {
        #[arg(required = true)]
        containers: Vec<String>,
    },
    #[command(alias = "remove")]
    Rm(RemoveArgs),
    #[command(subcommand)]
    Network(Network),
}

#[derive(Args)]
pub struct ExecArgs {
    #[arg(long, short)]
    pub interactive: bool,
    #[arg(long, short)]
    pub tty: bool,
    #[arg(long, short)]
    pub detach: bool,
    #[arg(long, short)]
    pub env: Vec<String>,
    #[arg(long, short)]
    pub workdir: Option<PathBuf>,
    #[arg(long, short)]
    pub user: Option<String>,
    /// A command in a node always has the node's privileges.
    #[arg(long)]
    privileged: bool,
    /// The container, and then the command.
    #[arg(required = true, num_args = 2.., trailing_var_arg = true)]
    pub words: Vec<OsString>,
}

#[derive(Args)]
pub struct CopyArgs {
    #[arg(long, short)]
    pub archive: bool,
    #[arg(long, short = 'L')]
    pub follow_link: bool,
    #[arg(long, short)]
    quiet: bool,
    pub source: String,
    pub destination: String,
}

#[derive(Args)]
pub struct InspectArgs {
    #[arg(long, short)]
    pub format: Option<String>,
    #[arg(long = "type", value_parser = ["container", "network"])]
    pub kind: Option<String>,
    #[arg(long, short, short_alias = 'v', alias = "verbose")]
    size: bool,
    #[arg(required = true)]
    pub names: Vec<String>,
}

#[derive(Args)]
pub struct ListArgs {
    #[arg(long, short)]
    pub all: bool,
    #[arg(long, short)]
    pub quiet: bool,
    #[arg(long)]
    pub no_trunc: bool,
    #[arg(long, short)]
    pub filter: Vec<String>,
    #[arg(long)]
    pub format: Option<String>,
}

#[derive(Args)]
pub struct StopArgs {
    #[arg(long, short, alias = "time")]
    pub timeout: Option<u64>,
    #[arg(required = true)]
    pub containers: Vec<String>,
}

#[derive(Args)]
pub struct RemoveArgs {
    #[arg(long, short)]
    pub force: bool,
    /// A node's files always go with it.
    #[arg(long, short)]
    volumes: bool,
    #[arg(required = true)]
    pub containers: Vec<String>,
}

#[derive(Subcommand)]
pub enum Network {
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    Connect {
        #[arg(long)]
        alias: Vec<String>,
        /// The real program assigns it.
        #[arg(long)]
        ip: Option<String>,
        network: String,
        container: String,
    },
    Disconnect {
        #[arg(long, short)]
        force: bool,
        network: String,
        container: String,
    },
}

impl Command {
    /// Parses the arguments after the program's name.
    pub fn recognize(words: &[OsString]) -> Option<Self> {
        let mut words = words.to_vec();
        if words.first()? == "container" {
            words.remove(0);
            match words.first()?.to_str()? {
                "ls" | "list" => words[0] = "ps".into(),
                "inspect" => words.insert(1, "--type=container".into()),
                _ => {}
            }
        }
        Self::try_parse_from(words).ok()
    }
}

/// Returns the networks that a `run` or `create` names. The container's own arguments may be mistaken for the
/// flag, which only makes the link look at that network.
pub fn networks_of_new_container(words: &[OsString]) -> Vec<String> {
    let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy()));
    let mut words = words
        .iter()
        .map(|word| &**word)
        .skip_while(|word| *word == "container");
    let mut networks = Vec::new();
    if !matches!(words.next(), Some("run" | "create")) {
        return networks;
    }
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some(("--network" | "--net", name)) => networks.push(name.to_owned()),
            None if matches!(word, "--network" | "--net") => networks.extend(words.next().map(str::to_owned)),
            _ => {}
        }
    }
    networks
}

/// Whether a command line may start a container.
pub fn may_start_containers(words: &[OsString]) -> bool {
    let verb = words.iter().find(|word| *word != "container");
    verb.is_some_and(|verb| {
        ["run", "start", "restart", "compose"]
            .iter()
            .any(|known| verb == known)
    })
}

/// Whether a `run` may have the flag `--detach`. The container's own arguments may be mistaken for it.
pub fn may_detach(words: &[OsString]) -> bool {
    let mut flags = words.iter().filter_map(|word| word.to_str()?.strip_prefix('-'));
    flags.any(|flag| flag.starts_with("-detach") || !flag.starts_with('-') && flag.contains('d'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn flags_after_the_container_belong_to_the_command() {
        let Some(Command::Exec(exec)) =
            Command::recognize(&words("container exec -ie A=1 node ls -t --user x"))
        else {
            panic!("not an exec");
        };
        assert!(exec.interactive && !exec.tty && exec.user.is_none());
        assert_eq!(exec.words, words("node ls -t --user x"));
    }

    #[test]
    fn other_engines_help_and_unknown_flags_are_left_to_the_real_program() {
        for line in [
            "-H tcp://other ps",
            "--context other exec node ls",
            "ps --help",
            "ps --last 1",
            "inspect --type image kind",
            "build .",
        ] {
            assert!(Command::recognize(&words(line)).is_none(), "{line}");
        }
    }

    #[test]
    fn only_a_new_container_names_networks() {
        let networks = |line| networks_of_new_container(&words(line));
        assert_eq!(networks("run -d --net=kind registry"), ["kind"]);
        assert_eq!(
            networks("container create --network kind --network b registry"),
            ["kind", "b"]
        );
        assert!(networks("run --network-alias kind registry").is_empty());
        assert!(networks("build --network kind .").is_empty());
    }
}
