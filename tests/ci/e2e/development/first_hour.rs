//! A newcomer's restarts, failed starts and merged kubeconfigs. `command_line` pins the usage errors and
//! tips.

use anyhow::{Result, ensure};
use skiff_tests::{Lan, User, run};

use crate::has;

skiff_tests::cases! {
    ordinary: settings_and_merged_contexts_follow_restarts_and_purges;
}

fn settings_and_merged_contexts_follow_restarts_and_purges(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    for _ in 0..2 {
        host.skiff("up --port 0 --listen 127.0.0.1 --node-label a=1,b=2")
            .succeeds()?;
    }
    host.skiff("kubeconfig --merge").succeeds()?;
    host.skiff("kubeconfig --merge --context tunnel --server https://127.0.0.1:9443")
        .succeeds()?;
    has(
        &host.kubectl("get nodes -l a=1,b=2 -o name").succeeds()?,
        &["node/"],
    )?;
    has(
        &host.skiff("agent --local-server --node-name second").fails(1)?,
        &["--data-dir", "--node-name"],
    )?;
    host.down().succeeds()?;
    has(&host.up("").stderr, &["keeping --listen=127.0.0.1"])?;

    let kubeconfig = host.home().join(".kube/config");
    let before_purge = std::fs::read_to_string(&kubeconfig)?;
    has(
        &host.skiff("down --purge").succeeds()?,
        &["removed context \"tunnel\" from"],
    )?;
    let after_purge = std::fs::read_to_string(&kubeconfig)?;
    ensure!(
        !after_purge.contains("skiff") && !after_purge.contains("tunnel"),
        "{after_purge}"
    );
    host.up("--local-only --timeout 0").fails(1)?;
    host.down().succeeds()?;
    // Even a start that has failed leaves its settings in force.
    has(
        &host.skiff("install server --dry-run").succeeds()?,
        &["--local-only"],
    )?;
    has(&host.up("").stderr, &["keeping --local-only"])?;
    host.skiff("down --purge").succeeds()?;
    // A kubeconfig that the purge did not see has the contexts of the earlier cluster, which `up` renews.
    std::fs::write(&kubeconfig, before_purge)?;
    host.up("").succeeds()?;
    has(&std::fs::read_to_string(&kubeconfig)?, &["127.0.0.1:9443"])?;
    let mut merged = host.kubectl_command("get nodes --kubeconfig");
    run(merged.arg(&kubeconfig))?.succeeds().map(drop)
}
