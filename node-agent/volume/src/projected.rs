//! Volumes whose files come from API objects: configMap, secret, downwardAPI and projected.

use std::{
    fs,
    sync::{Arc, LazyLock},
    time::Duration,
};

use k8s_openapi::api::core::v1::{Pod, Volume};
use skiff_pod_spec::{
    dirs::SCRATCH,
    pod::{namespace, uid},
};
use skiff_support::chain;
use skiff_tasks::{
    TokenBucket,
    offload::on_path,
    shares::{Limiter, Limits},
};
use tokio::{sync::watch, time::Instant};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug, warn};

use crate::{
    atomic,
    context::Context,
    error::Error,
    files::Fields,
    fs::resident_tmpfs,
    fsgroup::FsGroup,
    objects::Freshness,
    payload,
    plugin::{ReadyVolume, Request},
};

/// The steady time between two updates of a pod. It bounds the API requests and the writes of a pod that
/// changes all the time, or whose objects do.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The steady rate of the updates of a pod with large volumes.
const UPDATE_BYTES_PER_SECOND: u32 = 4 << 20;
/// A pod that was quiet gets ten updates without a pause.
const UPDATE_BURST: Duration = UPDATE_INTERVAL.saturating_mul(10);

/// The permits for rewriting volumes, by namespace. One change can wake all pods of the node, which must not
/// take all of the agent's blocking threads.
static WRITES: LazyLock<Limiter> = LazyLock::new(|| {
    Limiter::new(Limits {
        total: usize::MAX,
        per_tenant: 4,
    })
});

pub(super) async fn set_up(request: &Request<'_>) -> Result<ReadyVolume, Error> {
    let path = request.scratch_dir();
    let Request {
        context,
        pod,
        volume,
        fields,
        ..
    } = *request;
    let files = payload::collect(context, pod, volume, fields, Freshness::Latest);
    let (files, bytes) = request
        .leaving
        .run_until_cancelled(files)
        .await
        .ok_or(Error::PodEnded)??;
    let dir = path.clone();
    let group = fs_group(request.pod);
    let is_secret = payload::is_secret(request.volume);
    let write = move || {
        fs::create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        if is_secret {
            resident_tmpfs(&dir, None, 0o755).map_err(Error::io("mount tmpfs at", &dir))?;
        }
        atomic::write(&dir, &files, group).map_err(Error::io("write to", &dir))
    };
    request.on_pod_dir(write).await?;
    context.space.settle(uid(pod), &volume.name, bytes);
    let read_only = true;
    let path = crate::propagation::confine(request, path).await?;
    Ok(ReadyVolume::new(path, read_only))
}

/// The task that keeps a pod's volumes of this kind up to date, until it is dropped.
#[derive(Debug)]
pub struct Refresher {
    /// The time of the latest request for an update.
    wake: watch::Sender<Instant>,
    _task: AbortOnDropHandle<()>,
}

impl Refresher {
    /// Starts the task, or returns `None` for a pod without such volumes.
    pub(crate) fn start(
        context: &Arc<Context>,
        latest: impl Fn() -> Arc<Pod> + Send + 'static,
    ) -> Option<Self> {
        payload_volumes(&latest()).next()?;
        let (wake, mut woken) = watch::channel(Instant::now());
        let context = Arc::clone(context);
        let changes = context.objects.changes_for(uid(&latest()));
        let refresh = async move {
            let mut bucket = TokenBucket::new(UPDATE_BURST);
            // The tick outlives each round, so that one which falls into a requested update is not lost.
            let mut tick = std::pin::pin!(context.objects.tick());
            loop {
                let freshness = tokio::select! {
                    () = &mut tick => {
                        tick.set(context.objects.tick());
                        Freshness::Cached
                    }
                    () = changes.notified() => Freshness::Cached,
                    Ok(()) = woken.changed() => Freshness::Since(*woken.borrow_and_update()),
                };
                let pod = latest();
                // Boxed, so that the task is small while it waits.
                let bytes = Box::pin(update(&context, &pod, freshness)).await;
                bucket.spend(update_cost(bytes));
                let delay = bucket.delay();
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
            }
        };
        let task = tokio::spawn(refresh.in_current_span());
        Some(Self {
            wake,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Updates the volumes from the current objects now, or again after an update that is running.
    pub fn wake(&self) {
        self.wake.send_replace(Instant::now());
    }
}

fn update_cost(bytes: u64) -> Duration {
    UPDATE_INTERVAL.max(Duration::from_secs(bytes) / UPDATE_BYTES_PER_SECOND)
}

/// Updates the volumes of a pod. Returns their bytes, all of which were compared or written.
async fn update(context: &Context, pod: &Pod, freshness: Freshness) -> u64 {
    let mut total = 0;
    let dirs = context.config.dirs.pod(pod);
    let fields = Fields::default();
    for volume in payload_volumes(pod).collect::<Vec<_>>() {
        let path = dirs.data.join(SCRATCH).join(&volume.name);
        match payload::collect(context, pod, volume, &fields, freshness).await {
            Ok((files, bytes)) => {
                total += bytes as u64;
                let dir = path.clone();
                let group = fs_group(pod);
                let _permit = WRITES.acquire(namespace(pod)).await;
                // The write runs in the pod's lane, because two writes at once would delete each other's
                // directory.
                match on_path(&dirs.data, move || atomic::write(&dir, &files, group)).await {
                    Ok(()) => context.space.settle(uid(pod), &volume.name, bytes),
                    Err(error) => warn!(?path, %error, "failed to update a volume"),
                }
            }
            Err(error @ Error::TooManyBytes) => {
                let message = format!("volume \"{}\" keeps its earlier files: {error}", volume.name);
                context.node.events.warn_pod(pod, "FailedMount", message);
            }
            // The existing files stay; the object may come back.
            Err(error) => debug!(?path, error = chain(&error), "look at a volume's objects"),
        }
    }
    total
}

fn payload_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter(|volume| payload::is_payload(volume))
}

fn fs_group(pod: &Pod) -> Option<u32> {
    FsGroup::from_pod(pod).map(|group| group.gid)
}
