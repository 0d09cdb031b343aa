//! The kubelet's paths, redirected host paths and mount propagation.

mod logs;
mod propagation;
mod redirect;

use std::process::Command;

use anyhow::Result;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, Namespace, User, eventually, need_root, run, shell_pod};

use crate::has;

/// Runs `test` on a machine with an empty `/var/log` and `/var/lib`, a private `/etc`, and shared mounts as
/// under systemd.
fn on_own_machine(user: User, options: &str, test: impl FnOnce(&Host) -> Result<()> + Send) -> Result<()> {
    need_root()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let registry = host.registry()?.address();
    let inside = move || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        on_host(
            "mount --make-rprivate /
             for dir in /var/log /var/lib /var/spool; do mount -t tmpfs -o mode=755 tmpfs $dir; done
             mkdir /var/spool/upper /var/spool/work
             mount -t overlay -o lowerdir=/etc,upperdir=/var/spool/upper,workdir=/var/spool/work overlay /etc
             touch /etc/machine-id
             mount --make-rshared /",
        )?;
        host.up(format!("--insecure-registry {registry} {options}"))
            .succeeds()?;
        let outcome = test(&host);
        let purged = host.skiff("down --purge --yes").succeeds();
        outcome.and(purged.map(drop))
    };
    std::thread::scope(|scope| scope.spawn(inside).join().expect("the test panicked"))
}

/// Runs a script as the machine's root.
fn on_host(script: &str) -> Result<String> {
    run(Command::new("sh").args(["-ec", script]))?.succeeds()
}

fn in_pod(ns: &Namespace<'_>, pod: &str, script: &str) -> Result<String> {
    ns.exec(pod, None, &["sh", "-ec", script])
}

/// A privileged pod with host paths: the path, its `mountPath` and its `mountPropagation`.
fn mounting(ns: &Namespace<'_>, name: &str, mounts: &[(&str, &str, &str)]) -> Result<Value> {
    let mut pod = shell_pod(
        name,
        &ns.cluster().image("v1")?,
        "trap exit TERM; sleep 1000 & wait",
    );
    let named = || {
        mounts
            .iter()
            .enumerate()
            .map(|(index, mount)| (format!("v{index}"), mount))
    };
    pod["spec"]["volumes"] = named()
        .map(|(name, mount)| json!({"name": name, "hostPath": {"path": mount.0}}))
        .collect();
    let container = &mut pod["spec"]["containers"][0];
    container["securityContext"] = json!({"privileged": true});
    container["volumeMounts"] = named()
        .map(|(name, mount)| json!({"name": name, "mountPath": mount.1, "mountPropagation": mount.2}))
        .collect();
    Ok(pod)
}

fn start(ns: &Namespace<'_>, name: &str, mounts: &[(&str, &str, &str)]) -> Result<()> {
    ns.apply(&[mounting(ns, name, mounts)?])?;
    ns.wait_ready(name).map(drop)
}

fn has_event(ns: &Namespace<'_>, pod: &str, parts: &[&str]) -> Result<()> {
    let events = || ns.kubectl(format!("get events --field-selector involvedObject.name={pod}"));
    eventually("the event", || has(&events().succeeds()?, parts))
}
