//! Gets a container's root filesystem: an image under its pull policy, or a plain OCI bundle
//! (`image: bundle:///path`).
//!
//! The main path starts at [`Puller::ensure`]. The module [`share`] exchanges cluster images with other
//! nodes.

mod earlier_releases;
mod plan;
mod registry;
mod secrets;
pub mod share;

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::share::Cluster;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod};
use skiff_host_paths::HostPaths;
use skiff_image::{Image, ImageStore, Origin};
use skiff_node_client::NodeContext;
use skiff_pod_spec::{NodeDirs, pod};
use skiff_protocol::{
    events::Severity,
    image::{Resolution, repository},
    messages::StartFailure,
};
use skiff_support::chain;
use skiff_tasks::offload::{on_host_path, on_path};

use self::{
    earlier_releases::{SilentSources, has_run_image},
    plan::{Local, Plan, asks_registry_first, plan},
    registry::{RegistryFailure, RegistryImage, RegistryPull},
};

/// Scheme of images that are directories on this node with a `config.json` and a root file system. Pod
/// Security treats images that start with `bundle:` as hostPath, so no other spelling may lead to a path of
/// the node.
const BUNDLE: &str = "bundle://";

/// How long a container's first start waits for the cluster to resolve its image.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a restart waits for the cluster to resolve its image. A restart must not depend on the control
/// plane.
const RESTART_RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often, and for how long, the servers are asked about an image that has started without their answer.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);
const CONFIRM_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a container waits for a registry when an image of this node could run at once.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The source of a container's root filesystem.
#[derive(Clone, Debug)]
pub enum Source {
    /// An image of the store.
    Image(Box<Image>),
    /// A bundle directory with its configuration.
    Bundle {
        /// Root file system.
        rootfs: PathBuf,
        /// The bundle's `config.json`.
        spec: Box<oci_spec::runtime::Spec>,
    },
}

impl Source {
    /// Returns the `imageID` for the container's status.
    pub fn id(&self) -> String {
        match self {
            Self::Image(image) => image.digests.first().unwrap_or(&image.id).clone(),
            Self::Bundle { rootfs, .. } => format!("{BUNDLE}{}", rootfs.display()),
        }
    }
}

/// A failure to get an image, as the reason and message of the waiting container.
#[derive(Clone, Debug)]
pub struct PullFailure {
    /// `ErrImagePull`, `ErrImageNeverPull`, `InvalidImageName`, …
    pub reason: &'static str,
    /// Text for the status.
    pub message: String,
}

/// Gets the images of containers and of image volumes. Cheap to clone.
#[derive(Clone)]
pub struct Puller {
    node: Arc<NodeContext>,
    images: ImageStore,
    dirs: NodeDirs,
    paths: HostPaths,
    silent_sources: Arc<SilentSources>,
}

impl Puller {
    /// Pulls into `images`, with the pull secrets that `node` may read.
    pub fn new(node: Arc<NodeContext>, images: ImageStore, dirs: NodeDirs, paths: HostPaths) -> Self {
        Self {
            node,
            images,
            dirs,
            paths,
            silent_sources: Arc::default(),
        }
    }

    /// Finds or pulls the image of a container, with the kubelet's events.
    ///
    /// # Errors
    /// Returns the reason and message for the container's status. The caller retries with a backoff.
    pub async fn ensure(&self, pod: &Pod, container: &Container) -> Result<Source, PullFailure> {
        ensure(self, pod, container).await
    }
}

