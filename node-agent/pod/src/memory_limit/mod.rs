//! Enforces memory limits on a node without the cgroup controller `memory`, by sampling.
//!
//! Each pod with a limit has a task of its own, so that a pod whose `/proc` files hang delays no other. The
//! task reports an [`Excess`] to the pod's worker, which kills the container.

mod sample;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use rustix::time::{ClockId, clock_gettime};
use skiff_pod_spec::{
    pod,
    resources::{self, Bound, amount, inherit_limits, pod_level},
};
use skiff_runtime::supervisor;
use skiff_tasks::offload::blocking;
use tracing::warn;

use self::sample::Usage;
use crate::{
    model::{self, MemoryCheck, POD_LEVEL, Resources, View},
    processes::Processes,
    resize,
};

/// The time between two samples of a pod.
const PERIOD: Duration = Duration::from_secs(1);
/// A pod whose sample is costly waits this many times the sample's CPU time, up to [`MAX_PERIOD`].
const REST_FACTOR: u32 = 100;
const MAX_PERIOD: Duration = Duration::from_secs(5);

/// The memory limits of a pod and its running containers, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub containers: Vec<ContainerLimit>,
    /// Bounds the containers together with the files of the pod's memory-backed volumes.
    pod: Option<u64>,
}

/// A running container, which may have no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ContainerLimit {
    pub name: String,
    attempt: u32,
    bytes: Option<u64>,
    check: MemoryCheck,
}

/// A limit that is exceeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Excess {
    /// The container to kill. For the pod's limit it is the largest one.
    pub container: String,
    pub usage: u64,
    pub limit: u64,
}

impl Limits {
    /// Returns the limits in force, or `None` if no running container has one. `allocated` is the pod with
    /// the resources that the node has granted, which a resize may have yet to apply.
    pub fn in_force(allocated: &Pod, view: &View) -> Option<Self> {
        let whole = pod_level(allocated);
        let mut applied = Resources::new();
        let mut containers = Vec::new();
        for (name, instance) in &view.containers {
            if instance.state.started_at().is_none() {
                continue;
            }
            let given = instance.given.clone().or_else(|| {
                let (_, container) = pod::container(allocated, name)?;
                container.resources.clone()
            });
            containers.push(ContainerLimit {
                name: name.clone(),
                attempt: instance.attempt,
                bytes: container_limit(given.as_ref(), instance.pod_level.as_ref().unwrap_or(&whole)),
                check: instance.memory_check,
            });
            applied.insert(name.clone(), given.unwrap_or_default());
        }
        if containers.iter().all(|container| container.bytes.is_none()) {
            return None;
        }
        applied.insert(POD_LEVEL.to_owned(), view.pod_level.clone().unwrap_or(whole));
        // The pod grows as soon as a resize is granted, and shrinks once that is applied.
        let before = pod_limit(&resize::with_resources(allocated, &applied));
        let pod = before.zip(pod_limit(allocated)).map(|(old, new)| old.max(new));
        Some(Self { containers, pod })
    }

    /// Returns the limits that a resize of `container`, or else of the pod as a whole, would lower. `None` if
    /// it lowers none.
    pub fn lowered_by(pod: &Pod, view: &View, container: Option<&Container>) -> Option<Self> {
        let now = Self::in_force(pod, view);
        let if_lower =
            |new: Option<u64>, old: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        let mut containers = Vec::new();
        for (name, instance) in &view.containers {
            let mut known = now.iter().flat_map(|now| &now.containers);
            let old = known.find(|old| old.name == *name).and_then(|old| old.bytes);
            let resized = container.filter(|container| container.name == *name);
            let new =
                resized.and_then(|resized| container_limit(resized.resources.as_ref(), &pod_level(pod)));
            containers.push(ContainerLimit {
                name: name.clone(),
                attempt: instance.attempt,
                bytes: if_lower(new, old),
                check: instance.memory_check,
            });
        }
        // New pod-level resources are applied in a step of their own.
        let pod_follows = container.is_some() && resize::is_pod_changing(pod, view);
        let whole = if pod_follows {
            None
        } else {
            if_lower(pod_limit(pod), now.and_then(|now| now.pod))
        };
        let is_lowered = whole.is_some() || containers.iter().any(|container| container.bytes.is_some());
        is_lowered.then_some(Self {
            containers,
            pod: whole,
        })
    }

