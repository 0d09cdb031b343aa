//! Creates and starts a container: image, environment, volumes → OCI configuration → supervisor.

pub(crate) mod apparmor;
pub(crate) mod declared_volumes;
mod devices;
mod error;
mod host_devices;
mod host_folders;
mod host_groups;
mod mount_points;
mod objects;
mod privileges;
mod rootfs;
pub(crate) mod seccomp;
mod selinux;
pub(crate) mod spec;
pub(crate) mod user;

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Container, ContainerUser, Pod, PodSecurityContext, SecurityContext};
use kube::Api;
use nix::sys::resource::{Resource, getrlimit};
use oci_spec::runtime::Spec;
use skiff_devices::Edits;
use skiff_image_pull::Source;
use skiff_pod_spec::{PodDirs, path, pod};
use skiff_runtime::supervisor::{self, ContainerState, RootFs};
use skiff_support::AtomicFile;
use skiff_tasks::offload::on_path;
use skiff_volume::{self as volume, Access, Bind, IdRanges, Mounted, Propagation};

use self::{error::CreateError, host_groups::HostGroups};
pub(crate) use self::{error::StartError, objects::ObjectCache};
use crate::{cgroup, context::Context, env, handle::Handle, model};

/// Default size at which a log is rotated, and files kept. Source: Kubernetes, "Log rotation".
const LOG_MAX_BYTES: u64 = 10 << 20;
/// See [`LOG_MAX_BYTES`].
const LOG_FILES: u32 = 5;

/// File in the instance's directory with its OCI process.
pub(crate) const PROCESS: &str = "process.json";

/// The inputs for starting one container instance.
#[derive(Clone)]
pub(crate) struct StartRequest {
    pub pod: Arc<Pod>,
    pub container: Container,
    /// Instance number.
    pub attempt: u32,
    /// Image or bundle.
    pub source: Source,
    /// Supervisor.
    pub handle: Arc<Handle>,
    /// The pod's addresses.
    pub pod_ips: Vec<std::net::IpAddr>,
    /// Volumes and files of the pod.
    pub mounted: Arc<Mounted>,
    /// The objects that earlier containers of the pod were created with.
    pub object_cache: Arc<ObjectCache>,
}

/// An instance that has started.
#[derive(Debug)]
pub(crate) struct StartedInstance {
    pub state: ContainerState,
    pub user: Option<ContainerUser>,
}

/// Creates and starts an instance.
pub(crate) async fn start(
    context: &Arc<Context>,
    request: StartRequest,
) -> Result<StartedInstance, StartError> {
    let mut mounts = request.container.volume_mounts.iter().flatten();
    let has_peers = mounts.any(|mount| Propagation::from_mount(mount) == Propagation::Bidirectional);
    let mounted = Arc::clone(&request.mounted);
    let name = request.container.name.clone();
    let dir = context.config.dirs.pod(&request.pod).containers();
    let started = run(context, request).await;
    if has_peers {
        // A failure is ignored, because the pod's teardown tries again and reports it.
        let _ = on_path(&dir, move || mounted.release_peers(&name)).await;
    }
    started
}

async fn run(context: &Arc<Context>, request: StartRequest) -> Result<StartedInstance, StartError> {
    let handle = Arc::clone(&request.handle);
    let bundle = context.config.dirs.pod(&request.pod).run;
    let (container, hook_config) = prepare(context, request).await.map_err(StartError::Create)?;
    let id = container.id.clone();
    let user = container.spec.process().as_ref().and_then(user::status);
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => StartError::Lost,
        _ => StartError::Start(error),
    };
    handle
        .call(move |supervisor| {
            // All containers of the pod have this bundle, but the calls to its supervisor do not overlap.
            if let Some(config) = hook_config {
                fs::write(bundle.join("config.json"), config)?;
            }
            match supervisor.run(&container) {
                // An agent that exited before it got the reply has left a container with this ID.
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                    supervisor.remove(&id)?;
                    supervisor.run(&container)
                }
                started => started,
            }
        })
        .await
        .map(|state| StartedInstance { state, user })
        .map_err(failed)
}

