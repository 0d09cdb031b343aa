//! The file descriptors that clients and tenants can make the process open.
//!
//! Part of the open file limit is reserved for the process's own work, which takes no [`Permit`]. The rest is
//! the budget. Nothing is set aside within it: the limits tighten as it fills, so a lone client can use most
//! of it and a latecomer still finds room.
//!
//! ```text
//! 0                                    5/8              7/8          1
//! ├─ any client ────────────────────────┼─ light clients ─┼─ others ──┤ reserve
//! ```
//! - A [`Pool`] grows until an eighth of the budget is left. Beyond that it holds no more than it leaves
//!   free.
//! - Of the last quarter that is open to a pool, a [`Holder`] holds no more than a quarter of what it leaves.
//! - Of the last sixteenth, the same goes for all pods of a namespace together, because a tenant can have
//!   many.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    io,
    net::{IpAddr, Ipv6Addr},
    sync::LazyLock,
};

use nix::sys::resource::{Resource, getrlimit};
use parking_lot::{Mutex, RwLock};

/// The reserve is a quarter of the limit within these bounds, and never more than half of it.
const MIN_RESERVE: usize = 256;
const MAX_RESERVE: usize = 16_384;

/// The descriptors that a holder may always have while its pool has room: enough for one or two proxied
/// connections.
const MIN_SHARE: usize = 4;

/// The cap on listening sockets. It keeps the listeners of one namespace below the number of ephemeral ports,
/// which they would take from outbound connections.
const MAX_LISTENERS: usize = 32_768;

/// The number of requests between two readings of the limit, which prlimit(1) may change.
const REFRESH_INTERVAL: u32 = 32;

/// The budget of this process. It is unlimited until [`Budget::follow_process_limit`] is called.
pub static DESCRIPTORS: LazyLock<Budget> = LazyLock::new(|| Budget::new(usize::MAX / 2));

/// The namespace of the last pod at each address of this node. The node's pod ranges bound its size.
static POD_NAMESPACES: LazyLock<RwLock<HashMap<IpAddr, Holder>>> = LazyLock::new(RwLock::default);

/// Records that a local pod of `namespace` has this address, so that the pod's descriptors also count against
/// the namespace.
pub fn note_pod(address: IpAddr, namespace: &str) {
    POD_NAMESPACES
        .write()
        .insert(address.to_canonical(), Holder::namespace_of(namespace));
}

/// A purpose of descriptors. A flood in one pool leaves room in the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Pool {
    /// Clients of the Ingress, and their backend connections.
    Ingress,
    /// Connections and UDP flows to cluster IPs.
    ClusterIp,
    /// Connections to node ports, host ports and external addresses.
    HostTcp,
    /// UDP flows to node ports, host ports and external addresses. They have a pool of their own, because
    /// their source can be forged.
    HostUdp,
    /// Outbound connections and flows of pods.
    Egress,
    /// Connections to cluster DNS, and queries to upstream servers.
    Dns,
    /// Connections between agents.
    Relay,
    /// Connections to the kubelet endpoint and to health-check node ports.
    Monitoring,
    /// Connections of local clients to the API forwarder: an eighth of the budget is always granted, and half
    /// at most.
    Forwarder,
    /// Logs, exec, attach, and the API server's connections to pods: a sixteenth of the budget is always
    /// granted, and half at most.
    Streams,
    /// Listening sockets of Services and host ports: half of the budget at most.
    Listeners,
    /// Pipes and idle pooled connections, which only add speed: an eighth of the budget at most.
    Cache,
}

/// The metric label of each pool, in the order of declaration.
pub const LABELS: [&str; Pool::Cache as usize + 1] = [
    "ingress",
    "cluster_ip",
    "host_tcp",
    "host_udp",
    "egress",
    "dns",
    "relay",
    "monitoring",
    "forwarder",
    "streams",
    "listeners",
    "cache",
];

/// The party whose share a permit counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Holder {
    /// A client, by its address or prefix.
    Address(IpAddr),
    /// A namespace, by the hash of its name.
    Namespace(u64),
    /// The process itself, which only the pool's limit binds.
    Process,
}

