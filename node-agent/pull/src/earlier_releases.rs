//! Verifies an image that a release up to 0.5.0 has stored, before a new container runs it.
//!
//! Those releases dropped the keys of a config that were in another letter case, such as `user`, and pulled
//! with the user's personal logins. The store keeps neither the config nor the login, so the image's source
//! is asked once more, by digest. No layer is downloaded.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use skiff_image::{Error, Image, Origin, Progress};
use skiff_pod_spec::pod;
use skiff_protocol::image::Resolution;
use skiff_support::chain;
use tokio::time::timeout;
use tracing::debug;

use crate::{Puller, REGISTRY_TIMEOUT, secrets, statuses};

/// The IDs of the images whose source has not answered in time. Later containers do not wait for it again.
#[derive(Default)]
pub(crate) struct SilentSources(Mutex<HashSet<String>>);

/// Returns whether the container has run this very image, so that it may restart without any source.
pub(crate) fn has_run_image(pod: &Pod, container: &Container, image: &Image) -> bool {
    statuses(pod, container)
        .any(|status| image.id == status.image_id || image.digests.contains(&status.image_id))
}

/// Returns `image` as its source describes it, or unchanged if it has no source that answers. Also returns
/// whether the source has refused the pod.
pub(crate) async fn verify(
    puller: &Puller,
    pod: &Pod,
    full_name: &str,
    resolution: Option<&Resolution>,
    image: Image,
) -> (Image, bool) {
    if puller.silent_sources.0.lock().contains(&image.id) {
        return (image, false);
    }
    let request = ask_source(puller, pod, full_name, resolution, &image);
    match timeout(REGISTRY_TIMEOUT, request).await {
        Ok(Ok(Some(verified))) if verified.id == image.id => return (verified, false),
        Ok(Ok(_)) => {}
        Ok(Err(error)) if is_refusal(&error) => return (image, true),
        Ok(Err(error)) => debug!(error = chain(&error), "an image was not verified"),
        Err(_) => {
            puller.silent_sources.0.lock().insert(image.id.clone());
        }
    }
    (image, false)
}

fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Mirror { source, .. } => is_refusal(source),
        other => matches!(other, Error::Denied { .. }),
    }
}

async fn ask_source(
    puller: &Puller,
    pod: &Pod,
    full_name: &str,
    resolution: Option<&Resolution>,
    image: &Image,
) -> Result<Option<Image>, Error> {
    let images = puller.images.for_namespace(pod::namespace(pod));
    match (image.origin(full_name), resolution) {
        (Some(Origin::Cluster), Some(Resolution::Found { digest, nodes, .. }))
            if image.has_digest(digest) =>
        {
            Ok(Some(
                images.pull_from_cluster(full_name, digest, nodes.clone()).await?,
            ))
        }
        // The policy `Never` is no exception, because a pod could choose it to avoid a refusal.
        (None, _) => {
            let digests = image.clone().under_name(full_name).digests;
            let Some(name) = digests.first() else {
                return Ok(None);
            };
            let keyring = secrets::keyring(&puller.node, pod).await;
            Ok(Some(
                images.pull_with(name, &keyring, &Progress::default()).await?,
            ))
        }
        _ => Ok(None),
    }
}