/// Resolves everything that a container refers to, and creates its files and configuration.
async fn prepare(
    context: &Arc<Context>,
    request: StartRequest,
) -> Result<(supervisor::Container, Option<String>), CreateError> {
    let pod = &*request.pod;
    let (maps, secrets) = env::references(&request.container);
    let namespace = pod::namespace(pod);
    let api = Api::namespaced(context.node.client.clone(), namespace);
    let config_maps = objects::fetch(api, maps, &request.object_cache.config_maps).await?;
    let api = Api::namespaced(context.node.client.clone(), namespace);
    let secrets = objects::fetch(api, secrets, &request.object_cache.secrets).await?;
    let links = context.traffic.service_links(pod).await;
    let facts = context.facts(request.pod_ips.clone());
    let process = match &request.source {
        Source::Image(image) => image.process.clone(),
        Source::Bundle { spec, .. } => bundle_process(spec),
    };
    let edits = devices::allocate(context, pod, &request.container).await?;
    let mut pid_of = target(&request).await?;
    if has_host_pid(pod) {
        pid_of = pid_of.or(context.config.node_init);
    }
    let dirs = context.config.dirs.pod(pod);
    Box::pin(volume::check_csi_mounts(
        namespace,
        &request.mounted,
        &request.container,
    ))
    .await?;
    Box::pin(volume::check_nfs_servers(
        &dirs,
        pod,
        &request.mounted,
        &request.container,
    ))
    .await?;
    let dir = dirs.containers();
    let context = Arc::clone(context);
    // Building the environment and the configuration reads volumes, which may be on any filesystem.
    let work = move || {
        request
            .object_cache
            .budget
            .spend(&request.container.name, |budget| {
                let input = env::Input {
                    pod: &request.pod,
                    container: &request.container,
                    config_maps: &config_maps,
                    secrets: &secrets,
                    facts: &facts,
                    volumes: &request.mounted,
                    budget,
                };
                let mut given = env::environment(&input, &links)?;
                for (name, value) in &edits.plugin_env {
                    if given.get(name).is_none() {
                        given.set(name, value.clone());
                    }
                }
                let args = env::arguments(
                    &request.container,
                    &process.entrypoint,
                    &process.cmd,
                    &given,
                    budget,
                )?;
                build(&context, &request, &process, &given, args, pid_of, edits)
            })
    };
    on_path(&dir, work).await
}

/// Returns the PID of the container that an ephemeral container targets (`kubectl debug --target`).
async fn target(request: &StartRequest) -> Result<Option<u32>, CreateError> {
    let spec = request.pod.spec.iter();
    let mut ephemeral = spec.flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    let name = ephemeral
        .find(|ephemeral| ephemeral.name == request.container.name)
        .and_then(|ephemeral| ephemeral.target_container_name.clone());
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    let all = request.handle.call(supervisor::Pod::list).await;
    let all = all.map_err(CreateError::ListContainers)?;
    let running = all
        .iter()
        .find(|state| state.exit.is_none() && state.labels.get("name") == Some(&name));
    let state = running.ok_or(CreateError::UnknownTarget(name))?;
    Ok(Some(state.pid))
}

fn bundle_process(spec: &Spec) -> skiff_image::ImageProcess {
    let Some(process) = spec.process() else {
        return skiff_image::ImageProcess::default();
    };
    let user = process.user();
    skiff_image::ImageProcess {
        entrypoint: process.args().clone().unwrap_or_default(),
        env: process.env().clone().unwrap_or_default(),
        working_dir: process.cwd().display().to_string(),
        user: format!("{}:{}", user.uid(), user.gid()),
        ..skiff_image::ImageProcess::default()
    }
}