impl Holder {
    /// Returns the holder for a pod. The pods of a node share a /64, so each address counts alone.
    pub fn pod(address: IpAddr) -> Self {
        Self::Address(address.to_canonical())
    }

    /// Returns the holder for a client outside the cluster. An IPv6 host can use any address of its /64, so
    /// the /64 counts as one.
    pub fn outside(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }

    /// Returns the namespace of a holder that is a local pod.
    pub fn pod_namespace(self) -> Option<Self> {
        match self {
            Self::Address(address) => POD_NAMESPACES.read().get(&address).copied(),
            Self::Namespace(_) | Self::Process => None,
        }
    }

    /// Returns the holder for the namespace of the object `namespace/name`.
    pub fn namespace_of(object: &str) -> Self {
        let namespace = object.split('/').next();
        Self::Namespace(BuildHasherDefault::<DefaultHasher>::default().hash_one(namespace))
    }
}

/// The error for a request that the budget has no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the share of the agent's open files is used up; raise its limit (`ulimit -Hn`)")]
pub struct OverBudget;

impl From<OverBudget> for io::Error {
    fn from(error: OverBudget) -> Self {
        Self::new(io::ErrorKind::QuotaExceeded, error)
    }
}

/// Counts descriptors by pool and holder.
#[derive(Debug)]
pub struct Budget(Mutex<DescriptorCounts>);

/// The size of a [`Budget`], and the descriptors that it has granted and refused.
#[derive(Debug, Default)]
struct DescriptorCounts {
    size: usize,
    /// The number of requests since the limit was read; `None` for a fixed size.
    age: Option<u32>,
    held: [usize; LABELS.len()],
    refused: [u64; LABELS.len()],
    /// The descriptors of each holder in each pool. A holder without descriptors has no entry.
    holders: HashMap<(Pool, Holder), usize>,
    /// The sums of the holders that are pods, by their namespace.
    namespaces: HashMap<(Pool, Holder), usize>,
}

impl DescriptorCounts {
    fn refresh(&mut self) {
        // If the limit cannot be read, the previous size stays.
        if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) {
            self.size = size_within(usize::try_from(limit).unwrap_or(usize::MAX));
        }
        self.age = Some(0);
    }

    /// Returns how many more descriptors a pool may take, and the size of which the last quarter is for light
    /// holders.
    fn room(&self, pool: Pool) -> (usize, usize) {
        let size = self.size;
        let held = self.held[pool as usize];
        let free = size.saturating_sub(self.held.iter().sum());
        let room = free.saturating_sub(size / 8).max(free.saturating_sub(held) / 2);
        let capped = |room: usize, cap: usize| (room.min(cap.saturating_sub(held)), cap);
        match pool {
            Pool::Forwarder => capped(room.max((size / 8).saturating_sub(held)), size / 2),
            Pool::Streams => capped(room.max((size / 16).saturating_sub(held)), size / 2),
            Pool::Listeners => capped(room, MAX_LISTENERS.min(size / 2)),
            Pool::Cache => capped(room, size / 8),
            _ => (room, size),
        }
    }

    fn held_by(&self, pool: Pool, holder: Holder) -> usize {
        self.holders.get(&(pool, holder)).copied().unwrap_or(0)
    }

    fn allows(&self, pool: Pool, holder: Holder, namespace: Option<Holder>, count: usize) -> bool {
        let (room, size) = self.room(pool);
        let Some(left) = room.checked_sub(count) else {
            return false;
        };
        let is_light = |held: usize| held + count <= MIN_SHARE.max(left / 4);
        let is_light_namespace =
            |namespace| is_light(self.namespaces.get(&(pool, namespace)).copied().unwrap_or(0));
        (left >= size / 4 || holder == Holder::Process || is_light(self.held_by(pool, holder)))
            && (left >= size / 16 || namespace.is_none_or(is_light_namespace))
    }

    fn add(&mut self, pool: Pool, holder: Holder, namespace: Option<Holder>, count: usize) {
        self.held[pool as usize] += count;
        *self.holders.entry((pool, holder)).or_default() += count;
        if let Some(namespace) = namespace {
            *self.namespaces.entry((pool, namespace)).or_default() += count;
        }
    }

    fn remove(&mut self, pool: Pool, holder: Holder, namespace: Option<Holder>, count: usize) {
        self.held[pool as usize] -= count;
        subtract(&mut self.holders, (pool, holder), count);
        if let Some(namespace) = namespace {
            subtract(&mut self.namespaces, (pool, namespace), count);
        }
    }
}

