//! Volumes whose files come from API objects: configMap, secret, downwardAPI and projected.

use std::{fs, io, path::Path, sync::Arc};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Volume};
use tracing::{debug, warn};

use super::{
    Error, atomic,
    fsgroup::FsGroup,
    objects::Freshness,
    payload,
    plugin::{Plugin, Ready, Request, SCRATCH},
    remove::unmount_entries,
    tmpfs,
};
use crate::{agent::Agent, causes::chain, container::Places, pod::worker::Shared};

pub(super) struct Projected;

#[async_trait]
impl Plugin for Projected {
    async fn set_up(&self, request: &Request<'_>) -> Result<Option<Ready>, Error> {
        if !payload::is_payload(request.volume) {
            return Ok(None);
        }
        let path = request.scratch_dir();
        fs::create_dir_all(&path).map_err(Error::io("create", &path))?;
        if payload::is_secret(request.volume) {
            tmpfs(&path, None, 0o755)?;
        }
        let files = payload::collect(request.agent, request.pod, request.volume, Freshness::Latest).await?;
        atomic::write(&path, &files, fs_group(request.pod)).map_err(Error::io("write to", &path))?;
        let read_only = true;
        Ok(Some(Ready { path, read_only }))
    }

    fn tear_down(&self, pod_dir: &Path) -> io::Result<()> {
        unmount_entries(&pod_dir.join(SCRATCH))
    }
}

/// Keeps volumes that are made from objects up to date, until aborted. With `now` it begins at once.
pub(crate) fn refresh(
    agent: &Arc<Agent>,
    shared: &Arc<Shared>,
    mut now: bool,
) -> Option<tokio::task::AbortHandle> {
    payload_volumes(&shared.pod.read()).next()?;
    let (agent, shared) = (Arc::clone(agent), Arc::clone(shared));
    let task = tokio::spawn(async move {
        loop {
            if !std::mem::take(&mut now) {
                agent.volume_objects.tick().await;
            }
            let pod = Arc::clone(&shared.pod.read());
            // Boxed, so that the task is small while it waits.
            Box::pin(update(&agent, &pod)).await;
        }
    });
    Some(task.abort_handle())
}

async fn update(agent: &Agent, pod: &Pod) {
    let places = Places::of(&agent.config, pod);
    for volume in payload_volumes(pod).collect::<Vec<_>>() {
        let path = places.data.join(SCRATCH).join(&volume.name);
        match payload::collect(agent, pod, volume, Freshness::LastTick).await {
            Ok(files) => {
                if let Err(error) = atomic::write(&path, &files, fs_group(pod)) {
                    warn!(?path, %error, "failed to update a volume");
                }
            }
            // What is there stays; the object may come back.
            Err(error) => debug!(?path, error = chain(&error), "look at a volume's objects"),
        }
    }
}

fn payload_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| payload::is_payload(volume))
}

fn fs_group(pod: &Pod) -> Option<u32> {
    FsGroup::of(pod).map(|group| group.gid)
}
