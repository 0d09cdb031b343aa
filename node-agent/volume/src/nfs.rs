//! NFS exports, inline or as PersistentVolumes. As under a kubelet, each pod has its own mount, and `fsGroup`
//! does not apply.
//!
//! A server may stop answering at any time, so calls that reach it run in child processes, which can be
//! killed. Such a process may outlive its agent and mount late. That is harmless: deletion stops at a mount
//! point, and a deleted directory takes no mount.

use std::{ffi::OsStr, fs, io, net::Ipv6Addr, process::Stdio, sync::LazyLock, time::Duration};

use k8s_openapi::api::core::v1::{Container, NFSVolumeSource, Pod};
use rustix::fs::{Mode, OFlags, open};
use skiff_pod_spec::{PodDirs, dirs::SCRATCH};
use skiff_protocol::volume::mount_options::{READ_ONLY, split};
use skiff_sys::mount_point::is_mount_point;
use skiff_tasks::shares::{Limiter, Limits};
use tokio::{process::Command, time::timeout};

use crate::{
    error::Error,
    fs::{unblock, unmount},
    mounted::Mounted,
    plugin::{ReadyVolume, Request, Teardown},
};

const HELPER: &str = "mount.nfs";
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the threads that wait to end a session with a server.
static RELEASES: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits::new(512)));

/// The reason that an NFS export cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum NfsError {
    #[error(
        "a rootless node cannot mount NFS; use a node that runs as root, or mount the export on the host and use a hostPath"
    )]
    Rootless,
    #[error("the NFS server {0:?} is neither a host name nor an IP address")]
    Server(String),
    #[error("{HELPER} is not installed on this node; install the package nfs-common or nfs-utils")]
    NoHelper,
    #[error("run {0}")]
    Spawn(&'static str, #[source] io::Error),
    /// A helper program has failed, with these messages.
    #[error("{0}")]
    Failed(String),
    #[error("the NFS server has not responded for {0:?}")]
    Unresponsive(Duration),
    #[error("{HELPER} reported success, but mounted nothing")]
    NotMounted,
}

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let source = request.volume.nfs.clone().unwrap_or_default();
    let read_only = false;
    mount(request, &source, "", read_only).await
}

/// Mounts an export at the volume's scratch directory, unless it is mounted.
pub(super) async fn mount(
    request: &Request<'_>,
    source: &NFSVolumeSource,
    options: &str,
    read_only: bool,
) -> Result<ReadyVolume, Error> {
    if request.context.config.rootless {
        return Err(NfsError::Rootless.into());
    }
    let export = export(source)?;
    let path = request.scratch_dir();
    let read_only =
        read_only || source.read_only == Some(true) || split(options).any(|option| option == READ_ONLY);
    if !make_mount_point(request).await? {
        let options = all_options(options, read_only);
        let mounted = async {
            // Each pod runs one helper at a time, however many volumes it has. No PersistentVolume has this
            // key as its name.
            let key = format!("pod/{}", skiff_pod_spec::pod::uid(request.pod));
            let _permit = request.context.lock_holds(&key).await;
            // Without `-n`, the host's table of mounts would keep the entry for ever.
            let arguments = [
                export.as_ref(),
                path.as_os_str(),
                "-n".as_ref(),
                "-o".as_ref(),
                options.as_ref(),
            ];
            run(HELPER, &arguments).await
        };
        let mounted = async { within(MOUNT_TIMEOUT, mounted).await? };
        request
            .leaving
            .run_until_cancelled(mounted)
            .await
            .ok_or(Error::PodEnded)??;
        if !make_mount_point(request).await? {
            return Err(NfsError::NotMounted.into());
        }
    }
    Ok(ReadyVolume::new(path, read_only))
}

/// Checks that the servers of a container's NFS volumes respond. A start that hangs on one cannot be
/// cancelled, and would hold up the deletion of the pod.
pub async fn check_nfs_servers(
    dirs: &PodDirs,
    pod: &Pod,
    mounted: &Mounted,
    container: &Container,
) -> Result<(), NfsError> {
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let dir = dirs.data.join(SCRATCH).join(&volume.name);
        // No other source of a claim is in the scratch directory.
        let is_export =
            (volume.nfs.is_some() || volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some())
                && mounted.path(&volume.name).is_ok_and(|path| path == dir);
        if is_export
            && container
                .volume_mounts
                .iter()
                .flatten()
                .any(|mount| mount.name == volume.name)
        {
            // The kernel never caches statfs. An error is a response too.
            let _ = within(CHECK_TIMEOUT, run("stat", &["-f".as_ref(), dir.as_os_str()])).await?;
        }
    }
    Ok(())
}