/// Lowers a count, and removes its entry at zero.
pub fn subtract<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: K, count: usize) {
    if let Some(held) = counts.get_mut(&key) {
        *held -= count;
        if *held == 0 {
            counts.remove(&key);
        }
    }
}

/// Returns the part of an open file limit that is not reserved.
fn size_within(limit: usize) -> usize {
    limit - (limit / 4).clamp(MIN_RESERVE, MAX_RESERVE).min(limit / 2)
}

impl Budget {
    /// Creates a budget of `size` descriptors.
    pub fn new(size: usize) -> Self {
        Self(Mutex::new(DescriptorCounts {
            size,
            ..DescriptorCounts::default()
        }))
    }

    /// Derives the size from the process's soft limit of open files, now and when that changes.
    pub fn follow_process_limit(&self) {
        self.0.lock().refresh();
    }

    /// Counts `count` descriptors until the permit is dropped.
    ///
    /// # Errors
    /// The pool or the holder has used up its share. The refusal is counted.
    pub fn take(&'static self, pool: Pool, holder: Holder, count: usize) -> Result<Permit, OverBudget> {
        let namespace = holder.pod_namespace();
        let mut counts = self.0.lock();
        match &mut counts.age {
            Some(REFRESH_INTERVAL..) => counts.refresh(),
            Some(age) => *age += 1,
            None => {}
        }
        if !counts.allows(pool, holder, namespace, count) {
            counts.refused[pool as usize] += 1;
            return Err(OverBudget);
        }
        counts.add(pool, holder, namespace, count);
        Ok(Permit {
            budget: self,
            pool,
            holder,
            namespace,
            count,
        })
    }

    /// Returns how many descriptors of a pool a holder has.
    pub fn held_by(&self, pool: Pool, holder: Holder) -> usize {
        self.0.lock().held_by(pool, holder)
    }

    /// Returns how many descriptors connections and flows hold.
    pub fn held_by_traffic(&self) -> usize {
        let held = self.0.lock().held;
        held.iter().sum::<usize>() - held[Pool::Listeners as usize] - held[Pool::Cache as usize]
    }

    /// Returns the size of the budget, and the use and refusals of each pool.
    pub fn usage(&self) -> Usage {
        let mut counts = self.0.lock();
        if counts.age.is_some() {
            counts.refresh();
        }
        Usage {
            size: counts.size,
            held: counts.held,
            refused: counts.refused,
        }
    }
}

/// The state of a [`Budget`] at one moment. The arrays are in the order of [`LABELS`].
#[derive(Debug)]
pub struct Usage {
    /// The descriptors that the pools share.
    pub size: usize,
    /// The descriptors that each pool holds.
    pub held: [usize; LABELS.len()],
    /// The requests that each pool has refused.
    pub refused: [u64; LABELS.len()],
}

/// The right to keep some descriptors open.
#[derive(Debug)]
#[must_use = "dropping a Permit returns its descriptors"]
pub struct Permit {
    budget: &'static Budget,
    pool: Pool,
    holder: Holder,
    /// The holder's namespace, if the holder is a pod. It is stored because the address may pass to another
    /// pod before the permit is dropped.
    namespace: Option<Holder>,
    count: usize,
}

