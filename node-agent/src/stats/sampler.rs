//! Takes a [`Snapshot`]: from each pod's cgroups, or else from its processes.

use std::{cell::LazyCell, collections::HashMap, io, time::Instant};

use jiff::Timestamp;
use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_pod::{
    Config, PodState, PodWorker,
    cgroup::{container_resources, pod_path, pod_resources},
    model,
    processes::Processes,
};
use skiff_pod_spec::{pod, resources::inherit_limits};
use skiff_runtime::supervisor::{self, Inspection};

use super::{
    cgroup,
    cpu_counter::CpuCounter,
    host,
    rates::{MIN_WINDOW, Rates},
    resident,
    share::NodeShare,
    snapshot::{ContainerUsage, Counters, Limits, NodeUsage, PodUsage, Snapshot, Usage},
};

/// The state that is kept between snapshots.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    rates: Rates,
    /// Set for one of several nodes on this machine.
    pub share: Option<NodeShare>,
    /// By pod UID.
    cpu_counters: HashMap<String, PodCpuCounter>,
}

/// The CPU time of a pod that has no cgroup.
#[derive(Debug, Default)]
struct PodCpuCounter {
    /// Includes containers that have exited.
    total_ns: u64,
    /// By instance id.
    containers: HashMap<String, CpuCounter>,
}

/// The counters of a pod, and of its containers by instance id.
type PodCounters = (Counters, HashMap<String, Counters>);

impl Sampler {
    /// Measures the node and its pods; twice, if there is no recent sample to derive rates from. Blocks.
    pub fn snapshot(
        &mut self,
        node_name: &str,
        config: &Config,
        workers: &[PodWorker],
    ) -> io::Result<Snapshot> {
        if !self.rates.expire(Instant::now()) {
            self.sample(node_name, config, workers)?;
            std::thread::sleep(MIN_WINDOW);
        }
        self.sample(node_name, config, workers)
    }

    fn sample(&mut self, node_name: &str, config: &Config, workers: &[PodWorker]) -> io::Result<Snapshot> {
        let time = Timestamp::now();
        let processes = LazyCell::new(|| (Instant::now(), Processes::read()));
        let mut before = std::mem::take(&mut self.cpu_counters);
        let mut pods = Vec::new();
        for PodWorker { state: shared, .. } in workers {
            let uid = pod::uid(&shared.pod()).to_owned();
            let mut cpu_counter = before.remove(&uid).unwrap_or_default();
            pods.extend(self.pod(config, shared, &mut cpu_counter, &|| &*processes));
            self.cpu_counters.insert(uid, cpu_counter);
        }
        let mut usage = host::usage()?;
        if let Some(share) = &mut self.share {
            usage.counters = share.measure(&pods);
        }
        self.rate(String::new(), &mut usage, Instant::now());
        let node = NodeUsage {
            name: node_name.to_owned(),
            cores: config.capacity.cpu_milli.unsigned_abs() / 1000,
            usage,
            interfaces: host::own_interfaces(),
        };
        Ok(Snapshot { time, node, pods })
    }

    /// Returns `None` for a pod without a sandbox.
    fn pod<'a>(
        &mut self,
        config: &Config,
        shared: &PodState,
        cpu_counter: &mut PodCpuCounter,
        processes: &dyn Fn() -> &'a (Instant, Processes),
    ) -> Option<PodUsage> {
        let supervisor = shared.supervisor()?.pid();
        let pod = shared.pod();
        let view = shared.view();
        let found = supervisor::inspect(&config.dirs.pod(&pod).run).ok()??;
        let (at, (counters, mut by_id)) = match from_cgroups(&found) {
            Some(measured) => (Instant::now(), measured),
            // Its cgroup has just been removed.
            None if found.cgroup.is_some() && found.containers.is_empty() => return None,
            None => {
                let (at, processes) = processes();
                (*at, cpu_counter.measure(processes, supervisor, &found))
            }
        };
        let uid = pod::uid(&pod);
        let mut containers = Vec::new();
        for (_, spec) in pod::containers(&pod) {
            let Some(instance) = view.containers.get(&spec.name) else {
                continue;
            };
            let id = model::instance_id(&spec.name, instance.attempt);
            let (Some(start_time), Some(counters)) = (instance.state.started_at(), by_id.remove(&id)) else {
                continue;
            };
            // A resize may be pending.
            let own = instance.given.as_ref().or(spec.resources.as_ref());
            let resources = inherit_limits(own, &instance.pod_level.clone().unwrap_or_default());
            let mut usage = Usage {
                start_time,
                limits: limits(&container_resources(&config.cgroups, &resources)),
                counters,
                ..Usage::default()
            };
            self.rate(format!("{uid}/{id}"), &mut usage, at);
            containers.push(ContainerUsage {
                name: spec.name,
                image: instance.image_name.clone(),
                attempt: instance.attempt,
                usage,
            });
        }
        let mut usage = Usage {
            start_time: view.start_time?,
            limits: limits(&pod_resources(&config.cgroups, &pod)),
            counters,
            ..Usage::default()
        };
        self.rate(uid.to_owned(), &mut usage, at);
        Some(PodUsage {
            cgroup: format!("/{}", pod_path(&config.dirs.run, &pod)),
            usage,
            interfaces: if pod.uses_host_network() {
                Vec::new()
            } else {
                host::interfaces(supervisor)
            },
            containers,
            pod,
        })
    }

    /// Fills in the rate of a usage that was measured `at` that time.
    fn rate(&mut self, key: String, usage: &mut Usage, at: Instant) {
        let age = Timestamp::now().duration_since(usage.start_time).unsigned_abs();
        (usage.nano_cores, usage.window) = self.rates.record(key, age, usage.counters.cpu_ns, at);
    }
}

fn from_cgroups(found: &Inspection) -> Option<PodCounters> {
    let pod = cgroup::read(found.cgroup.as_ref()?)?;
    let containers = found
        .containers
        .iter()
        .filter_map(|container| Some((container.id.clone(), cgroup::read(container.cgroup.as_ref()?)?)));
    Some((pod, containers.collect()))
}

impl PodCpuCounter {
    fn measure(&mut self, processes: &Processes, supervisor: u32, found: &Inspection) -> PodCounters {
        let first: Vec<u32> = found.containers.iter().map(|container| container.pid).collect();
        let mut before = std::mem::take(&mut self.containers);
        let (mut pod, mut containers) = PodCounters::default();
        for (container, members) in found
            .containers
            .iter()
            .zip(processes.by_container(supervisor, &first))
        {
            // It started or exited during this pass.
            if members.is_empty() {
                continue;
            }
            let mut cpu_counter = before.remove(&container.id).unwrap_or_default();
            self.total_ns += cpu_counter.advance(&members);
            let counters = Counters {
                cpu_ns: cpu_counter.total_ns(),
                throttling: None,
                memory: resident::memory(&members),
            };
            pod.memory += counters.memory;
            containers.insert(container.id.clone(), counters);
            self.containers.insert(container.id.clone(), cpu_counter);
        }
        pod.cpu_ns = self.total_ns;
        (pod, containers)
    }
}

/// Reads an OCI `linux.resources` value.
fn limits(resources: &Value) -> Limits {
    Limits {
        cpu_shares: resources["cpu"]["shares"].as_u64(),
        cpu_quota_us: resources["cpu"]["quota"].as_u64(),
        cpu_period_us: resources["cpu"]["period"].as_u64(),
        memory: resources["memory"]["limit"].as_u64(),
    }
}
