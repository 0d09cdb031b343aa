//! `skiff server confirm-restore`: makes a restored cluster the successor of its original.

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Namespace;
use kube::{
    Api, Client, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use skiff_protocol::volume::{UNCONFIRMED_RESTORE, awaits_confirmation};
use skiff_support::remedy;

use crate::{
    executor, kubeconfig,
    output::{confirm_change, say},
    paths::Paths,
};

const NAMESPACE: &str = "kube-system";
const SHARED: &str = "backup repositories, backup destination, audit log or ACME account";
const ADDRESSES: &str = "virtual IP or load balancer pool";

/// Returns the sentences that tell the user of a restored cluster what it waits for.
pub fn advice() -> String {
    format!(
        "The restored cluster writes nothing to the original's {SHARED}, and does not announce its {ADDRESSES}. \
         Unless this is a drill, run {} once it is up, or it takes no backups and renews no certificates.",
        remedy!("server confirm-restore")
    )
}

/// Whether the cluster waits for this command.
pub async fn is_pending(client: &Client) -> Result<bool> {
    let namespace = Api::<Namespace>::all(client.clone()).get(NAMESPACE).await;
    let namespace = namespace.with_context(|| format!("read namespace {NAMESPACE}"))?;
    Ok(awaits_confirmation(namespace.annotations()))
}

pub fn run(paths: &Paths, yes: bool) -> Result<()> {
    executor::local_runtime()?.block_on(async {
        let client = kubeconfig::client(paths).await?;
        if !is_pending(&client).await? {
            say!("this cluster waits for no confirmation; nothing changes");
            return Ok(());
        }
        if !yes {
            confirm_change(&format!(
                "Two clusters must not share their {SHARED}, nor a {ADDRESSES}. Has the original stopped for good?"
            ))?;
        }
        let patch = json!({"metadata": {"annotations": {UNCONFIRMED_RESTORE: null}}});
        Api::<Namespace>::all(client)
            .patch(NAMESPACE, &PatchParams::default(), &Patch::Merge(patch))
            .await
            .context("record the confirmation")?;
        say!("this cluster now succeeds the original, and continues its backups, audit log and certificates");
        Ok(())
    })
}