/// Unmounts the export at a volume's scratch directory, if there is one, without waiting for its server.
pub(super) async fn release(volume: &Teardown<'_>) -> Result<(), Error> {
    let dir = volume.data_dir.join(SCRATCH).join(volume.name);
    // Whoever drops the last reference to a mount waits for the server, so a descriptor keeps one for another
    // thread.
    let detach = move || {
        if !is_mount_point(&dir)? {
            return Ok(None);
        }
        // The open fails if the export is gone.
        let last = open(&dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok();
        unmount(&dir)?;
        // This detaches the copies in other mount namespaces. The removal of the pod's directory reports a
        // failure.
        let _ = fs::remove_dir(&dir);
        Ok(last)
    };
    if let Some(last) = unblock(detach).await.map_err(Error::Remove)? {
        let permit = RELEASES.acquire(&volume.record.namespace).await;
        // The descriptor is closed on a plain thread, because `skiff down` would wait for one of the runtime.
        std::thread::Builder::new()
            .spawn(move || drop((last, permit)))
            .map_err(Error::Remove)?;
    }
    Ok(())
}

/// Returns `SERVER:PATH`. A tenant chooses both, so the server must not read as an option or a list.
fn export(source: &NFSVolumeSource) -> Result<String, NfsError> {
    let NFSVolumeSource { server, path, .. } = source;
    let bare = server.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if let Ok(address) = bare.unwrap_or(server).parse::<Ipv6Addr>() {
        return Ok(format!("[{address}]:{path}"));
    }
    let is_name = server.starts_with(|c: char| c.is_ascii_alphanumeric())
        && server
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_name {
        return Err(NfsError::Server(server.clone()));
    }
    Ok(format!("{server}:{path}"))
}

/// Adds skiff's options; of two that conflict the later counts. The pod's worker retries, and reports each
/// failure. With `bg` the helper would succeed before it has mounted. Source: nfs(5).
fn all_options(given: &str, read_only: bool) -> String {
    let all = ["retry=0", "nodev"]
        .into_iter()
        .chain(split(given))
        .chain(["fg"])
        .chain(read_only.then_some(READ_ONLY));
    all.collect::<Vec<_>>().join(",")
}

/// Creates the volume's scratch directory. Returns whether it has a mount already.
async fn make_mount_point(request: &Request<'_>) -> Result<bool, Error> {
    let dir = request.scratch_dir();
    let make = move || {
        if is_mount_point(&dir)? {
            return Ok(true);
        }
        fs::create_dir_all(&dir).map(|()| false)
    };
    request
        .on_pod_dir(make)
        .await
        .map_err(Error::io("create", request.scratch_dir()))
}

async fn within<T>(limit: Duration, call: impl Future<Output = T>) -> Result<T, NfsError> {
    timeout(limit, call)
        .await
        .map_err(|_| NfsError::Unresponsive(limit))
}

/// Runs a program that talks to a server. Kills it when the future is dropped.
async fn run(program: &'static str, arguments: &[&OsStr]) -> Result<(), NfsError> {
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .env("PATH", path)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    match command.output().await {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr);
            Err(NfsError::Failed(format!("{} ({})", said.trim(), output.status)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && program == HELPER => Err(NfsError::NoHelper),
        Err(error) => Err(NfsError::Spawn(program, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_one_host_and_a_path_stays_text() {
        let exported = |server: &str| {
            let server = server.into();
            let path = "/a b,rw".into();
            export(&NFSVolumeSource {
                server,
                path,
                read_only: None,
            })
            .ok()
        };
        for (server, host) in [
            ("nas-1.test", "nas-1.test"),
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "[::1]"),
            ("[::1]", "[::1]"),
        ] {
            assert_eq!(exported(server), Some(format!("{host}:/a b,rw")));
        }
        for server in ["", "-oremount", "a,b", "a b", "a:/other", "/dev/sda", "[a]"] {
            assert_eq!(exported(server), None, "{server}");
        }
    }

    #[test]
    fn options_override_neither_read_only_nor_the_foreground() {
        assert_eq!(all_options("", false), "retry=0,nodev,fg");
        assert_eq!(all_options("rw, bg,", true), "retry=0,nodev,rw,bg,fg,ro");
    }
}
