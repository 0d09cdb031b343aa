//! `skiff manifests prune`.

use anyhow::{Result, ensure};
use skiff_manifests::prune::{Cluster, Prune, PruneAction};

use crate::{
    kubeconfig, manifests,
    output::{self, say},
    paths::Paths,
};

/// Deletes the objects that were created from the folder and are no longer in it.
pub async fn prune(paths: &Paths, yes: bool) -> Result<()> {
    let prune = Prune::read(&manifests::state_files(paths))?;
    let mut cluster = Cluster::read(kubeconfig::client(paths).await?).await?;
    let mut due = Vec::new();
    for object in prune.candidates() {
        match cluster.judge(&object).await? {
            PruneAction::MayHoldData => say!("keeping {object}, which may hold data; delete it with kubectl"),
            PruneAction::Delete(deletion) => due.push((object, deletion)),
            PruneAction::Gone => {}
        }
    }
    if due.is_empty() {
        say!("nothing to prune");
    } else if !yes {
        for (object, _) in &due {
            say!("no longer in the folder: {object}");
        }
        ensure!(output::confirm("Delete them?")?, "nothing was pruned");
    }
    prune.check_unchanged()?;
    for (object, deletion) in due {
        deletion.run().await?;
        say!("deleted {object}");
    }
    Ok(())
}