#[tracing::instrument(name = "ensure_image", skip_all, fields(container = container.name))]
async fn ensure(puller: &Puller, pod: &Pod, container: &Container) -> Result<Source, PullFailure> {
    let name = container.image.clone().unwrap_or_default();
    if let Some(path) = name.strip_prefix(BUNDLE) {
        let dir = PathBuf::from(path);
        let paths = puller.paths.clone();
        let found = on_host_path(pod::namespace(pod), path.as_ref(), move || bundle(dir, &paths)).await;
        return found.map_err(|error| PullFailure {
            reason: "ErrImagePull",
            message: error.to_string(),
        })?;
    }
    let field = Some(pod::field_path(container, pod));
    let policy = container.image_pull_policy.as_deref().unwrap_or("IfNotPresent");
    let event = |severity, reason, text| puller.node.events.pod(pod, field.clone(), severity, reason, text);
    // Each failed attempt ends with two events: one with its cause, and one with the status's reason.
    let failure = |reason, event_reason, event_text, message| {
        event(Severity::Warning, event_reason, event_text);
        event(Severity::Warning, "Failed", format!("Error: {reason}"));
        PullFailure { reason, message }
    };
    let fail = |error: &skiff_image::Error, hint: &str| {
        let message = chain(error) + hint;
        if let skiff_image::Error::InvalidName { .. } = error {
            let text = format!("Failed to apply default image tag \"{name}\": {message}");
            return failure("InvalidImageName", "InspectFailed", text.clone(), text);
        }
        let text = format!("Failed to pull image \"{name}\": {message}");
        failure("ErrImagePull", "Failed", text, message)
    };
    let full_name = skiff_image::name(&name).map_err(|error| fail(&error, ""))?;
    // The store is searched under any policy, so that while the disk hangs the pod waits in its lane, and
    // retried pulls add no threads.
    let store = puller.images.clone();
    let reference = name.clone();
    let found = on_path(&puller.dirs.pod(pod).containers(), move || store.find(&reference)).await;
    let mut found = found.map_err(|error| fail(&error, ""))?;
    let is_restart = found.is_some() && has_run(pod, container);
    let limit = if is_restart {
        RESTART_RESOLVE_TIMEOUT
    } else {
        RESOLVE_TIMEOUT
    };
    let resolution = Cluster(puller.node.clone())
        .resolve(&full_name, limit)
        .await
        .map(|resolution| match resolution {
            // As with a registry, the removal of a tag stops only new pods.
            Resolution::Removed if is_restart => Resolution::Unknown,
            other => other,
        });
    let is_current =
        matches!((&found, &resolution), (Some(image), Ok(resolution)) if resolves_to(resolution, image));
    let mut local = found
        .as_ref()
        .map_or(Local::Absent, |image| match image.origin(&full_name) {
            None => Local::Pulled,
            Some(Origin::Cluster) => Local::Cached,
            Some(Origin::Imported(time)) => Local::Imported(time.elapsed().unwrap_or(Duration::MAX)),
        });
    let mut chosen = plan(policy, local, resolution.as_ref().ok(), is_current);
    if chosen.runs_local_image()
        && let Some(image) =
            found.take_if(|image| !image.is_verified && !has_run_image(pod, container, image))
    {
        let resolution = resolution.as_ref().ok();
        let (image, has_refused) = earlier_releases::verify(puller, pod, &full_name, resolution, image).await;
        let is_personal = puller.images.may_be_personal(&image.id, has_refused).await;
        if is_personal.map_err(|error| fail(&error, ""))? {
            local = Local::Withheld;
            chosen = plan(policy, local, resolution, false);
        }
        found = Some(image);
    }
    if chosen.runs_local_image()
        && let Some(image) = found.as_ref().filter(|image| image.is_restricted)
        && !has_run_image(pod, container, image)
    {
        let claim = secrets::claim(&puller.node.client, pod, limit, is_restart).await;
        let store = puller.images.clone();
        let id = image.id.clone();
        let reference = name.clone();
        let check = move || store.admits(&id, &reference, &claim);
        let is_admitted = on_path(&puller.dirs.pod(pod).containers(), check).await;
        if !is_admitted.map_err(|error| fail(&error, ""))? {
            local = Local::Withheld;
            chosen = plan(policy, local, resolution.as_ref().ok(), false);
        }
    }
    // The ID and the digests of the import that the plan would run.
    let import: Vec<String> = match (&chosen, &resolution, &found) {
        (Plan::Cluster, Ok(Resolution::Found { id, digest, .. }), _) => vec![id.clone(), digest.clone()],
        (_, _, Some(image)) => image.digests.iter().chain([&image.id]).cloned().collect(),
        _ => Vec::new(),
    };
    let is_import = |digest: &str| {
        import
            .iter()
            .any(|known| known.rsplit('@').next() == Some(digest))
    };
    let same_as_import = format!("Using the import of image \"{name}\", which is the same as its registry's");
    // The registry's image is pulled by its digest, so that the import keeps its tag.
    let mut over_import = None;
    if asks_registry_first(policy, &chosen, &full_name) {
        match registry_digest(puller, pod, &full_name).await {
            Ok(digest) if is_import(&digest) => event(Severity::Normal, "ImportUsed", same_as_import.clone()),
            Ok(digest) => {
                over_import = Some(format!("{}@{digest}", repository(&full_name)));
                chosen = Plan::Registry;
            }
            Err(error) => {
                let text = format!(
                    "Using the import of image \"{name}\", because its registry did not supply it: {}",
                    chain(&error)
                );
                event(Severity::Normal, "ImportUsed", text);
            }
        }
    }
    let resolution = match (chosen, found, resolution) {
        (plan, Some(image), _) if plan.runs_local_image() => {
            if plan == Plan::Override {
                event(
                    Severity::Warning,
                    "LocalImage",
                    format!("Image \"{name}\" was imported on this node, and differs from the cluster's"),
                );
            } else if plan == Plan::Unconfirmed {
                let cluster = Cluster(puller.node.clone());
                tokio::spawn(confirm(
                    cluster,
                    pod.clone(),
                    field.clone(),
                    full_name.clone(),
                    image.clone(),
                ));
            }
            event(
                Severity::Normal,
                "Pulled",
                format!(
                    "Container image \"{name}\" already present on machine and can be accessed by the pod"
                ),
            );
            return Ok(Source::Image(Box::new(image.under_name(&full_name))));
        }
        (Plan::Missing, ..) => {
            let hint = hint(puller, &name, local).await;
            let message =
                format!("Container image \"{name}\" is not present with pull policy of Never{hint}");
            let reason = "ErrImageNeverPull";
            return Err(failure(reason, reason, message.clone(), message));
        }
        (Plan::Undecided, _, Err(error)) => {
            let operation = "ask whether the cluster has it".into();
            return Err(fail(
                &skiff_image::Error::Pull {
                    reference: full_name,
                    operation,
                    source: error.into(),
                },
                "",
            ));
        }
        (_, _, resolution) => resolution,
    };
    event(Severity::Normal, "Pulling", format!("Pulling image \"{name}\""));
    let begin = Instant::now();
    let images = puller.images.for_namespace(pod::namespace(pod));
    let image = if over_import.is_none()
        && let Ok(Resolution::Found { digest, nodes, .. }) = resolution
    {
        images
            .pull_from_cluster(&name, &digest, nodes)
            .await
            .map_err(|error| fail(&error, ""))?
    } else {
        let keyring = secrets::keyring(&puller.node, pod).await;
        let pull = RegistryPull {
            cluster: Cluster(puller.node.clone()),
            images: &images,
            pod,
            image: &name,
            full_name: over_import.as_deref().unwrap_or(&full_name),
            policy,
        };
        match pull.run(&keyring).await {
            Ok(RegistryImage { image, outage }) => {
                if let Some(outage) = outage {
                    let text = format!(
                        "Using the copy of image \"{name}\" that a node pulled earlier: {}",
                        chain(&outage)
                    );
                    event(Severity::Warning, "RegistryUnavailable", text);
                }
                image
            }
            Err(RegistryFailure { error, hint }) if !hint.is_empty() => return Err(fail(&error, &hint)),
            Err(RegistryFailure { error, .. }) if matches!(local, Local::Pulled | Local::Imported(_)) => {
                return Err(fail(
                    &error,
                    "; this node has the image, but imagePullPolicy is Always",
                ));
            }
            Err(RegistryFailure { error, .. }) => {
                return Err(fail(&error, &hint(puller, &name, local).await));
            }
        }
    };
    if over_import.is_some() && is_import(&image.id) {
        event(Severity::Normal, "ImportUsed", same_as_import);
    } else if over_import.is_some() {
        let text = format!(
            "Using the registry's image \"{name}\" and not the import, because imagePullPolicy is Always"
        );
        event(Severity::Warning, "ImportNotUsed", text);
    }
    let took = format_duration(begin.elapsed());
    let size = image.size;
    event(
        Severity::Normal,
        "Pulled",
        format!(
            "Successfully pulled image \"{name}\" in {took} ({took} including waiting). Image size: {size} bytes."
        ),
    );
    Ok(Source::Image(Box::new(image.under_name(&full_name))))
}

