//! `skiff manifests prune`.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, ListParams, Preconditions},
};

use super::{Report, folder::Key, inventory::Inventory, kinds::Kinds, read_whole};
use crate::{
    kubeconfig,
    output::{self, say},
    paths::Paths,
};

/// The kinds that are never pruned. Deleting such an object deletes data or objects that the folder never had.
const KEPT_KINDS: [&str; 4] = [
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolume",
    "PersistentVolumeClaim",
];

/// Deletes the objects that were created from the folder and are no longer in it.
pub async fn run(paths: &Paths, yes: bool) -> Result<()> {
    let report = Report::load(paths).context("no server with --manifests runs here")?;
    // The inventory is read before the folder, so that an object that is added meanwhile is not pruned.
    let inventory = Inventory::load(paths)?;
    let keys = read_keys(&report.dir)?;
    let client = kubeconfig::client(paths).await?;
    let claims = Api::<PersistentVolumeClaim>::all(client.clone())
        .list(&ListParams::default())
        .await?;
    let owns_claim = |uid: &str| {
        claims
            .iter()
            .flat_map(|claim| claim.owner_references())
            .any(|owner| owner.uid == uid)
    };
    let mut kinds = Kinds::new(client);
    let mut due = Vec::new();
    for (uid, entry) in inventory.removed(&keys) {
        match entry
            .find(&uid, &mut kinds)
            .await
            .with_context(|| format!("look up {entry}"))?
        {
            Some(_) if KEPT_KINDS.contains(&&*entry.key.kind) || owns_claim(&uid) => {
                say!("keeping {entry}, which may hold data; delete it with kubectl")
            }
            Some(api) => due.push((uid, entry, api)),
            None => {}
        }
    }
    if due.is_empty() {
        say!("nothing to prune");
    } else if !yes {
        for (_, entry, _) in &due {
            say!("no longer in the folder: {entry}");
        }
        ensure!(output::confirm("Delete them?")?, "nothing was pruned");
    }
    ensure!(
        read_keys(&report.dir)? == keys,
        "the folder has changed meanwhile; nothing was pruned"
    );
    for (uid, entry, api) in due {
        let options = DeleteParams::background().preconditions(Preconditions {
            uid: Some(uid),
            resource_version: None,
        });
        match api.delete(&entry.key.name, &options).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error).with_context(|| format!("delete {entry}")),
            Ok(_) => {}
        }
        say!("deleted {entry}");
    }
    Ok(())
}

fn read_keys(dir: &Path) -> Result<BTreeSet<Key>> {
    let manifests = read_whole(dir).context("nothing was pruned")?;
    ensure!(
        !manifests.is_empty(),
        "{dir:?} has no objects, as if it were not mounted; nothing was pruned"
    );
    Ok(manifests.into_iter().map(|manifest| manifest.key).collect())
}
