//! Volumes whose files come from API objects: configMap, secret, downwardAPI and projected.

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Volume};
use tracing::{debug, warn};

use super::{
    Error, atomic,
    fsgroup::FsGroup,
    payload,
    plugin::{Plugin, Ready, Request, SCRATCH},
    remove::unmount_entries,
    tmpfs,
};
use crate::{agent::Agent, causes::chain, container::Places};

/// Pause between two looks at the objects that volumes are made from.
const REFRESH: Duration = Duration::from_secs(60);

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
        let files = payload::collect(request.agent, request.pod, request.volume).await?;
        atomic::write(&path, &files, fs_group(request.pod)).map_err(Error::io("write to", &path))?;
        let read_only = true;
        Ok(Some(Ready { path, read_only }))
    }

    fn tear_down(&self, pod_dir: &Path) -> io::Result<()> {
        unmount_entries(&pod_dir.join(SCRATCH))
    }
}

/// Keeps volumes made from objects as these objects are, until dropped.
/// With `now` it begins at once.
pub(crate) fn refresh(agent: &Arc<Agent>, pod: &Arc<Pod>, mut now: bool) -> Option<tokio::task::AbortHandle> {
    let (agent, pod) = (Arc::clone(agent), Arc::clone(pod));
    let volumes: Vec<Volume> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
        .filter(|volume| payload::is_payload(volume))
        .cloned()
        .collect();
    if volumes.is_empty() {
        return None;
    }
    let places = Places::of(&agent.config, &pod);
    let task = tokio::spawn(async move {
        loop {
            if !std::mem::take(&mut now) {
                tokio::time::sleep(REFRESH).await;
            }
            for volume in &volumes {
                let path = places.data.join(SCRATCH).join(&volume.name);
                match payload::collect(&agent, &pod, volume).await {
                    Ok(files) => {
                        if let Err(error) = atomic::write(&path, &files, fs_group(&pod)) {
                            warn!(?path, %error, "update a volume");
                        }
                    }
                    // What is there stays; the object may come back.
                    Err(error) => debug!(?path, error = chain(&error), "look at a volume's objects"),
                }
            }
        }
    });
    Some(task.abort_handle())
}

fn fs_group(pod: &Pod) -> Option<u32> {
    FsGroup::of(pod).map(|group| group.gid)
}