fn resolves_to(resolution: &Resolution, image: &Image) -> bool {
    matches!(resolution, Resolution::Found { id, digest, .. } if image.id == *id || image.has_digest(digest))
}

/// Asks again about an image that has started while no server answered, as after every start of a cluster.
/// Warns unless the name still leads to it.
#[tracing::instrument(name = "confirm_image", skip_all, fields(image = name))]
async fn confirm(cluster: Cluster, pod: Pod, field: Option<String>, name: String, image: Image) {
    let answer = async {
        loop {
            tokio::time::sleep(CONFIRM_INTERVAL).await;
            // A failed request is repeated.
            if let Ok(resolution) = cluster.resolve(&name, RESOLVE_TIMEOUT).await {
                return resolution;
            }
        }
    };
    let problem = match tokio::time::timeout(CONFIRM_TIMEOUT, answer).await {
        Ok(resolution) if resolves_to(&resolution, &image) => return,
        Ok(_) => "is no longer the cluster's",
        Err(_) => "may be outdated",
    };
    let message = format!(
        "No server answered when the container started, and this node's copy of image \"{name}\" {problem}"
    );
    cluster
        .0
        .events
        .pod(&pod, field, Severity::Warning, "ImageNotResolved", message);
}

/// Asks the registry which image a tag means, with the pod's credentials and a short timeout.
///
/// After any error the import runs. That includes a refusal, which is how many registries say that they do
/// not have a repository.
async fn registry_digest(puller: &Puller, pod: &Pod, full_name: &str) -> Result<String, skiff_image::Error> {
    let request = async {
        let keyring = secrets::keyring(&puller.node, pod).await;
        puller.images.resolve(full_name, &keyring).await
    };
    let answer = tokio::time::timeout(REGISTRY_TIMEOUT, request).await;
    answer.map_err(|late| skiff_image::Error::Pull {
        reference: full_name.into(),
        operation: "wait for the registry".into(),
        source: late.into(),
    })?
}

