//! CSI volumes, inline or behind a claim. `skiff-csi` calls the drivers and keeps its own records.

use std::{path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use k8s_openapi::{
    api::core::v1::{Container, PersistentVolumeSpec, Pod, ServiceAccountTokenProjection},
    apimachinery::pkg::apis::meta::v1::Time,
};
use skiff_csi::{Hooks, Token, Usage};
use skiff_pod_spec::pod;
use skiff_tasks::offload::on_host_path;

use crate::{
    context::Context,
    error::Error,
    fsgroup::FsGroup,
    local::stats::Sample,
    mounted::{BindError, Mounted},
    payload,
    plugin::{ReadyVolume, Request},
};

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let source = request.volume.csi.clone().unwrap_or_default();
    let hooks = PodVolume::new(request, None);
    let wanted = skiff_csi::Request::inline(Arc::clone(&hooks.pod), &request.volume.name, &source, hooks);
    let path = request.context.csi.publish(wanted, request.leaving).await?;
    let read_only = source.read_only == Some(true);
    Ok(ReadyVolume::new(path, read_only))
}

/// Publishes the PersistentVolume `name`, and returns its directory or device.
pub(super) async fn publish(
    request: &Request<'_>,
    claim: String,
    name: String,
    spec: PersistentVolumeSpec,
) -> Result<PathBuf, Error> {
    let hooks = PodVolume::new(request, Some(claim.clone()));
    let wanted = skiff_csi::Request::persistent(Arc::clone(&hooks.pod), claim, name, spec, hooks)?;
    Ok(request.context.csi.publish(wanted, request.leaving).await?)
}

/// Checks that a container's CSI volumes respond. A start that hangs on one cannot be cancelled, and would
/// prevent its unpublishing.
pub async fn check_csi_mounts(
    namespace: &str,
    mounted: &Mounted,
    container: &Container,
) -> Result<(), BindError> {
    for mount in container.volume_mounts.as_deref().unwrap_or_default() {
        let path = mounted.path(&mount.name)?.to_owned();
        if path.iter().any(|part| part == "kubernetes.io~csi") {
            // The check stays out of the lane of `path`, which the teardown needs. An error counts as a
            // response.
            let lane = path.join("statfs");
            let response = on_host_path(namespace, &lane, move || rustix::fs::statfs(path).is_ok()).await;
            response.map_err(|_| BindError::Unresponsive(mount.name.clone()))?;
        }
    }
    Ok(())
}

struct PodVolume {
    context: Arc<Context>,
    pod: Arc<Pod>,
    name: String,
    claim: Option<String>,
}

impl PodVolume {
    fn new(request: &Request<'_>, claim: Option<String>) -> Box<Self> {
        Box::new(Self {
            context: Arc::clone(request.context),
            pod: Arc::clone(request.pod),
            name: request.volume.name.clone(),
            claim,
        })
    }
}

impl Hooks for PodVolume {
    fn token<'a>(
        &'a self,
        audience: &'a str,
        seconds: Option<i64>,
    ) -> BoxFuture<'a, Result<Token, skiff_csi::Error>> {
        Box::pin(async move {
            let wanted = ServiceAccountTokenProjection {
                audience: Some(audience.to_owned()),
                expiration_seconds: seconds,
                ..Default::default()
            };
            let issued = payload::token(&self.context, &self.pod, &wanted).await;
            let issued = issued.map_err(|error| skiff_csi::Error::Token(error.into()))?;
            Ok(Token {
                token: issued.text,
                expiration_timestamp: Time(issued.expires_at),
            })
        })
    }

    fn apply_fs_group(&self, path: PathBuf) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(group) = FsGroup::from_pod(&self.pod) {
                group
                    .apply_or_report(&self.context.node, &self.pod, &self.name, path)
                    .await;
            }
        })
    }

    fn measured(&self, bytes: Usage, inodes: Usage) {
        let sample = Sample::reported(pod::namespace(&self.pod), self.claim.as_deref(), bytes, inodes);
        self.context
            .stats
            .set_for_pod(pod::uid(&self.pod), &self.name, sample);
    }
}
