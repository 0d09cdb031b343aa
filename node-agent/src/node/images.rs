//! Image garbage collection: above the high threshold, removes the images that no local pod uses, least
//! recently used first, down to the low threshold. Source: Kubernetes, "Garbage Collection", container image
//! lifecycle.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use k8s_openapi::api::core::v1::Pod;
use skiff_image::{ImageStore, Survey};
use skiff_image_pull::share::Cluster;
use skiff_node_client::NodeContext;
use skiff_objects::PodFacts as _;
use skiff_pod::Pods;
use skiff_pod_spec::pod;
use skiff_support::chain;
use skiff_traffic::Traffic;
use tracing::warn;

/// The kubelet's defaults: the check interval, the thresholds in percent of the disk, and the minimum age of
/// an image.
const PERIOD: Duration = Duration::from_secs(300);
pub(super) const HIGH_THRESHOLD_PERCENT: u64 = 85;
pub(super) const LOW_THRESHOLD_PERCENT: u64 = 80;
pub(super) const MIN_AGE: Duration = Duration::from_secs(120);

/// How long evictions wait for the image cache, whose filesystem may hang.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a collection waits for the servers, which the full disk may have stopped.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

/// A goal that removes all unused images, and is not expected to be met.
const EVERYTHING: u64 = u64::MAX;

/// Whether a collection spares the images of sleeping Services.
pub(crate) enum SleepingImages {
    Keep,
    Remove,
}

/// Removes the images that neither the pods of this node nor sleeping Services use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ImageCollector {
    pub node: Arc<NodeContext>,
    pub pods: Pods,
    pub images: ImageStore,
    pub traffic: Traffic,
}

impl ImageCollector {
    /// Checks the disk periodically.
    #[tracing::instrument(name = "image_gc", skip_all)]
    pub async fn run(self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            // Until the API has answered, any image may be that of a pod which is not known yet.
            if !self.pods.is_synced() {
                continue;
            }
            let dir = self.dir();
            // The collection reports a disk that cannot be measured.
            let survey = match self.images.on_disk(move |_| bytes_to_free(&dir, excess)).await {
                Ok(1..) => self.release_replaced().await,
                Ok(0) | Err(_) => Survey::default(),
            };
            collect(&self, &self.pods.list(), SleepingImages::Keep, survey, excess).await;
        }
    }

    fn dir(&self) -> PathBuf {
        self.pods.config().dirs.data.join("images")
    }

    /// Has the cluster delete the replaced images that this node holds, and returns its answer about the
    /// unpacked ones. Without an answer, only the images of registries can be removed.
    pub async fn release_replaced(&self) -> Survey {
        let cluster = Cluster(Arc::clone(&self.node));
        let deadline = tokio::time::Instant::now() + SURVEY_TIMEOUT;
        let (reclaimed, survey) = tokio::join!(
            tokio::time::timeout_at(deadline, cluster.reclaim(&self.images)),
            tokio::time::timeout_at(deadline, cluster.survey(&self.images)),
        );
        if let Err(error) = reclaimed.unwrap_or_else(|late| Err(late.into())) {
            warn!(
                error = chain(&error),
                "failed to have the cluster delete replaced images"
            );
        }
        let survey = survey.unwrap_or_else(|late| Err(late.into()));
        let survey = survey.unwrap_or_else(|error| {
            warn!(
                error = chain(&error),
                "failed to ask which images the cluster needs"
            );
            Survey::default()
        });
        if let Some(in_use) = self.in_use() {
            let survey = survey.clone();
            let forget = move |store: &ImageStore| store.forget_stale_tags(&survey, &in_use);
            if let Err(error) = self.images.on_disk(forget).await {
                warn!(
                    error = chain(&error),
                    "failed to drop the tags that the cluster has moved"
                );
            }
        }
        survey
    }

    /// Returns the images of the node's pods and of sleeping Services, once the pods are known.
    pub fn in_use(&self) -> Option<Vec<String>> {
        if !self.pods.is_synced() {
            return None;
        }
        let pods = self.pods.list();
        let pod_images = pods.iter().flat_map(|pod| names(pod));
        Some(pod_images.chain(self.traffic.sleeping_images()).collect())
    }

    /// Empties the user's image cache, to relieve disk pressure.
    pub async fn empty_cache(&self) {
        let emptied = self.images.on_disk(ImageStore::empty_user_cache);
        let emptied = tokio::time::timeout(CACHE_TIMEOUT, emptied).await;
        if let Err(error) = emptied.unwrap_or_else(|late| Err(late.into())) {
            warn!(%error, "failed to empty the image cache");
        }
    }

    /// Removes every image that no unfinished pod uses and that `survey` gives up, to relieve disk pressure.
    pub async fn remove_unused(&self, sleeping: SleepingImages, survey: Survey) {
        if self.pods.is_synced() {
            let mut active = self.pods.list();
            active.retain(|pod| !pod.has_ended());
            collect(self, &active, sleeping, survey, |_, _| EVERYTHING).await;
        }
    }
}

