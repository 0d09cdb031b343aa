//! Creates a pod and its container as the agent does, to learn whether this machine allows that.

use std::{collections::BTreeMap, fs, io, os::unix::fs::OpenOptionsExt as _, path::Path};

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::json;
use skiff_runtime::{
    spawner::Spawner,
    supervisor::{self, RootFs, Sandbox},
};

use crate::container::{
    spec::{self, Filter, Input},
    user::User,
};

const NAME: &str = "trial";

/// Creates a container with the namespaces, mounts and capabilities of a default one, but without a cgroup.
/// Its program is never started.
///
/// The caller must have one thread, and be the first process of a PID namespace, whose end removes the pod.
/// `dir` is an empty directory that disappears with it.
///
/// # Errors
/// The step that the kernel refused.
pub fn create_container(dir: &Path, rootless: bool, single_id: bool) -> io::Result<()> {
    for name in ["lower", "upper", "work", "shm", "pod"] {
        fs::create_dir(dir.join(name))?;
    }
    let mut program = fs::File::options();
    program.write(true).create_new(true).mode(0o755);
    program.open(dir.join("lower").join(NAME))?;
    let spec = spec::spec(&Input {
        pod: &Pod::default(),
        container: &Container::default(),
        args: vec![format!("/{NAME}")],
        cwd: "/".into(),
        user: User::default(),
        binds: Vec::new(),
        shm: &dir.join("shm"),
        resources: json!({}),
        devices: Vec::new(),
        cgroups: false,
        rootless,
        single_id,
        is_machine: false,
        pid_of: None,
        oom_score_adj: 1000,
        open_files: 64,
        // Compiling the default filter would take longer than all the rest.
        filter: &Filter::Unconfined,
        root: dir,
    });
    let spawner = Spawner::start_for_trial()?;
    let pod = spawner.create_pod(&Sandbox {
        dir: dir.join("pod"),
        uid: NAME.into(),
        hostname: Some(NAME.into()),
        net: true,
        ipc: true,
        shared_pid: false,
        host_pid: false,
        users: None,
        sysctls: Vec::new(),
        cgroup: None,
        resources: None,
    })?;
    pod.create(&supervisor::Container {
        id: NAME.into(),
        spec: serde_json::from_value(spec)?,
        rootfs: RootFs::Overlay {
            lower: vec![dir.join("lower")],
            upper: dir.join("upper"),
            work: dir.join("work"),
            userxattr: rootless,
        },
        log: None,
        log_max_bytes: 0,
        log_files: 1,
        stdin: false,
        stdin_once: false,
        cgroup: None,
        labels: BTreeMap::new(),
    })?;
    Ok(())
}
