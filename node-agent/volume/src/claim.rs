//! PersistentVolumeClaims and generic ephemeral volumes. Containers bind the volume's own directory or mount,
//! so deleting the pod's directories cannot reach its data.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use kube::{Api, ResourceExt as _};
use rustix::fs::{Mode, OFlags};
use skiff_objects::ephemeral_claim_name;
use skiff_pod_spec::pod;
use skiff_protocol::volume::{PLACEMENT, mount_options};

use crate::{
    annotations, block, csi,
    error::Error,
    fs::unblock,
    fsgroup::FsGroup,
    holds::{self, VolumeUse},
    hostpath,
    ids::IdRanges,
    nfs,
    plugin::{self, Origin, ReadyVolume, Request, Teardown},
    provisioned::{self, admit},
};

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let (claim, read_only) = match &request.volume.persistent_volume_claim {
        Some(source) => (source.claim_name.clone(), source.read_only == Some(true)),
        None => (
            ephemeral_claim_name(pod::name(request.pod), &request.volume.name),
            false,
        ),
    };
    let volume = bound_volume(request, claim.clone()).await?;
    let mut ready = mount(request, claim, &volume, read_only).await?;
    ready.group = usable_group(request, &volume);
    Ok(ready)
}

pub(super) async fn tear_down(volume: &Teardown<'_>) -> Result<(), Error> {
    nfs::release(volume).await?;
    let Some(name) = volume.record.handle.clone() else {
        return Ok(());
    };
    let run_dir = volume.run_dir.to_owned();
    unblock(move || holds::release(&run_dir, &name))
        .await
        .map_err(Error::Remove)
}

/// Makes the volume that is bound to `claim` ready for a pod.
async fn mount(
    request: &Request<'_>,
    claim: String,
    volume: &PersistentVolume,
    read_only: bool,
) -> Result<ReadyVolume, Error> {
    let mut spec = volume.spec.clone().unwrap_or_default();
    let is_block = block::check_mode(request, &spec)?;
    if spec.csi.is_none() && spec.local.is_none() && spec.host_path.is_none() && spec.nfs.is_none() {
        return Err(plugin::unsupported(&spec));
    }
    let name = volume.name_any();
    let is_provisioned = provisioned::is_stored_on(volume, &request.context.node.name);
    let is_placed = volume.annotations().contains_key(PLACEMENT);
    if !is_provisioned && (is_placed || !is_reachable(request, &spec).await?) {
        return Err(Error::NodeAffinity(name));
    }
    if let Some(source) = &spec.csi {
        let read_only = read_only || source.read_only == Some(true);
        spec.mount_options = Some(annotations::driver_options(volume));
        let path = csi::publish(request, claim, name, spec).await?;
        return Ok(ReadyVolume::new(path, read_only));
    }
    let is_exclusive = spec
        .access_modes
        .iter()
        .flatten()
        .any(|mode| mode == "ReadWriteOncePod");
    request.save_record(plugin::CLAIM, Some(&name)).await?;
    let options = annotations::bind_options(volume);
    let has_read_only_option = options.iter().any(|option| option == mount_options::READ_ONLY);
    let path = if is_provisioned {
        let dir = hold_provisioned(request, volume, is_exclusive).await?;
        crate::propagation::confine(request, dir).await?
    } else {
        hold(request, &name, is_exclusive).await?;
        if let Some(source) = &spec.nfs {
            return nfs::mount(request, source, &annotations::nfs_options(volume), read_only).await;
        }
        if is_block && let Some(source) = &spec.local {
            let path = block::local_device(request, &source.path).await?;
            return Ok(ReadyVolume::new(path, read_only || has_read_only_option));
        }
        existing_path(request, &spec).await?
    };
    let read_only = read_only
        || has_read_only_option
        || !is_provisioned && hostpath::is_read_only(request, &path).await?
        || admit::placement(volume)?.is_snapshot;
    // As in Kubernetes, hostPath and read-only volumes keep their owners.
    if spec.local.is_some()
        && !read_only
        && let Some(group) = FsGroup::from_pod(request.pod)
    {
        apply_group(request, &name, &path, group).await?;
    }
    Ok(ReadyVolume {
        restrictions: mount_options::restrictions(&options),
        origin: if is_provisioned {
            Origin::Provided
        } else {
            Origin::ClaimedHostPath
        },
        ..ReadyVolume::new(path, read_only)
    })
}

/// Returns the group that a volume gives to its pods. One that the pod's user namespace lacks would keep the
/// containers from starting, so it is reported and left out.
fn usable_group(request: &Request<'_>, volume: &PersistentVolume) -> Option<u32> {
    let gid = annotations::group(volume)?;
    let ranges = IdRanges::for_pod(request.pod, request.context.config.rootless);
    if let Err(error) = ranges.check(0, [gid]) {
        let message = format!(
            "The annotation {} of PersistentVolume {} has no effect: {error}",
            annotations::GROUP,
            volume.name_any()
        );
        request
            .context
            .node
            .events
            .warn_pod(request.pod, "VolumeGroupIgnored", message);
        return None;
    }
    Some(gid)
}