/// Creates the directories, files and OCI configuration of an instance, and the `config.json` for its hooks.
/// Blocks.
fn build(
    context: &Context,
    request: &StartRequest,
    process: &skiff_image::ImageProcess,
    given: &env::Variables<'_>,
    args: Vec<String>,
    pid_of: Option<u32>,
    mut edits: Edits,
) -> Result<(supervisor::Container, Option<String>), CreateError> {
    let pod = &*request.pod;
    let container = &request.container;
    let dirs = context.config.dirs.pod(pod);
    let pod_security = pod::security_context(pod);
    let security = container.security_context.clone().unwrap_or_default();

    if args.is_empty() {
        return Err(CreateError::NoCommand);
    }
    selinux::check(&pod_security, &security)?;
    let apparmor_profile = apparmor::profile(context, pod, container)?;
    let mut run_as = run_as(&pod_security, &security);
    run_as.groups.extend(request.mounted.groups().map(i64::from));
    let user = resolve_user(context, request, &run_as, &process.user)?;
    let hostname = context.hostname(pod);
    let mut defaults = vec![
        ("HOSTNAME", &*hostname),
        ("HOME", user.home.as_deref().unwrap_or("/")),
    ];
    if container.tty == Some(true) {
        defaults.push(("TERM", "xterm"));
    }
    let environment = given.for_process(&process.env, &defaults);

    let instance = dirs.instance(&container.name, request.attempt);
    fs::create_dir_all(&instance).map_err(CreateError::file(&instance))?;
    let rootfs = rootfs::create(context, container, &request.source, &instance)?;
    let of_sub_paths = given.for_sub_paths(container);
    let binds = volume::binds(&request.mounted, container, &of_sub_paths);
    // A folder that is closed to the node is also the reason why a sub-path cannot be created in it.
    warn_of_host_files(context, request, &user, &of_sub_paths);
    let mut binds = binds?;
    let host_groups = if context.config.rootless {
        HostGroups::inspect(pod, container, &user, &binds)
    } else {
        HostGroups::default()
    };
    add_pod_files(&mut binds, context, request)?;
    declared_volumes::add(&request.source, &instance, &mut binds)?;
    let shm = if has_host_ipc(pod) {
        context.config.paths.locate("/dev/shm".as_ref())
    } else {
        dirs.shm()
    };

    let log = dirs.log(&container.name, request.attempt);
    if let Some(dir) = log.parent() {
        fs::create_dir_all(dir).map_err(CreateError::file(dir))?;
    }
    let cwd = container.working_dir.as_deref().filter(|dir| !dir.is_empty());
    let cwd = path::absolute(cwd.unwrap_or(&process.working_dir));
    let root = match &rootfs {
        RootFs::Dir(dir) => dir.clone(),
        RootFs::Overlay { upper, .. } => upper.clone(),
    };
    volume::make_mount_points(&dirs, &binds)?;
    let filter = seccomp::filter(
        &context.config.dirs.data,
        context.config.seccomp_default,
        &pod_security,
        &security,
    )?;
    // In a user namespace each device would need a bind mount, and its users may open few of them.
    let host_devices = if context.config.rootless {
        devices::for_rootless(&security, &binds)
    } else if security.privileged == Some(true) && !pod::own_users(pod) {
        devices::all_on_host()
    } else {
        Vec::new()
    };
    let mut value = spec::spec(&spec::Input {
        pod,
        container,
        args,
        cwd,
        user,
        binds,
        shm: &shm,
        resources: cgroup::initial_resources(
            &context.config.cgroups,
            &context.config.capacity,
            pod,
            container,
        ),
        devices: host_devices,
        cgroups: context.config.cgroups.any,
        rootless: context.config.rootless,
        single_id: context.config.single_id,
        is_machine: context.config.paths.is_machine(),
        pid_of,
        oom_score_adj: cgroup::oom_score_adj(pod, container, context.config.capacity.memory),
        open_files: open_files(),
        filter: &filter,
        root: &root,
    });
    value["process"]["env"] = environment.into();
    if let Some(profile) = apparmor_profile {
        value["process"]["apparmorProfile"] = profile.into();
    }
    for device in volume::block_devices(&request.mounted, container)? {
        edits.add_node(device.source, device.target, device.access);
    }
    let hook_config = devices::apply(context, pod, container, &edits, &rootfs, &mut value)?;
    for warning in host_groups.apply(&mut value) {
        context.node.events.warn_pod(pod, "DeviceAccess", warning);
    }
    // Execs use this file as their process template, also after a restart of the agent.
    let process = instance.join(PROCESS);
    let file = AtomicFile::new(&process).private().unsynced();
    file.write(value["process"].to_string())
        .map_err(CreateError::file(&process))?;
    let spec = serde_json::from_value(value).map_err(CreateError::Spec)?;
    privileges::warn_if_limited(context, pod, container);
    crate::instance_files::link_log(&dirs, pod::uid(pod), &container.name, request.attempt);
    Ok((describe(context, request, spec, rootfs, log), hook_config))
}

