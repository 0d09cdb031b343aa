//! The server's loop: applies the folder at the start, after each change, and again while objects fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result};
use kube::api::{Patch, PatchParams};
use prometheus_client::metrics::gauge::Gauge;
use skiff_support::Backoff;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use super::{
    Report,
    folder::{Key, Listing, Manifest},
    inventory::Inventory,
    kinds::Kinds,
    plain,
};
use crate::{kubeconfig, output::error_chain, paths::Paths};

pub(super) const FIELD_MANAGER: &str = "skiff-manifests";
/// The folder is polled, because a host's changes to a guest's shared folder cause no inotify event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long files must stay unchanged before they are applied. Applying a half-written file would remove fields.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(15);
/// The time limit for applying one object, which is longer than a webhook may take.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(40);

struct Applier {
    paths: Paths,
    dir: PathBuf,
    /// The digest of each object as last applied. An unchanged object is not applied again, so edits in the cluster stay until a restart.
    applied: BTreeMap<Key, [u8; 32]>,
}

/// Runs until the server stops, and keeps `error_count` current.
pub async fn run(paths: Paths, dir: PathBuf, error_count: Gauge) {
    let mut applier = Applier {
        paths,
        dir,
        applied: BTreeMap::new(),
    };
    let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
    let mut listing = applier.list().await;
    loop {
        let errors = applier
            .apply_folder(listing.as_ref())
            .await
            .unwrap_or_else(|error| Some(vec![error_chain(&error)]));
        let retry = match &errors {
            Some(errors) if errors.is_empty() => None,
            _ => Some(Instant::now() + backoff.next_delay()),
        };
        if let Some(errors) = errors {
            error_count.set(errors.len().try_into().unwrap_or(i64::MAX));
            Report::new(&applier.dir, applier.applied.len(), errors).save(&applier.paths);
        }
        if applier.wait_for_change(&mut listing, retry).await {
            backoff.reset();
        }
    }
}

impl Applier {
    /// Lists the folder. Returns `None` if it is refused or unreadable.
    async fn list(&self) -> Option<Listing> {
        let dir = self.dir.clone();
        spawn_blocking(move || Listing::of(&dir)).await.ok()?.ok()
    }

    /// Waits until the files have changed and settled, and updates `listing`. Returns false if the `deadline` comes first.
    async fn wait_for_change(&self, listing: &mut Option<Listing>, deadline: Option<Instant>) -> bool {
        while self.list().await == *listing {
            let left = deadline.map_or(POLL_INTERVAL, |at| at.duration_since(Instant::now()));
            if left.is_zero() {
                return false;
            }
            sleep(left.min(POLL_INTERVAL)).await;
        }
        loop {
            *listing = self.list().await;
            sleep(SETTLE_TIME).await;
            if self.list().await == *listing {
                return true;
            }
        }
    }

    /// Applies the new and changed objects, and returns the errors. Returns `None` if the files differ from the `settled` ones.
    async fn apply_folder(&mut self, settled: Option<&Listing>) -> Result<Option<Vec<String>>> {
        let dir = self.dir.clone();
        let (mut manifests, mut errors) =
            spawn_blocking(move || Listing::of(&dir).map(|listing| listing.read())).await??;
        if self.list().await.as_ref() != settled {
            return Ok(None);
        }
        let keys: BTreeSet<_> = manifests.iter().map(|manifest| manifest.key.clone()).collect();
        self.applied.retain(|key, _| keys.contains(key));
        manifests.retain(|manifest| self.applied.get(&manifest.key) != Some(&manifest.digest));
        manifests.sort_by_key(|manifest| {
            !["Namespace", "CustomResourceDefinition"].contains(&&*manifest.key.kind)
        });

        // Each pass has a new client, because the administrator's certificate is renewed.
        let mut kinds = Kinds::new(kubeconfig::client(&self.paths).await?);
        let mut inventory = Inventory::load(&self.paths)?;
        for manifest in manifests {
            self.applied.remove(&manifest.key);
            let applied = timeout(OBJECT_TIMEOUT, apply(&manifest, &mut kinds, &mut inventory)).await;
            match applied.context("no answer").and_then(|applied| applied) {
                Ok(()) => {
                    self.applied.insert(manifest.key.clone(), manifest.digest);
                }
                Err(error) => errors.push(format!("{manifest}: {}", error_chain(&error))),
            }
        }
        if errors.is_empty() {
            inventory.forget_deleted(&keys, &mut kinds).await;
        }
        let paths = self.paths.clone();
        spawn_blocking(move || inventory.save(&paths)).await??;
        Ok(Some(errors))
    }
}

async fn apply(manifest: &Manifest, kinds: &mut Kinds, inventory: &mut Inventory) -> Result<()> {
    let Manifest {
        key, version, object, ..
    } = manifest;
    let api = kinds.api(key, version).await?;
    let api = api.context(match &*key.group {
        "helm.cattle.io" => {
            "skiff has no Helm controller: run `helm install`, or put the output of `helm template` into this folder (docs/guides/helm.md)"
        }
        _ => "the server does not know this kind and version; waiting for its CustomResourceDefinition",
    })?;
    let existing = api.get_opt(&key.name).await?;
    let (is_new, last) = (
        existing.is_none(),
        existing.as_ref().and_then(plain::last_written),
    );
    let options = PatchParams::apply(FIELD_MANAGER).force().validation_strict();
    let write_plainly = || plain::write(&kinds.client, &api, manifest, is_new, last.as_ref());
    let applied = match last {
        Some(_) => write_plainly().await?,
        None => match api.patch(&key.name, &options, &Patch::Apply(object)).await {
            Err(kube::Error::Api(status)) if status.message.contains(plain::UNMERGEABLE) => {
                write_plainly().await?
            }
            applied => applied?,
        },
    };
    inventory.record(manifest, applied.metadata, is_new);
    Ok(())
}