/// Frees the bytes that `goal` returns for the disk's size and available bytes, keeping the images of `pods`.
async fn collect(
    collector: &ImageCollector,
    pods: &[Arc<Pod>],
    sleeping: SleepingImages,
    survey: Survey,
    goal: fn(u64, u64) -> u64,
) {
    let names: Vec<_> = pods.iter().flat_map(|pod| names(pod)).collect();
    let store = collector.images.clone();
    let dir = collector.dir();
    let sleeping: Vec<_> = match sleeping {
        SleepingImages::Keep => collector.traffic.sleeping_images().collect(),
        SleepingImages::Remove => Vec::new(),
    };
    let free_space =
        tokio::task::spawn_blocking(move || free_space(&store, &dir, &names, &sleeping, &survey, goal));
    if let Ok(Err((reason, message))) = free_space.await {
        warn!(reason, message, "image garbage collection failed");
        if let Some(node) = &*collector.node.object.borrow() {
            collector.node.events.warn_node(node, reason, message);
        }
    }
}

/// Returns the images that a pod uses: those it names, and those its containers started from, which may have
/// lost their names since.
pub fn names(pod: &Pod) -> Vec<String> {
    let named = pod::containers(pod)
        .into_iter()
        .filter_map(|(_, container)| container.image);
    let started = pod.status.iter().flat_map(pod::container_statuses);
    named
        .chain(pod::volumes(pod).filter_map(|volume| volume.image.as_ref()?.reference.clone()))
        .chain(started.map(|container| container.image_id.clone()))
        .collect()
}

/// Removes images if the disk is too full. The error is the reason and message of an event, if that does not
/// help.
fn free_space(
    store: &ImageStore,
    dir: &Path,
    pod_images: &[String],
    sleeping_images: &[String],
    survey: &Survey,
    goal: fn(u64, u64) -> u64,
) -> Result<(), (&'static str, String)> {
    let failed = |message| ("ImageGCFailed", message);
    // A lease protects an image from removal, so nothing is removed if the leases cannot be taken.
    let lease = |names| store.lease_all(names).map_err(|error| failed(chain(&error)));
    let used = lease(pod_images)?;
    // The images of sleeping Services are leased but not noted as used, which would make them too young to
    // remove under disk pressure.
    let _sleeping = lease(sleeping_images)?;
    // A failure is only logged, because this write fails on a full disk, where collection matters most.
    if let Err(error) = store.note_used(&used) {
        warn!(error = chain(&error), "failed to record which images are in use");
    }
    let wanted = bytes_to_free(dir, goal).map_err(|error| failed(format!("{dir:?}: {error}")))?;
    let freed = store
        .free(wanted, SystemTime::now() - MIN_AGE, survey)
        .map_err(|error| failed(chain(&error)))?;
    if freed >= wanted || wanted == EVERYTHING {
        return Ok(());
    }
    let message = format!(
        "the image filesystem is more than {HIGH_THRESHOLD_PERCENT}% full, and removing unused images has freed {freed} \
         bytes: the rest is images in use, logs, volumes or other data"
    );
    Err(("FreeDiskSpaceFailed", message))
}

/// Measures the disk of `dir`, and applies `goal`; blocks.
fn bytes_to_free(dir: &Path, goal: fn(u64, u64) -> u64) -> nix::Result<u64> {
    let disk = nix::sys::statvfs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    Ok(goal(bytes(disk.blocks()), bytes(disk.blocks_available())))
}

/// Returns the bytes to free on a disk of this size: none up to the high threshold, else all above the low
/// one.
fn excess(size: u64, available: u64) -> u64 {
    let percent = size / 100;
    if available >= percent * (100 - HIGH_THRESHOLD_PERCENT) {
        return 0;
    }
    percent * (100 - LOW_THRESHOLD_PERCENT) - available
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_disk_past_the_high_mark_is_emptied_to_the_low_one() {
        for (available, wanted) in [(1000, 0), (150, 0), (149, 51), (0, 200)] {
            assert_eq!(excess(1000, available), wanted, "{available}");
        }
        assert_eq!(excess(0, 0), 0);
    }

    #[test]
    fn a_pod_uses_what_it_names_and_what_it_was_started_from() {
        let started =
            |id: &str| json!([{"name": "c", "imageID": id, "image": "", "ready": true, "restartCount": 0}]);
        let pod = json!({
            "spec": {
                "initContainers": [{"name": "i", "image": "r.test/i:1"}],
                "containers": [{"name": "c", "image": "r.test/c:1"}],
            },
            "status": {
                "initContainerStatuses": started("r.test/i@sha256:1"),
                "containerStatuses": started("r.test/c@sha256:2"),
            },
        });
        let names = names(&serde_json::from_value(pod).expect("pod"));
        let all = [
            "r.test/i:1",
            "r.test/c:1",
            "r.test/i@sha256:1",
            "r.test/c@sha256:2",
        ];
        assert_eq!(names, all);
    }

    #[test]
    fn nothing_is_removed_if_the_images_in_use_cannot_be_looked_up() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(skiff_image::Config {
            dir: dir.path().to_owned(),
            ..Default::default()
        })
        .unwrap();
        let cached = dir.path().join("blobs/pulled/0-0");
        std::fs::write(&cached, "blob").unwrap();
        std::fs::write(dir.path().join("index.json"), "{").unwrap();
        let names = ["r.test/a:1".to_owned()];
        let (reason, _) = free_space(&store, dir.path(), &names, &[], &Survey::default(), |_, _| {
            EVERYTHING
        })
        .unwrap_err();
        assert_eq!(reason, "ImageGCFailed");
        assert!(cached.exists());
    }
}
