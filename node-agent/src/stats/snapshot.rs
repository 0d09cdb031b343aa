//! One measurement of the node, independent of its source and of the output format.

use std::{ops::AddAssign, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

/// The node and its running pods at one time.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot {
    pub time: Timestamp,
    pub node: NodeUsage,
    pub pods: Vec<PodUsage>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NodeUsage {
    pub name: String,
    pub cores: u64,
    /// The node's limit is the machine's memory.
    pub usage: Usage,
    /// The interface of the default route comes first.
    pub interfaces: Vec<Interface>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct PodUsage {
    pub pod: Arc<Pod>,
    /// The pod's cgroup path, or the one that it would have.
    pub cgroup: String,
    pub usage: Usage,
    /// Empty on the host's network.
    pub interfaces: Vec<Interface>,
    pub containers: Vec<ContainerUsage>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ContainerUsage {
    pub name: String,
    pub image: String,
    pub attempt: u32,
    pub usage: Usage,
}

/// CPU and memory of the node, a pod or a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub start_time: Timestamp,
    pub limits: Limits,
    pub counters: Counters,
    /// Recent CPU usage in billionths of a core.
    pub nano_cores: u64,
    /// The time over which `nano_cores` is averaged.
    pub window: Duration,
}

/// The limits in the spec, whether or not the node can enforce them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub cpu_shares: Option<u64>,
    pub cpu_quota_us: Option<u64>,
    pub cpu_period_us: Option<u64>,
    pub memory: Option<u64>,
}

/// The counters that the kernel reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counters {
    pub cpu_ns: u64,
    /// Known only with a cgroup.
    pub throttling: Option<Throttling>,
    pub memory: Memory,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Throttling {
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_ns: u64,
}

/// Bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Memory {
    pub usage: u64,
    /// The usage without what the kernel would reclaim first.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: u64,
    pub cache: u64,
}

impl AddAssign for Memory {
    fn add_assign(&mut self, other: Self) {
        self.usage += other.usage;
        self.working_set += other.working_set;
        self.rss += other.rss;
        self.cache += other.cache;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Interface {
    pub name: String,
    pub received: Traffic,
    pub transmitted: Traffic,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

#[cfg(test)]
impl Snapshot {
    /// A node with one pod of one container, whose image name needs escaping.
    pub fn example() -> Self {
        let usage = |scale: u64, limits| Usage {
            start_time: Timestamp::constant(1_700_000_000, 500_000_000),
            limits,
            counters: Counters {
                cpu_ns: scale * 1_500_000_000,
                throttling: Some(Throttling {
                    periods: 10,
                    throttled_periods: 4,
                    throttled_ns: 250_000_000,
                }),
                memory: Memory {
                    usage: scale * 400,
                    working_set: scale * 300,
                    rss: scale * 200,
                    cache: scale * 100,
                },
            },
            nano_cores: scale * 1000,
            window: Duration::from_millis(14_200),
        };
        let traffic = |bytes| Traffic {
            bytes,
            packets: 3,
            errors: 1,
            dropped: 2,
        };
        let interfaces = vec![Interface {
            name: "eth0".into(),
            received: traffic(70),
            transmitted: traffic(80),
        }];
        let limits = Limits {
            cpu_shares: Some(512),
            cpu_quota_us: Some(50_000),
            cpu_period_us: Some(100_000),
            memory: Some(1000),
        };
        let machine = Limits {
            memory: Some(8000),
            ..Limits::default()
        };
        let pod = serde_json::json!({"metadata": {"namespace": "shop", "name": "web", "uid": "u"}});
        Self {
            time: Timestamp::constant(1_700_000_060, 250_000_000),
            node: NodeUsage {
                name: "n1".into(),
                cores: 2,
                usage: usage(4, machine),
                interfaces: interfaces.clone(),
            },
            pods: vec![PodUsage {
                pod: Arc::new(serde_json::from_value(pod).unwrap()),
                cgroup: "/kubepods/podu".into(),
                usage: usage(2, Limits::default()),
                interfaces,
                containers: vec![ContainerUsage {
                    name: "main".into(),
                    image: "a\"b\\c\nd".into(),
                    attempt: 1,
                    usage: usage(1, limits),
                }],
            }],
        }
    }
}