    /// Compares the limits with the `usages` of the containers and the bytes of the pod's `files` in memory.
    fn exceeded(&self, usages: &[u64], files: u64) -> Vec<Excess> {
        let excess = |container: &ContainerLimit, usage: u64, limit: Option<u64>| {
            limit.filter(|limit| usage > *limit).map(|limit| Excess {
                container: container.name.clone(),
                usage,
                limit,
            })
        };
        let all = || self.containers.iter().zip(usages.iter().copied());
        let found: Vec<Excess> = all()
            .filter_map(|(container, usage)| excess(container, usage, container.bytes))
            .collect();
        // The pod may fit again once those containers are gone.
        if !found.is_empty() {
            return found;
        }
        let total = files + usages.iter().sum::<u64>();
        let largest = all().max_by_key(|(_, usage)| *usage);
        Vec::from_iter(largest.and_then(|(container, _)| excess(container, total, self.pod)))
    }

    /// Returns whether a sample calls for a kill, or shows an adopted container within its limits.
    fn needs_action(&self, excesses: &[Excess]) -> bool {
        self.containers.iter().any(|container| {
            let is_over = excesses.iter().any(|excess| excess.container == container.name);
            is_over != container.check.is_off()
        })
    }
}

fn container_limit(own: Option<&ResourceRequirements>, whole: &ResourceRequirements) -> Option<u64> {
    amount(Some(&inherit_limits(own, whole)), Bound::Limit, "memory").map(i64::unsigned_abs)
}

fn pod_limit(pod: &Pod) -> Option<u64> {
    resources::memory_limit(pod).map(i64::unsigned_abs)
}

/// Compares the memory of one pod with its limits.
#[derive(Debug)]
pub(crate) struct Sampler {
    pub limits: Arc<Limits>,
    /// The PID of the pod's supervisor.
    pub supervisor: u32,
    /// The pod's run directory.
    pub dir: PathBuf,
    /// The mount points of the pod's memory-backed volumes.
    pub mounts: Vec<PathBuf>,
}

impl Sampler {
    /// Samples forever, and reports each result that the worker must act on.
    pub async fn watch(self, report: impl Fn(Vec<Excess>)) {
        let sampler = Arc::new(self);
        let mut period = PERIOD;
        let mut has_failed = false;
        loop {
            tokio::time::sleep(period).await;
            let owned = Arc::clone(&sampler);
            let sampled = blocking(move || {
                let before = thread_cpu_time();
                Ok((owned.sample()?, thread_cpu_time().saturating_sub(before)))
            });
            match sampled.await {
                Ok((excesses, cost)) => {
                    period = (cost * REST_FACTOR).clamp(PERIOD, MAX_PERIOD);
                    if sampler.limits.needs_action(&excesses) {
                        report(excesses);
                    }
                }
                Err(error) if !has_failed => {
                    has_failed = true;
                    warn!(%error, "cannot sample the memory of a pod");
                }
                Err(_) => {}
            }
        }
    }

    /// Returns the limits that are exceeded now. Blocks.
    pub fn sample(&self) -> io::Result<Vec<Excess>> {
        let found = supervisor::inspect(&self.dir)?.ok_or(io::ErrorKind::NotFound)?;
        let first_pid = |container: &ContainerLimit| {
            let id = model::instance_id(&container.name, container.attempt);
            let running = found.containers.iter().find(|running| running.id == id);
            // No process has the PID 0.
            running.map_or(0, |running| running.pid)
        };
        let first: Vec<u32> = self.limits.containers.iter().map(first_pid).collect();
        let members = Processes::below(self.supervisor).by_container(self.supervisor, &first);
        let usages: Vec<Usage> = members.iter().map(|processes| Usage::read(processes)).collect();
        let files = self.mounts.iter().map(|mount| sample::tmpfs_bytes(mount)).sum();
        let exceeded = |measure: fn(&Usage) -> u64| {
            self.limits
                .exceeded(&Vec::from_iter(usages.iter().map(measure)), files)
        };
        if exceeded(Usage::upper_bound).is_empty() {
            return Ok(Vec::new());
        }
        Ok(exceeded(Usage::measure))
    }
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::{Value, from_value, json};
    use skiff_objects::PodFacts as _;

    use super::*;
    use crate::model::{Instance, State};

    /// Returns a pod with these limits for the containers `a` and `b`, and for the whole. Zero is no limit.
    fn pod(a: u64, b: u64, whole: u64) -> Pod {
        let limit = |bytes: u64| match bytes {
            0 => Value::Null,
            _ => json!({"limits": {"memory": bytes.to_string()}}),
        };
        let containers = json!([{"name": "a", "resources": limit(a)}, {"name": "b", "resources": limit(b)}]);
        from_value(json!({"spec": {"containers": containers, "resources": limit(whole)}})).unwrap()
    }

