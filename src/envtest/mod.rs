//! skiff as the programs that controller-runtime's envtest starts (`docs/guides/envtest.md`). [`print_path`]
//! makes links with their names, and [`run_if_named`] acts on the name under which skiff was started.

mod api_server;
mod etcd;
pub mod features;
mod flags;
pub mod judge;
mod version;

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt as _, fs::symlink, process::parent_id},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use sha2::{Digest as _, Sha256};

use crate::{commands::kubectl, executor, output, paths};

const PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kubectl"];
const PARENT_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the program whose name skiff was started under; `None` if that is none of envtest's.
pub fn run_if_named() -> Option<Result<()>> {
    let mut args = std::env::args_os();
    let program = PathBuf::from(args.next()?);
    let args: Vec<_> = args.collect();
    match program.file_name()?.to_str()? {
        "etcd" => Some(etcd::run(args, stop_signal())),
        "kube-apiserver" => Some(api_server::run(args, stop_signal())),
        "kubectl" => Some(kubectl::run(None, &args)),
        _ => None,
    }
}

/// Prints a directory with links to this binary, and creates it if necessary. Each binary has its own, so
/// that tests with two releases can run at once. So has each minor version of Kubernetes.
pub fn print_path(minor: Option<u32>) -> Result<()> {
    let binary = std::env::current_exe().context("find skiff's binary")?;
    let cache = paths::xdg_dir("XDG_CACHE_HOME", ".cache").context("set HOME or XDG_CACHE_HOME")?;
    let id = hex::encode(&Sha256::digest(binary.as_os_str().as_bytes())[..8]);
    let name = minor.map_or_else(|| id.clone(), |minor| format!("1.{minor}-{id}"));
    let dir = std::path::absolute(cache.join("skiff").join("envtest").join(name))?;
    fs::create_dir_all(&dir)
        .with_context(|| format!("create {dir:?} (XDG_CACHE_HOME chooses another place)"))?;
    for path in PROGRAMS.map(|name| dir.join(name)) {
        link(&binary, &path).with_context(|| format!("link {path:?} to {binary:?}"))?;
    }
    output::say!("{}", dir.display());
    Ok(())
}

/// Creates a link, unless an earlier or concurrent call has. It replaces no other file.
pub fn link(binary: &Path, path: &Path) -> io::Result<()> {
    match symlink(binary, path) {
        Err(_) if fs::read_link(path).is_ok_and(|target| target == binary) => Ok(()),
        linked => linked,
    }
}

/// Returns a future that resolves on SIGTERM or SIGINT, or when the present parent has ended.
/// `PR_SET_PDEATHSIG` would also fire when only the thread that started this process ends, and Go ends
/// threads.
fn stop_signal() -> impl Future<Output = ()> {
    let parent = parent_id();
    let orphaned = async move {
        while parent_id() == parent {
            tokio::time::sleep(PARENT_INTERVAL).await;
        }
    };
    async {
        tokio::select! {
            () = orphaned => {}
            () = executor::shutdown_signal() => {}
        }
    }
}
