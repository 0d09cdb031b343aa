//! Sets up the volumes of a pod.

use std::{fs, path::Path, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use skiff_support::chain;
use skiff_tasks::offload::on_path;
use tokio_util::sync::CancellationToken;

use crate::{
    context::Context,
    error::Error,
    files::Fields,
    fs::tmpfs,
    mounted::Mounted,
    plugin::{self, ReadyVolume, Request},
};

/// Size of the `/dev/shm` that the containers of a pod share. Source: the default of container engines.
const SHM_BYTES: i64 = 64 << 20;

/// A volume that could not be set up.
#[derive(Clone, Debug)]
pub struct SetUpFailure {
    /// Event text: `MountVolume.SetUp failed for volume "x" : …`.
    pub message: String,
    /// For an image volume without its image, the reason that containers wait with: `ErrImagePull`, …
    pub image_reason: Option<&'static str>,
}

/// Sets up all volumes of a pod, in parallel. Running it again is harmless.
pub(crate) async fn set_up(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    leaving: &CancellationToken,
) -> Result<Mounted, SetUpFailure> {
    let dirs = context.config.dirs.pod(pod);
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let fields = Fields::default();
    let requests = volumes.map(|volume| Request {
        context,
        pod,
        dirs: &dirs,
        volume,
        fields: &fields,
        leaving,
    });
    let ready: Vec<_> = requests.map(set_up_one).collect();
    // All run to their end even if one fails: work on a blocking thread must not outlive this call and race
    // with the teardown.
    let volumes = futures::future::join_all(ready)
        .await
        .into_iter()
        .collect::<Result<_, _>>()?;
    let shm = dirs.shm();
    let data = dirs.data.clone();
    on_path(&dirs.data, move || {
        fs::create_dir_all(&data).map_err(Error::io("create", data))?;
        shared_memory(&shm)
    })
    .await
    .map_err(|error| SetUpFailure {
        message: chain(&error),
        image_reason: None,
    })?;
    context.exposed.add_pod(&dirs.data).await;
    Ok(Mounted {
        volumes,
        holders: crate::propagation::holders(&dirs.data),
        paths: context.config.paths.clone(),
        host_mounts: context.config.host_mounts.clone(),
        subpaths: dirs.data.join(skiff_pod_spec::dirs::SUBPATHS),
    })
}

async fn set_up_one(request: Request<'_>) -> Result<(String, ReadyVolume), SetUpFailure> {
    let name = request.volume.name.clone();
    let ready = plugin::set_up(&request).await.map_err(|error| SetUpFailure {
        message: format!(
            "MountVolume.SetUp failed for volume \"{name}\" : {}",
            chain(&error)
        ),
        image_reason: match error {
            Error::Image(missing) => Some(missing.reason),
            _ => None,
        },
    })?;
    request.context.exposed.add(&request, &ready.path).await;
    Ok((name, ready))
}

/// Makes the `/dev/shm` that the containers of a pod share.
fn shared_memory(path: &Path) -> Result<(), Error> {
    fs::create_dir_all(path).map_err(Error::io("create", path))?;
    tmpfs(path, Some(SHM_BYTES), 0o1777).map_err(Error::io("mount tmpfs at", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remove::{self, unmount_all};

    #[test]
    fn shared_memory_has_a_size_and_goes_with_the_pod() {
        if !remove::tests::enter_mount_namespace() {
            return;
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        let run = dir.path().join("run");
        let shm = run.join(skiff_pod_spec::dirs::SHM);
        let size = || nix::sys::statvfs::statvfs(&shm).map(|stat| stat.blocks() * stat.fragment_size());
        for _ in 0..2 {
            shared_memory(&shm).expect("mounted");
            assert_eq!(size(), Ok(64 << 20));
        }
        unmount_all(&run).expect("unmounted");
        assert_ne!(size(), Ok(64 << 20));
        fs::remove_dir(&shm).expect("nothing is mounted there");
    }
}
