//! Shell completion. The script of `skiff completion` calls skiff for each completion, so that it can offer
//! the names in the cluster.

use std::{ffi::OsStr, time::Duration};

use anyhow::{Context as _, Result};
use clap::{Arg, Command, CommandFactory as _};
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, Shell, env::Shells};
use kube::Client;
use serde_json::Value;
use skiff_formats::json;

use super::{
    Cli,
    invocation::{selectors, sourced},
};
use crate::{
    choice::{self, Choice, Effect, Reach},
    commands::{image, inspect::Access},
    executor, output,
    paths::named,
    requests, topology,
};

/// The variable by which a script asks for completions. Its value names the shell.
const VARIABLE: &str = "SKIFF_COMPLETE";
/// How long the user waits for a cluster that does not answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The kinds that `skiff why` is offered, each with its API and its plural.
const KINDS: [(&str, &str, &str); 8] = [
    ("deploy", "apis/apps/v1", "deployments"),
    ("sts", "apis/apps/v1", "statefulsets"),
    ("ds", "apis/apps/v1", "daemonsets"),
    ("job", "apis/batch/v1", "jobs"),
    ("ing", "apis/networking.k8s.io/v1", "ingresses"),
    ("svc", "api/v1", "services"),
    ("pod", "api/v1", "pods"),
    ("pvc", "api/v1", "persistentvolumeclaims"),
];

/// The names that an argument takes.
#[derive(Clone, Copy)]
enum Names {
    Clusters,
    /// The nodes of `skiff up --nodes`, which are known without the API.
    LocalNodes,
    Nodes,
    Namespaces,
    Images,
    Claims,
    Objects,
}

/// Prints the script that registers the completion in a shell.
pub fn print_script(shell: Shell) -> Result<()> {
    let shells = Shells::builtins();
    let mut script = Vec::new();
    let completer = shells
        .completer(&shell.to_string())
        .context("this shell is not supported")?;
    completer.write_registration(VARIABLE, "skiff", "skiff", "skiff", &mut script)?;
    // Where skiff offers nothing, as in the command of `skiff exec`, each shell completes file names.
    let script = String::from_utf8_lossy(&script).replace("-o bashdefault", "-o bashdefault -o default");
    let script = match shell {
        Shell::Fish => {
            script
                + "complete --command skiff --condition '__fish_seen_subcommand_from kubectl with exec' --force-files\n"
        }
        // When zsh loads the file from its `fpath`, the file is the completion function for that first call.
        Shell::Zsh => {
            script.replace("    fi\n}\n", "    else\n        _files\n    fi\n}\n")
                + "[[ $funcstack[1] != _skiff ]] || _clap_dynamic_completer_skiff \"$@\"\n"
        }
        _ => script,
    };
    output::write(format_args!("{script}"));
    Ok(())
}

/// Prints completions and exits, if a script has asked for them.
pub fn serve_if_asked() {
    CompleteEnv::with_factory(|| with_names(Cli::command()))
        .var(VARIABLE)
        .complete();
}

fn with_names(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let complete = |arg: Arg| {
        let names = match (name.as_str(), arg.get_id().as_str()) {
            (_, "cluster") => Names::Clusters,
            ("revoke-node", "node") | ("move", "to") | (_, "on") => Names::Nodes,
            (_, "node") => Names::LocalNodes,
            (_, "nodes") if arg.is_positional() => Names::LocalNodes,
            (_, "namespace") => Names::Namespaces,
            ("remove", "reference") => Names::Images,
            (_, "claim") => Names::Claims,
            ("why", "object") => Names::Objects,
            _ => return arg,
        };
        arg.add(ArgValueCompleter::new(move |begun: &OsStr| {
            candidates(names, &begun.to_string_lossy())
        }))
    };
    command.mut_args(complete).mut_subcommands(with_names)
}

/// Returns the names that start with `begun`. Any failure gives none, because a completion cannot show an
/// error.
fn candidates(names: Names, begun: &str) -> Vec<CompletionCandidate> {
    let mut found = Line::typed()
        .and_then(|line| line.list(names, begun))
        .unwrap_or_default();
    // Tenants choose some of these names, and the shell puts them into the command line.
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:@".contains(character);
    found.retain(|name| name.starts_with(begun) && name.chars().all(is_plain));
    found.into_iter().map(CompletionCandidate::new).collect()
}

/// The flags that the user has typed so far.
struct Line {
    choice: Choice,
    namespace: Option<String>,
}

impl Line {
    fn typed() -> Result<Self> {
        let words = std::env::args_os().skip_while(|word| word != "--").skip(1);
        let root = Cli::command().ignore_errors(true).try_get_matches_from(words)?;
        let levels = std::iter::successors(Some(&root), |matches| Some(matches.subcommand()?.1));
        let matches = levels.last().unwrap_or(&root);
        Ok(Self {
            choice: choice::choose(&selectors(matches)?.0, Reach::Api, Effect::Reads)?,
            namespace: sourced(matches, "namespace").map(|given| given.value),
        })
    }

    fn list(&self, names: Names, begun: &str) -> Result<Vec<String>> {
        let kind = KINDS
            .iter()
            .find(|(short, ..)| begun.split_once('/').is_some_and(|(kind, _)| kind == *short));
        match (names, kind) {
            (Names::Clusters, _) => Ok(named::names(self.choice.paths.base())),
            (Names::LocalNodes, _) => Ok(topology::Node::all(&self.choice.paths)
                .iter()
                .map(|node| node.id.to_string())
                .collect()),
            (Names::Nodes, _) => self.ask(async |client, _| names_at(client, "/api/v1/nodes").await),
            (Names::Namespaces, _) => {
                self.ask(async |client, _| names_at(client, "/api/v1/namespaces").await)
            }
            (Names::Images, _) => self.ask(async |client, _| {
                let images = image::remote::list(client).await?;
                Ok(images.into_iter().flat_map(|image| image.names).collect())
            }),
            (Names::Claims, _) => self.ask(async |client, namespace| {
                let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
                names_at(client, &path).await
            }),
            (Names::Objects, None) => Ok(KINDS.map(|(short, ..)| format!("{short}/")).into()),
            (Names::Objects, Some((short, api, plural))) => self.ask(async |client, namespace| {
                let names = names_at(client, &format!("/{api}/namespaces/{namespace}/{plural}")).await?;
                Ok(names.iter().map(|name| format!("{short}/{name}")).collect())
            }),
        }
    }

    /// Calls `read` with a client of the chosen cluster and the chosen namespace.
    fn ask(&self, read: impl AsyncFnOnce(&Client, &str) -> Result<Vec<String>>) -> Result<Vec<String>> {
        let asked = async {
            let servers = Access::open(&self.choice, None).await?.servers;
            let default = &servers.config.default_namespace;
            let namespace = self.namespace.as_ref().unwrap_or(default);
            read(&servers.connect().await?.client(), namespace).await
        };
        executor::local_runtime()?.block_on(async { tokio::time::timeout(TIMEOUT, asked).await })?
    }
}

/// Returns the first names of a collection.
async fn names_at(client: &Client, path: &str) -> Result<Vec<String>> {
    let list: Value = requests::get(client, &format!("{path}?limit=500")).await?;
    let name = |item: &Value| Some(item["metadata"]["name"].as_str()?.to_owned());
    Ok(json::list(&list, "items").iter().filter_map(name).collect())
}
