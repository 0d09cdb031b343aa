//! Reports wrong usage. A tip leads to the command with the nearest meaning, and to the nearest spelling only
//! after a slip.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::{output::shell_word, settings::foreign};

/// The global flags that take a value, and select the cluster.
const SELECTORS: [&str; 5] = ["--name", "--data-dir", "--run-dir", "--config", "--kubeconfig"];

/// Prints a usage error or the help, and returns the exit code. `args` are those after the program's name.
pub fn report(mut error: clap::Error, args: &[OsString]) -> i32 {
    let words = Vec::from_iter(args.iter().map(|word| word.to_str().unwrap_or_default()));
    if let Some(text) = advice(&error, &words) {
        eprintln!("error: {text}");
        return error.exit_code();
    }
    drop_far_suggestions(&mut error);
    // An empty list of further tips would print as an empty line.
    if matches!(error.get(ContextKind::Suggested), Some(ContextValue::StyledStrs(tips)) if tips.is_empty()) {
        error.remove(ContextKind::Suggested);
    }
    // If the output is closed, the exit code still reports the error.
    let _ = error.print();
    // An engine that resolved a `skiff-oci` symlink ends up here.
    if error.use_stderr()
        && words.first().is_some_and(|first| *first != "exec")
        && skiff_runtime::cli::is_runtime_command(args)
    {
        eprintln!(
            "\nThese are arguments of the OCI runtime, `skiff oci`. Give a container engine the `skiff-oci` binary or a hard \
             link of that name: a symlink loses its name when the engine resolves it."
        );
    }
    error.exit_code()
}

/// Returns the whole message for a command or a flag that means something in another tool.
fn advice(error: &clap::Error, words: &[&str]) -> Option<String> {
    let (program, words) = split_selectors(words);
    let culprit = |kind| error.get(kind).map(ToString::to_string);
    if error.kind() == ErrorKind::InvalidSubcommand {
        let unknown = culprit(ContextKind::InvalidSubcommand)?;
        let commands = equivalent(&words)?
            .split("; ")
            .map(|command| format!("'{program} {command}'"));
        let mut meant = Vec::from_iter(commands).join(" and then ");
        if meant.ends_with(" down --purge'") {
            meant = format!(
                "'{program} down' to stop the cluster, or {meant} to delete it with its objects, images, keys and volumes"
            );
        }
        return Some(format!(
            "unrecognized subcommand '{unknown}'\n\n  tip: use {meant}"
        ));
    }
    if let ["why", kind, name, ..] = words[..]
        && [ErrorKind::UnknownArgument, ErrorKind::ValueValidation].contains(&error.kind())
        && [kind, name]
            .iter()
            .all(|word| !word.starts_with('-') && !word.contains('/'))
    {
        let object = shell_word(&format!("{kind}/{name}"));
        return Some(format!(
            "the kind and the name are one argument\n\n  tip: use '{program} why {object}'"
        ));
    }
    let takes_settings = matches!(words[..], ["up" | "with" | "server" | "agent" | "install", ..]);
    if error.kind() != ErrorKind::UnknownArgument || !takes_settings {
        return None;
    }
    let flag = culprit(ContextKind::InvalidArg)?;
    let advice = foreign::setting(flag.trim_start_matches('-'))?;
    Some(format!(
        "unexpected argument '{flag}' found\n\n  tip: {advice} ({})",
        foreign::GUIDE
    ))
}

/// Returns the start of a command for the cluster that the user has selected, and the remaining words.
fn split_selectors<'a>(words: &[&'a str]) -> (String, Vec<&'a str>) {
    let mut program = "skiff".to_owned();
    let mut rest = Vec::new();
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        let (flag, value) = word
            .split_once('=')
            .map_or((word, None), |(flag, value)| (flag, Some(value)));
        if SELECTORS.contains(&flag) {
            let value = value.or_else(|| words.next()).unwrap_or_default();
            program.push_str(&format!(" {flag} {}", shell_word(value)));
        } else {
            rest.push(word);
        }
    }
    (program, rest)
}

/// Returns skiff's command for one that begins with these words in kind, k3d or other tools. A semicolon
/// separates two commands.
fn equivalent(words: &[&str]) -> Option<&'static str> {
    Some(match words {
        // With other arguments, `create`, `delete`, `start` and `list` are commands of the OCI runtime.
        ["create", "cluster", ..] | ["cluster", "create", ..] => "up [--nodes N]",
        ["start"] | ["cluster", "start", ..] => "up",
        ["delete", "cluster" | "clusters", ..] | ["cluster", "delete", ..] => "down --purge",
        ["stop", ..] | ["cluster", "stop", ..] => "down",
        ["list" | "ls"] | ["get", "clusters", ..] | ["cluster", "list", ..] => "clusters",
        ["get" | "export", "kubeconfig", ..] => "kubeconfig [--merge]",
        ["export", "logs", ..] => "support-bundle",
        ["get", ..] => "kubectl get",
        ["load", "docker-image", ..] => "image import --from docker IMAGE",
        ["load", ..] | ["ctr" | "crictl", ..] => "image import FILE",
        ["etcd-snapshot", ..] => "backup FILE",
        ["check-config", ..] => "check",
        ["version", ..] => "--version",
        ["delete" | "destroy" | "purge"] => "down --purge",
        ["restart" | "reload", ..] => "down; up",
        ["logs", ..] => "kubectl logs",
        ["describe", ..] => "kubectl describe",
        ["apply", ..] => "kubectl apply",
        ["info" | "ps"] => "status",
        ["settings", ..] => "config",
        ["image", "load", ..] => "image import --from docker IMAGE",
        ["image", "push" | "build", ..] => "image import --from docker IMAGE",
        ["image", "delete" | "rmi", ..] => "image remove",
        ["node", "create", ..] => "node add",
        ["node", "delete", ..] => "node remove",
        ["join", ..] => "agent --join",
        _ => return None,
    })
}

/// Keeps clap's suggestion of a similar command or flag only if the user has probably misspelled that one.
fn drop_far_suggestions(error: &mut clap::Error) {
    for (typed, suggested) in [
        (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        (ContextKind::InvalidArg, ContextKind::SuggestedArg),
    ] {
        let names = match error.remove(suggested) {
            Some(ContextValue::String(name)) => vec![name],
            Some(ContextValue::Strings(names)) => names,
            _ => continue,
        };
        let typed = error.get(typed).map(ToString::to_string).unwrap_or_default();
        if let Some(meant) = foreign::misspelled(&typed, names.iter().map(String::as_str)) {
            error.insert(suggested, ContextValue::String(meant.to_owned()));
        }
    }
}
