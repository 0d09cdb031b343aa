//! Help, usage errors and tips, on a machine without a cluster.

use anyhow::{Result, ensure};
use skiff_tests::{Cluster, User};

use super::transcript::Transcript;

skiff_tests::cases! {
    ordinary: mistakes_get_a_tip_and_create_nothing;
}

fn mistakes_get_a_tip_and_create_nothing(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let mut shell = Transcript::new(&cluster)?;
    for words in [
        "--help",
        "nonsense",
        "start",
        "restart",
        "--name a create cluster",
        "up --workers 2",
        "up --write-kubeconfig-mode 644",
        "stauts",
        "up --local-onyl",
        "image load web:v1",
        "image import web:v1",
        "why pod web",
        "up --node-label a=b=c",
        "up --node-label node-role.kubernetes.io/x=",
    ] {
        shell.skiff(words)?;
    }
    for mistake in [
        "local-onyl: true",
        "local-only: maybe",
        "audit-log-path: $OTHER/x",
    ] {
        shell.write("config.yaml", &format!("max-pods: 7\n{mistake}\n"))?;
        shell.skiff("up --config config.yaml")?;
    }
    for words in ["status", "clusters", "--data-dir /nowhere server list", "config"] {
        shell.skiff(words)?;
    }
    shell.check("usage")?;
    ensure!(
        !cluster.data_dir().exists(),
        "a command has created the data directory"
    );
    Ok(())
}
