//! Mistakes of a newcomer.

use anyhow::{Result, ensure};
use skiff_tests::{Lan, User, run};

use crate::has;

skiff_tests::cases! {
    ordinary: mistakes_are_named_at_once;
}

fn mistakes_are_named_at_once(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    has(&host.skiff("start").fails(2)?, &["use 'skiff up'"])?;
    has(
        &host.skiff("--name a create cluster").fails(2)?,
        &["use 'skiff up"],
    )?;
    has(
        &host.up("--write-kubeconfig-mode 644").fails(2)?,
        &["skiff kubeconfig"],
    )?;
    has(&host.up("--node-label a=b=c").fails(2)?, &["--node-label"])?;
    has(
        &host.up("--node-label node-role.kubernetes.io/x=").fails(1)?,
        &["kubectl label node"],
    )?;
    ensure!(!host.data_dir().exists());

    for _ in 0..2 {
        host.skiff("up --port 0 --listen 127.0.0.1 --node-label a=1,b=2")
            .ok()?;
    }
    host.skiff("kubeconfig --merge").ok()?;
    host.skiff("kubeconfig --merge --context tunnel --server https://127.0.0.1:9443")
        .ok()?;
    has(&host.kubectl("get nodes -l a=1,b=2 -o name").ok()?, &["node/"])?;
    has(
        &host.skiff("agent --local-server --node-name second").fails(1)?,
        &["--data-dir", "--node-name"],
    )?;
    host.down().ok()?;
    has(&host.up("").stderr, &["keeping --listen=127.0.0.1"])?;

    let kubeconfig = host.home().join(".kube/config");
    let before_purge = std::fs::read_to_string(&kubeconfig)?;
    has(
        &host.skiff("down --purge").ok()?,
        &[
            "removed context \"skiff\" from",
            "removed context \"tunnel\" from",
            ".kube/config",
        ],
    )?;
    let after_purge = std::fs::read_to_string(&kubeconfig)?;
    ensure!(
        !after_purge.contains("skiff") && !after_purge.contains("tunnel"),
        "{after_purge}"
    );
    host.up("--local-only --timeout 0").fails(1)?;
    host.down().ok()?;
    let opened = host.skiff("install server --dry-run");
    has(&opened.stderr, &["ran this cluster with --local-only"])?;
    let closed = host.skiff("install server --dry-run --local-only");
    ensure!(!closed.stderr.contains("ran this cluster"), "{}", closed.stderr);
    closed.ok()?;
    has(&host.up("").stderr, &["keeping --local-only"])?;
    host.skiff("down --purge").ok()?;
    // A kubeconfig that the purge did not see has the contexts of the earlier cluster, which `up` renews.
    std::fs::write(&kubeconfig, before_purge)?;
    host.up("").ok()?;
    has(&std::fs::read_to_string(&kubeconfig)?, &["127.0.0.1:9443"])?;
    let mut merged = host.kubectl_command("get nodes --kubeconfig");
    run(merged.arg(&kubeconfig))?.ok().map(drop)
}