impl Permit {
    /// Moves the descriptors to another holder, even if that exceeds the holder's share.
    pub fn transfer(mut self, to: Holder) -> Self {
        let namespace = to.pod_namespace();
        let mut counts = self.budget.0.lock();
        counts.remove(self.pool, self.holder, self.namespace, self.count);
        counts.add(self.pool, to, namespace, self.count);
        drop(counts);
        self.holder = to;
        self.namespace = namespace;
        self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget
            .0
            .lock()
            .remove(self.pool, self.holder, self.namespace, self.count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 3072;

    fn budget() -> &'static Budget {
        Box::leak(Box::new(Budget::new(SIZE)))
    }

    fn client(number: u32) -> Holder {
        Holder::outside(IpAddr::V4(number.into()))
    }

    fn flood(budget: &'static Budget, pool: Pool, holder: Holder) -> Vec<Permit> {
        std::iter::from_fn(|| budget.take(pool, holder, 1).ok()).collect()
    }

    #[test]
    fn a_lone_client_gets_most_of_the_budget_and_twenty_more_still_get_some() {
        let budget = budget();
        let floods = Vec::from_iter((0..21).map(|number| flood(budget, Pool::Ingress, client(number))));
        assert_eq!(floods[0].len(), SIZE * 5 / 8);
        assert!(floods[1].len() > 100);
        assert!(floods.iter().all(|permits| permits.len() >= MIN_SHARE));
        drop(floods);
        let counts = budget.0.lock();
        assert!(counts.holders.is_empty() && counts.held.iter().all(|held| *held == 0));
    }

    #[test]
    fn floods_from_any_number_of_addresses_leave_room_in_the_next_pool() {
        let budget = budget();
        let mut held = Vec::new();
        for pool in [
            Pool::Ingress,
            Pool::HostTcp,
            Pool::HostUdp,
            Pool::Egress,
            Pool::ClusterIp,
        ] {
            assert!(budget.take(pool, client(0), 2).is_ok(), "{pool:?}");
            held.extend((0..1000).flat_map(|number| flood(budget, pool, client(number))));
        }
        assert!(held.len() < SIZE);
        assert_eq!(flood(budget, Pool::Forwarder, Holder::Process).len(), SIZE / 8);
        assert!(
            budget
                .take(Pool::Streams, Holder::namespace_of("blue"), 3)
                .is_ok()
        );
    }

    #[test]
    fn listeners_and_caches_leave_room_for_connections_and_other_namespaces() {
        let budget = budget();
        let listeners = flood(budget, Pool::Listeners, Holder::namespace_of("red/a"));
        let cache = flood(budget, Pool::Cache, Holder::Process);
        assert_eq!((listeners.len(), cache.len()), (SIZE * 3 / 8, SIZE / 8));
        let listen = |service| budget.take(Pool::Listeners, Holder::namespace_of(service), 1);
        assert!(listen("red/b").is_err() && listen("blue/a").is_ok());
        assert_eq!(flood(budget, Pool::Ingress, client(1)).len(), SIZE / 8);
        let usage = budget.usage();
        assert_eq!(usage.held[Pool::Cache as usize], 384);
        assert_eq!(usage.refused[Pool::Listeners as usize], 2);
    }

    #[test]
    fn an_outside_client_is_known_by_its_prefix_and_a_pod_by_its_address() {
        let [one, neighbour, other, mapped, plain]: [IpAddr; 5] = [
            "2001:db8::1",
            "2001:db8::ff:2",
            "2001:db8:0:1::1",
            "::ffff:192.0.2.1",
            "192.0.2.1",
        ]
        .map(|text| text.parse().unwrap());
        assert_eq!(Holder::outside(one), Holder::outside(neighbour));
        assert_ne!(Holder::outside(one), Holder::outside(other));
        assert_eq!(Holder::outside(mapped), Holder::outside(plain));
        assert_ne!(Holder::pod(one), Holder::pod(neighbour));
    }

    #[test]
    fn the_reserve_grows_with_the_limit_within_bounds() {
        assert_eq!(
            [64, 1024, 4096, 1 << 20].map(size_within),
            [32, 768, 3072, 1_032_192]
        );
    }

    #[test]
    fn any_number_of_pods_of_one_namespace_leave_descriptors_for_another_namespace() {
        let pod = |number: u8, namespace| {
            let address = IpAddr::from([10, 201, 0, number]);
            note_pod(address, namespace);
            Holder::pod(address)
        };
        for pods in [1, 5, 30, 250] {
            let budget = budget();
            let red =
                Vec::from_iter((1..=pods).flat_map(|number| flood(budget, Pool::Egress, pod(number, "red"))));
            assert!(red.len() >= SIZE * 5 / 8);
            assert!(
                flood(budget, Pool::Egress, pod(0, "blue")).len() >= SIZE / 100,
                "{pods} pods"
            );
            drop(red);
            assert!(budget.0.lock().namespaces.is_empty());
        }
    }
}