/// Returns whether the pod's status shows an earlier start of this container.
fn has_run(pod: &Pod, container: &Container) -> bool {
    statuses(pod, container).any(|status| status.container_id.is_some())
}

fn statuses<'a>(pod: &'a Pod, container: &'a Container) -> impl Iterator<Item = &'a ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists
        .flatten()
        .flatten()
        .filter(|status| status.name == container.name)
}

/// Says why the node's image does not count, or names an image that the user may have meant.
async fn hint(puller: &Puller, name: &str, local: Local) -> String {
    if local == Local::Withheld {
        let cause = StartFailure::ImageNeedsCredentials;
        return format!("; {cause}, so add one with the same credentials to the pod's imagePullSecrets");
    }
    let reference = name.to_owned();
    if let Some(similar) = puller
        .images
        .on_disk(move |store| store.find_with_local_prefix(&reference))
        .await
    {
        return format!("; this node has \"{similar}\"");
    }
    let similar = Cluster(puller.node.clone()).similar(name).await;
    similar
        .map(|similar| format!("; the cluster has \"{similar}\""))
        .unwrap_or_default()
}

/// Formats a duration as Go does, to the millisecond: `203ms`, `1.5s`, `1m45.457s`.
fn format_duration(span: Duration) -> String {
    let ms = span.as_millis();
    let minutes = ms / 60_000;
    let seconds = (ms % 60_000) as f64 / 1000.0;
    match ms {
        1..1000 => format!("{ms}ms"),
        60_000.. => format!("{minutes}m{seconds}s"),
        _ => format!("{seconds}s"),
    }
}

fn bundle(path: PathBuf, paths: &HostPaths) -> Result<Source, PullFailure> {
    let bad = |message: String| PullFailure {
        reason: "InvalidImageName",
        message,
    };
    if !path.is_absolute() {
        return Err(bad(format!("{BUNDLE} needs an absolute path, not {path:?}")));
    }
    let file = path.join("config.json");
    let spec = skiff_runtime::cli::read_config(&paths.locate(&file)).map_err(|error| PullFailure {
        reason: "ErrImagePull",
        message: format!("{file:?}: {}", chain(&error)),
    })?;
    let root = spec
        .root()
        .as_ref()
        .map_or_else(|| PathBuf::from("rootfs"), |root| root.path().clone());
    Ok(Source::Bundle {
        rootfs: paths.locate(&path.join(root)),
        spec,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_of_time_are_written_as_go_does() {
        for (ms, text) in [
            (0, "0s"),
            (203, "203ms"),
            (1000, "1s"),
            (1661, "1.661s"),
            (60_000, "1m0s"),
            (105_450, "1m45.45s"),
        ] {
            assert_eq!(format_duration(Duration::from_millis(ms)), text);
        }
    }
}