/// Resolves the user of a container, and checks that its IDs exist in the pod's user namespace. Blocks.
fn resolve_user(
    context: &Context,
    request: &StartRequest,
    run_as: &user::RunAs,
    image_user: &str,
) -> Result<user::User, CreateError> {
    let pod = &*request.pod;
    let layers = match &request.source {
        Source::Image(image) => image.layers.clone(),
        Source::Bundle { rootfs, .. } => vec![rootfs.clone()],
    };
    let read = |path| match user::read(&layers, path) {
        // An image need not have the file.
        Ok(text) => Ok(text.unwrap_or_default()),
        Err(source) => Err(CreateError::ReadImage { path, source }),
    };
    let mut user =
        user::resolve(run_as, image_user, &read("etc/passwd")?, &read("etc/group")?).map_err(|error| {
            match error {
                user::Error::NonRoot(violation) => CreateError::NonRoot {
                    violation,
                    pod: format!("{}_{}({})", pod::name(pod), pod::namespace(pod), pod::uid(pod)),
                    container: request.container.name.clone(),
                },
                error => CreateError::User(error),
            }
        })?;

    if context.config.single_id {
        if (user.uid, user.gid) != (0, 0) {
            return Err(CreateError::SingleId {
                uid: user.uid,
                gid: user.gid,
            });
        }
        // No group but our own exists here, and the kernel refuses setgroups.
        user.groups.clear();
    }
    IdRanges::for_pod(pod, context.config.rootless).check(
        user.uid,
        std::iter::once(user.gid).chain(user.groups.iter().copied()),
    )?;
    Ok(user)
}

/// Adds the binds of the `/etc` files, of the host's message queues, and of the termination log, which is
/// created empty. Blocks.
fn add_pod_files(
    binds: &mut Vec<Bind>,
    context: &Context,
    request: &StartRequest,
) -> Result<(), CreateError> {
    let container = &request.container;
    let dirs = context.config.dirs.pod(&request.pod);
    binds.extend(files(&dirs, container));
    // Most CSI drivers mount the host's /dev. Only root can create a mount point there, and a mount in a
    // Bidirectional one would stay on the host.
    let keeps_dev = binds.iter().any(|bind| {
        let dev = Path::new("/dev");
        Path::new(&bind.target) == dev
            && (bind.propagation == Propagation::Bidirectional
                || context.config.paths.is_machine()
                || context.config.rootless && bind.source == dev)
    });
    // Message queues are visible through a mount of their IPC namespace, so bind the host's.
    let queues = context.config.paths.locate("/dev/mqueue".as_ref());
    if has_host_ipc(&request.pod) && queues.is_dir() && !keeps_dev {
        binds.push(private_bind(queues, "/dev/mqueue", Access::Write));
    }
    let target = container.termination_message_path.as_deref();
    let target = path::absolute(target.unwrap_or("/dev/termination-log"));
    let source = dirs.termination(&container.name, request.attempt);
    fs::write(&source, "").map_err(CreateError::file(&source))?;
    // On a filesystem without modes, the container still starts.
    if let Err(error) = fs::set_permissions(&source, std::os::unix::fs::PermissionsExt::from_mode(0o666)) {
        tracing::debug!(%error, "failed to make the termination message writable for all users");
    }
    if !(keeps_dev && target.starts_with("/dev/")) {
        binds.push(private_bind(source, &target, Access::Write));
    }
    Ok(())
}