    fn running(pod: &Pod) -> View {
        let instance = |container: &Container| Instance {
            state: State::Running {
                started_at: Timestamp::UNIX_EPOCH,
            },
            given: Some(container.resources.clone().unwrap_or_default()),
            pod_level: Some(pod_level(pod)),
            memory_check: MemoryCheck::Sampled,
            ..Instance::default()
        };
        View {
            containers: pod
                .init_and_main_containers()
                .map(|container| (container.name.clone(), instance(container)))
                .collect(),
            pod_level: Some(pod_level(pod)),
            ..View::default()
        }
    }

    fn numbers(limits: Option<Limits>) -> Option<[Option<u64>; 3]> {
        limits.map(|limits| [limits.containers[0].bytes, limits.containers[1].bytes, limits.pod])
    }

    #[test]
    fn a_pod_without_a_running_container_that_has_a_limit_is_not_sampled() {
        let free = pod(0, 0, 0);
        assert_eq!(Limits::in_force(&free, &running(&free)), None);
        assert_eq!(Limits::in_force(&pod(10, 10, 0), &View::default()), None);
    }

    #[test]
    fn a_container_dies_for_its_own_limit_and_the_largest_for_that_of_the_pod() {
        let killed = |pod: &Pod, usages: [u64; 2], files| {
            let excesses = Limits::in_force(pod, &running(pod))
                .unwrap()
                .exceeded(&usages, files);
            String::from_iter(excesses.into_iter().map(|excess| excess.container))
        };
        assert_eq!(killed(&pod(10, 0, 0), [10, 999], 999), "");
        assert_eq!(killed(&pod(10, 0, 0), [11, 999], 0), "a");
        assert_eq!(killed(&pod(10, 0, 50), [11, 45], 0), "a");
        assert_eq!(killed(&pod(10, 0, 50), [10, 45], 0), "b");
        assert_eq!(killed(&pod(10, 20, 0), [9, 5], 16), "");
        assert_eq!(killed(&pod(10, 20, 0), [9, 5], 17), "a");
    }

    #[test]
    fn a_lower_limit_counts_only_once_it_is_applied() {
        let view = running(&pod(10, 20, 0));
        let in_force = |pod: &Pod| numbers(Limits::in_force(pod, &view));
        assert_eq!(in_force(&pod(5, 20, 0)), Some([Some(10), Some(20), Some(30)]));
        assert_eq!(in_force(&pod(15, 20, 0)), Some([Some(10), Some(20), Some(35)]));
    }

    #[test]
    fn a_resize_checks_only_the_limits_that_it_lowers() {
        let lowered = |old: &Pod, new: &Pod, name| {
            let container = new
                .init_and_main_containers()
                .find(|container| container.name == name);
            numbers(Limits::lowered_by(new, &running(old), container))
        };
        assert_eq!(lowered(&pod(10, 20, 0), &pod(15, 20, 0), "a"), None);
        assert_eq!(
            lowered(&pod(10, 20, 0), &pod(5, 20, 0), "a"),
            Some([Some(5), None, Some(25)])
        );
        assert_eq!(
            lowered(&pod(0, 0, 0), &pod(5, 0, 0), "a"),
            Some([Some(5), None, None])
        );
        assert_eq!(
            lowered(&pod(0, 0, 50), &pod(0, 0, 40), "b"),
            Some([None, Some(40), None])
        );
        assert_eq!(
            lowered(&pod(0, 0, 50), &pod(0, 0, 40), POD_LEVEL),
            Some([None, None, Some(40)])
        );
    }

    #[test]
    fn an_adopted_container_matters_only_once_it_is_within_its_limit() {
        let pod = pod(10, 0, 0);
        let needs_action = |view: &View, usage| {
            let limits = Limits::in_force(&pod, view).unwrap();
            limits.needs_action(&limits.exceeded(&[usage, 0], 0))
        };
        let mut view = running(&pod);
        assert_eq!([5, 15].map(|usage| needs_action(&view, usage)), [false, true]);
        view.containers.get_mut("a").unwrap().memory_check = MemoryCheck::Off;
        assert_eq!([5, 15].map(|usage| needs_action(&view, usage)), [true, false]);
    }
}