/// Reads the claim and its volume, and checks that they refer to each other.
async fn bound_volume(request: &Request<'_>, name: String) -> Result<PersistentVolume, Error> {
    let client = &request.context.node.client;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), pod::namespace(request.pod));
    let Some(claim) = claims.get_opt(&name).await? else {
        let kind = "persistentvolumeclaim";
        return Err(Error::NotFound { kind, name });
    };
    let mut owners = claim.owner_references().iter();
    let is_owned = owners.any(|owner| owner.controller == Some(true) && owner.uid == pod::uid(request.pod));
    if request.volume.ephemeral.is_some() && !is_owned {
        return Err(Error::NotOwner(name));
    }
    // `status.phase` is not checked: the scheduler does not wait for it either.
    let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    let bound = bound
        .filter(|name| !name.is_empty())
        .ok_or(Error::Unbound(name))?;
    let volume: PersistentVolume = Api::all(client.clone()).get(bound).await?;
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    match reference.and_then(|reference| reference.uid.clone()) {
        None => Err(Error::Unbound(claim.name_any())),
        uid if uid == claim.uid() => Ok(volume),
        Some(_) => Err(Error::OtherClaim(bound.to_owned())),
    }
}

/// Checks the node affinity, which the scheduler has not done for a pod that sets `nodeName`.
async fn is_reachable(request: &Request<'_>, spec: &PersistentVolumeSpec) -> Result<bool, Error> {
    let Some(required) = spec
        .node_affinity
        .as_ref()
        .and_then(|affinity| affinity.required.as_ref())
    else {
        return Ok(true);
    };
    let nodes: Api<Node> = Api::all(request.context.node.client.clone());
    let node = nodes.get(&request.context.node.name).await?;
    Ok(skiff_pod_spec::placement::matches(required, &node))
}

/// Like [`hold`], if [`admit`] agrees, and returns the volume's directory. A pod that has the hold already
/// may be running, and keeps it.
async fn hold_provisioned(
    request: &Request<'_>,
    volume: &PersistentVolume,
    is_exclusive: bool,
) -> Result<PathBuf, Error> {
    let name = volume.name_any();
    let run_dir = request.dirs.run.clone();
    let _lock = request.context.lock_holds(&name).await;
    let own = VolumeUse::new(&run_dir, &name);
    let was_held = own
        .path()
        .try_exists()
        .map_err(Error::io("inspect", own.path()))?;
    if !was_held {
        admit::check(request.context, volume).await?;
    }
    hold(request, &name, is_exclusive).await?;
    let confirmed = admit::confirm(request.context, volume, was_held).await;
    if confirmed.is_err() && !was_held {
        unblock(move || holds::release(&run_dir, &name))
            .await
            .map_err(Error::Remove)?;
    }
    confirmed
}

/// Records that the pod uses the volume, unless it is exclusive and another pod does.
async fn hold(request: &Request<'_>, volume: &str, is_exclusive: bool) -> Result<(), Error> {
    let store = request.context.store();
    let own = VolumeUse::new(&request.dirs.run, volume);
    let volume = volume.to_owned();
    unblock(move || {
        let _lock = store.lock()?;
        if is_exclusive && store.holds(&volume)?.iter().any(|hold| *hold != own) {
            return Err(Error::InUse(volume));
        }
        own.take().map_err(Error::io("create", own.path()))
    })
    .await
}

/// Returns the path of a volume that an administrator has written.
async fn existing_path(request: &Request<'_>, spec: &PersistentVolumeSpec) -> Result<PathBuf, Error> {
    if let Some(source) = &spec.host_path {
        return hostpath::prepare(request, source).await;
    }
    let named = skiff_pod_spec::path::absolute(spec.local.as_ref().map_or("", |source| &source.path));
    let path = hostpath::place(request, &named, skiff_host_paths::Create::Nothing).await?;
    // This needs no access to the directory. A container that lacks it gets a Warning with the remedy.
    let open = |path: &Path| {
        rustix::fs::open(
            path,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .map(drop)
        .map_err(std::io::Error::from)
        .map_err(Error::io("open the local volume's directory", path))
    };
    request.on_host_path(&path, open).await?;
    Ok(path)
}

/// Applies `fsGroup`, unless that was done for a pod that still uses the volume: this one before a restart of
/// the agent, or another.
async fn apply_group(request: &Request<'_>, volume: &str, path: &Path, group: FsGroup) -> Result<(), Error> {
    let node = &request.context.node;
    let mut applied = None;
    for hold in request.context.store().holds(volume)? {
        applied = applied.or(hold.group().map_err(Error::io("read", hold.path()))?);
    }
    let gid = match applied {
        Some(gid) => gid,
        None => {
            group
                .apply_or_report(node, request.pod, volume, path.to_owned())
                .await;
            group.gid
        }
    };
    if gid != group.gid {
        let message = format!(
            "The requested fsGroup is {}, but the volume {volume} is in use with fsGroup {gid}",
            group.gid
        );
        node.events.warn_pod(request.pod, "AlreadyMountedVolume", message);
    }
    let own = VolumeUse::new(&request.dirs.run, volume);
    skiff_tasks::offload::in_place(|| own.set_group(gid)).map_err(Error::io("write to", own.path()))
}
