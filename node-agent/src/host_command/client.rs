//! The command's side of `skiff exec`: enters the namespace that the agent grants, and makes the resolver ask
//! cluster DNS.

use std::{
    fs::{self, File},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result};
use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::{getegid, geteuid},
};

use super::{Answer, Grant, SOCKET, etc};
use crate::enter::detach_mounts;

const TIMEOUT: Duration = Duration::from_secs(60);
const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";
const NSCD_DIR: &str = "/var/run/nscd";

/// Moves the calling process, which must have one thread, into the pod network of the agent with this run
/// directory. It keeps its user and its view of files. Short names resolve in the Kubernetes namespace
/// `namespace`.
///
/// # Errors
/// Fails if the agent does not run or refuses, or if the kernel refuses. The process may then be in some of
/// the namespaces, and should exit.
pub fn enter(run_dir: &Path, namespace: &str) -> Result<()> {
    let stream = UnixStream::connect(run_dir.join(SOCKET)).context("connect to this machine's agent")?;
    let agent = getsockopt(&stream, PeerCredentials)?.pid();
    stream.set_read_timeout(Some(TIMEOUT))?;
    let answer: Answer = serde_json::from_reader(&stream).context("wait for the pod network")?;
    let grant = answer.map_err(anyhow::Error::msg)?;

    let open = |file: &str| {
        let path = format!("/proc/{agent}/{file}");
        File::open(&path).with_context(|| format!("open {path}"))
    };
    let uid = geteuid();
    let gid = getegid();
    let network = open(&format!("fd/{}", grant.namespace))?;
    if !uid.is_root() {
        setns(open("ns/user")?, CloneFlags::CLONE_NEWUSER).context("enter the agent's user namespace")?;
    }
    setns(network, CloneFlags::CLONE_NEWNET).context("enter the network namespace")?;
    unshare(CloneFlags::CLONE_NEWNS).context("create a mount namespace")?;
    detach_mounts()?;
    use_cluster_dns(run_dir, &grant, namespace)?;
    if !uid.is_root() {
        // In the agent's user namespace the command would be root, with power over all pods.
        let inner_uid = geteuid();
        let inner_gid = getegid();
        unshare(CloneFlags::CLONE_NEWUSER).context("create a user namespace")?;
        fs::write("/proc/self/setgroups", "deny").context("deny setgroups")?;
        fs::write("/proc/self/uid_map", format!("{uid} {inner_uid} 1")).context("map the user")?;
        fs::write("/proc/self/gid_map", format!("{gid} {inner_gid} 1"))
            .context("map the primary group, which must be that of the agent")?;
    }
    Ok(())
}

fn use_cluster_dns(run_dir: &Path, grant: &Grant, namespace: &str) -> Result<()> {
    let node_text = grant.resolv_conf.read()?.unwrap_or_default();
    let mut files = vec![("resolv.conf", resolv_conf(&node_text, grant, namespace))];
    // If this user cannot read the file, neither can the command, and libc then uses DNS.
    if let Ok(bytes) = fs::read(NSSWITCH_CONF) {
        files.push(("nsswitch.conf", nsswitch_conf(&String::from_utf8_lossy(&bytes))));
    }
    etc::cover(run_dir, &files)?;
    // nscd would resolve names in the host's network. It replaces its socket at each start.
    let nscd = Path::new(NSCD_DIR);
    if nscd.is_dir() {
        etc::mount_tmpfs(nscd)?;
    }
    Ok(())
}

fn resolv_conf(host_text: &str, Grant { dns, domain, .. }: &Grant, namespace: &str) -> String {
    skiff_pod::default_resolv_conf(host_text, namespace, domain, *dns)
}

/// Replaces the sources of host names: systemd-resolved's ignores `resolv.conf`, and mDNS takes all names
/// that end in `.local`.
fn nsswitch_conf(host_text: &str) -> String {
    let others = host_text
        .lines()
        .filter(|line| !line.trim_start().starts_with("hosts"));
    others
        .chain(["hosts: files dns myhostname\n"])
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cluster_dns_resolves_host_names() {
        let grant = Grant {
            namespace: 0,
            dns: [10, 96, 0, 10].into(),
            domain: "c".into(),
            resolv_conf: Default::default(),
        };
        assert_eq!(
            resolv_conf(
                "nameserver 127.0.0.53\nsearch old\nsearch lan . # home\n",
                &grant,
                "n"
            ),
            "search n.svc.c svc.c c lan\nnameserver 10.96.0.10\noptions ndots:5\n"
        );
        assert_eq!(
            nsswitch_conf("hosts: files mdns4_minimal [NOTFOUND=return] resolve\npasswd: sss"),
            "passwd: sss\nhosts: files dns myhostname\n"
        );
    }
}
