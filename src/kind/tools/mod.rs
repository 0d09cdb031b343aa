//! skiff under the names of the programs that scripts run in a node of kind. `ctr` and `crictl` reach the
//! node's images through the [`broker`] of the `docker exec` that started them.

pub mod broker;
mod crictl;
mod ctr;
mod store;

use std::ffi::OsString;

use anyhow::{Result, bail, ensure};

use crate::output::{self, say};

/// The part of containerd's configuration that kind's Go library reads before it imports an image.
const CONTAINERD_CONFIG: &str = "version = 3

[plugins.'io.containerd.cri.v1.images']
  snapshotter = 'overlayfs'

  [plugins.'io.containerd.cri.v1.images'.registry]
    config_path = '/etc/containerd/certs.d'";

/// Runs one of `machine::TOOLS`. `words` are the arguments after its name.
pub fn run(name: &str, words: &[OsString]) -> Result<()> {
    match name {
        "ctr" => parse(name, words)?.map_or(Ok(()), ctr::run),
        "crictl" => parse(name, words)?.map_or(Ok(()), crictl::run),
        "systemctl" => systemctl(words),
        "containerd" if words == ["config", "dump"] => {
            say!("{CONTAINERD_CONFIG}");
            Ok(())
        }
        "update-ca-certificates" => {
            say!("The node reads /usr/local/share/ca-certificates at each pull.");
            Ok(())
        }
        _ => bail!("skiff stands in for {name} in this node, and has no such command"),
    }
}

/// Parses a command line; `None` if it has asked for help.
fn parse<T: clap::Parser>(name: &str, words: &[OsString]) -> Result<Option<T>> {
    match T::try_parse_from([name.into()].iter().chain(words)) {
        Ok(command) => Ok(Some(command)),
        Err(usage) if usage.use_stderr() => {
            eprint!("{usage}");
            bail!("skiff stands in for {name} in this node, and has only its commands for images")
        }
        Err(help) => {
            output::write(format_args!("{help}"));
            Ok(None)
        }
    }
}

/// Accepts the commands that make containerd and the kubelet read their files again. The node reads them at
/// each pull.
fn systemctl(words: &[OsString]) -> Result<()> {
    let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy()));
    let (flags, words): (Vec<&str>, Vec<&str>) = words
        .iter()
        .map(|word| &**word)
        .partition(|word| word.starts_with('-'));
    let (verb, units) = match words[..] {
        ["daemon-reload"] => return Ok(()),
        [verb @ ("restart" | "reload" | "is-active"), ref units @ ..] if !units.is_empty() => (verb, units),
        _ => bail!(
            "this node of skiff has no systemd: it takes only daemon-reload, and restart, reload and \
             is-active for containerd and kubelet. `docker stop` stops the whole node"
        ),
    };
    for unit in units {
        ensure!(
            matches!(unit.trim_end_matches(".service"), "containerd" | "kubelet"),
            "this node of skiff has no unit {unit:?}, only containerd and kubelet"
        );
        if verb == "is-active" && !flags.iter().any(|flag| matches!(*flag, "-q" | "--quiet")) {
            say!("active");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_node_does_anyway_succeeds() {
        for (line, succeeds) in [
            ("systemctl restart containerd kubelet.service", true),
            ("systemctl daemon-reload", true),
            ("systemctl restart", false),
            ("systemctl restart sshd", false),
            ("systemctl stop kubelet", false),
            ("containerd config dump", true),
            ("containerd", false),
            ("crictl ps", false),
        ] {
            let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
            let words = Vec::from_iter(rest.split_whitespace().map(OsString::from));
            assert_eq!(run(name, &words).is_ok(), succeeds, "{line}");
        }
    }
}