fn has_host_pid(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_pid == Some(true))
}

fn has_host_ipc(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_ipc == Some(true))
}

/// Reports the folders and devices of the host that a container cannot use on a rootless node. Blocks.
fn warn_of_host_files(
    context: &Context,
    request: &StartRequest,
    user: &user::User,
    env: &[(String, String)],
) {
    if !context.config.rootless {
        return;
    }
    let accessor = host_folders::Accessor {
        container: &request.container,
        user,
        single_id: context.config.single_id,
    };
    let files = request.mounted.host_files(&request.container, env);
    for (reason, message) in host_folders::warnings(&accessor, &files, &context.config.dirs.data) {
        context.node.events.warn_pod(&request.pod, reason, message);
    }
}

/// Returns a bind mount without submounts or propagation.
fn private_bind(source: PathBuf, target: &str, access: Access) -> Bind {
    Bind {
        source,
        target: target.to_owned(),
        access,
        recursive: false,
        propagation: Propagation::None,
        restrictions: Vec::new(),
    }
}

/// Returns the instance as the supervisor takes it.
fn describe(
    context: &Context,
    request: &StartRequest,
    spec: Spec,
    rootfs: RootFs,
    log: PathBuf,
) -> supervisor::Container {
    let StartRequest { pod, container, .. } = request;
    supervisor::Container {
        id: model::instance_id(&container.name, request.attempt),
        spec,
        rootfs,
        log: Some(log),
        log_max_bytes: LOG_MAX_BYTES,
        log_files: LOG_FILES,
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        cgroup: context.config.cgroups.any.then(|| {
            let pod = cgroup::pod_path(&context.config.dirs.run, pod);
            format!("{pod}/{}-{}", container.name, request.attempt)
        }),
        labels: BTreeMap::from([
            ("name".to_owned(), container.name.clone()),
            ("attempt".to_owned(), request.attempt.to_string()),
        ]),
    }
}

/// The cap on `RLIMIT_NOFILE`. Hosts may allow 2^30, and some programs size tables by the limit or close
/// every descriptor below it.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Returns the limit of open files in containers. No field of a pod sets it, and the usual soft limit of 1024
/// is too low for servers.
fn open_files() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(MAX_OPEN_FILES, |(_, hard)| hard.min(MAX_OPEN_FILES))
}

pub(crate) fn run_as(pod: &PodSecurityContext, container: &SecurityContext) -> user::RunAs {
    user::RunAs {
        uid: container.run_as_user.or(pod.run_as_user),
        gid: container.run_as_group.or(pod.run_as_group),
        groups: pod
            .supplemental_groups
            .iter()
            .flatten()
            .copied()
            .chain(pod.fs_group)
            .collect(),
        strict: pod.supplemental_groups_policy.as_deref() == Some("Strict"),
        non_root: container.run_as_non_root.or(pod.run_as_non_root).unwrap_or(false),
    }
}

/// Returns the binds of `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, except those that the container
/// mounts itself.
fn files(dirs: &PodDirs, container: &Container) -> Vec<Bind> {
    let own = |path: &str| {
        container
            .volume_mounts
            .iter()
            .flatten()
            .any(|mount| path::absolute(&mount.mount_path) == path)
    };
    let security = container.security_context.as_ref();
    let read_only = security.is_some_and(|security| security.read_only_root_filesystem == Some(true));
    [
        ("etc-hosts", "/etc/hosts"),
        ("etc-hostname", "/etc/hostname"),
        ("resolv.conf", "/etc/resolv.conf"),
    ]
    .into_iter()
    .filter(|(_, target)| !own(target))
    .map(|(file, target)| {
        // The kubelet mounts `/etc/hosts` itself, and always writable.
        let access = if read_only && target != "/etc/hosts" {
            Access::Read
        } else {
            Access::Write
        };
        private_bind(dirs.data.join(file), target, access)
    })
    .collect()
}
