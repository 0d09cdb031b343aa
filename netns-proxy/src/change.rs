//! Adds, replaces and removes services. A change is applied in slices of a bounded size, with which
//! namespaces take turns, so a service with thousands of ports delays no other namespace's change.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use skiff_tasks::shares::Permit;
use tokio::sync::MutexGuard;

use crate::{
    Port, PortError, PortKey, Proxy, Service, WeightedGroup,
    port::{ExternalAddresses, ListenerScope, RunningPort, frontends},
};

/// The number of ports and backends at which a slice ends.
const SLICE_SIZE: usize = 256;

type Services = HashMap<String, HashMap<PortKey, RunningPort>>;

fn key(port: &Port) -> PortKey {
    (port.protocol, port.port, port.name.clone())
}

/// Splits ports into slices. A port with many backends is a slice by itself.
fn slices(ports: &[Port]) -> Vec<&[Port]> {
    let mut size = 0;
    let ends_slice = |port: &Port| {
        size += 1 + port.backends.len();
        let is_full = size >= SLICE_SIZE;
        if is_full {
            size = 0;
        }
        is_full
    };
    ports.split_inclusive(ends_slice).collect()
}

/// Returns the namespace in `namespace/name`.
pub fn namespace_of(service: &str) -> &str {
    service.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl Proxy {
    /// Records the cluster addresses that belong to `owner` from now on. Only the services named `OWNER` or
    /// `OWNER:PART` can then open a port there, and they displace any other service that still has it.
    pub fn assign_addresses(&self, owner: &str, addresses: Vec<IpAddr>) {
        self.owners.lock().assign(owner, addresses);
    }

    /// Adds or replaces a service. When this returns, the service's listeners are open (or gone, for ports
    /// without ready backends that [hold](crate::hold) no clients). Established connections stay unless their
    /// backend is gone from the list and the protocol is UDP.
    ///
    /// # Errors
    /// Names the port that could not be listened on; the other ports work. Setting the service again retries.
    pub async fn set(&self, service: Service) -> Result<(), PortError> {
        self.set_weighted(service, &[]).await
    }

    /// Sets a service like [`Self::set`], but splits the new UDP flows on the host's addresses among
    /// `groups`.
    ///
    /// # Errors
    /// As [`Self::set`].
    #[tracing::instrument(name = "set service", skip_all, fields(service = service.name))]
    pub async fn set_weighted(
        &self,
        mut service: Service,
        groups: &[WeightedGroup],
    ) -> Result<(), PortError> {
        let name = &service.name.clone();
        let all_ports = std::mem::take(&mut service.ports);
        let _changing = self.changing.lock(name.clone()).await;
        self.close_ports_except(name, &all_ports.iter().map(key).collect())
            .await;
        let external = ExternalAddresses::new(&self.environment, &service);
        // Obsolete listeners are closed before any is opened: a port may move from one name or address to
        // another.
        let mut shared = Vec::new();
        for ports in slices(&all_ports) {
            let (_permit, mut services) = self.lock_for_slice(name).await;
            self.enforce_ownership(&mut services, &mut service, ports).await;
            let running = services.entry(name.clone()).or_default();
            let mut forwarded = Vec::new();
            for port in ports {
                let entry = running
                    .entry(key(port))
                    .or_insert_with(|| RunningPort::new(&self.environment, name, port));
                entry.set_backends(&port.backends, &service, groups);
                forwarded.push((Arc::clone(&entry.shared), frontends(&service, port)));
            }
            if let Some(forwarder) = &self.environment.forwarder {
                forwarder.forward(&forwarded).await;
            }
            for port in ports {
                if let Some(entry) = running.get_mut(&key(port)) {
                    entry
                        .close_obsolete(&self.environment, &service, &external, port)
                        .await;
                }
            }
            shared.extend(forwarded.into_iter().map(|(port, _)| port));
        }
        self.ports.write().insert(name.clone(), shared);
        let mut outcome = Ok(());
        for ports in slices(&all_ports) {
            let (_permit, mut services) = self.lock_for_slice(name).await;
            self.enforce_ownership(&mut services, &mut service, ports).await;
            let running = services.entry(name.clone()).or_default();
            for port in ports {
                if let Some(entry) = running.get_mut(&key(port)) {
                    let opened = entry.open(&self.environment, &service, &external, port).await;
                    outcome = outcome.and(opened);
                }
            }
        }
        outcome.map_err(|(address, source)| PortError {
            service: name.clone(),
            address,
            source,
        })
    }

    /// Removes a service and its listeners. Established TCP connections stay.
    pub async fn remove(&self, name: &str) {
        let _changing = self.changing.lock(name.to_owned()).await;
        self.ports.write().remove(name);
        self.close_ports_except(name, &HashSet::new()).await;
        self.services.lock().await.remove(name);
    }

    /// Closes the ports of a service that are not `wanted`.
    async fn close_ports_except(&self, name: &str, wanted: &HashSet<PortKey>) {
        let unwanted: Vec<PortKey> = {
            let services = self.services.lock().await;
            let known = services.get(name).into_iter().flat_map(HashMap::keys);
            known.filter(|key| !wanted.contains(key)).cloned().collect()
        };
        for keys in unwanted.chunks(SLICE_SIZE / 2) {
            let (_permit, mut services) = self.lock_for_slice(name).await;
            let running = services.entry(name.to_owned()).or_default();
            let ports = Vec::from_iter(keys.iter().filter_map(|key| running.remove(key)));
            self.close(ports).await;
        }
    }

    /// Closes ports of one service.
    async fn close(&self, ports: Vec<RunningPort>) {
        if let Some(forwarder) = &self.environment.forwarder {
            let without_frontends = ports.iter().map(|port| (Arc::clone(&port.shared), Vec::new()));
            forwarder.forward(&Vec::from_iter(without_frontends)).await;
        }
        for mut port in ports {
            port.close_listeners(&self.environment).await;
        }
    }

    /// Takes from `service` the cluster addresses that another owner has got. At its own addresses, closes
    /// these ports of earlier owners.
    async fn enforce_ownership(&self, services: &mut Services, service: &mut Service, ports: &[Port]) {
        let mut own = Vec::new();
        service.addresses.retain(|address| {
            let is_own = self.owners.lock().is_of(*address, &service.name);
            if is_own == Some(true) {
                own.push(*address);
            }
            is_own != Some(false)
        });
        let mut displaced: HashMap<String, HashSet<_>> = HashMap::new();
        for port in ports {
            let listened = &self.environment.listened;
            let sockets = own.iter().map(|address| SocketAddr::new(*address, port.port));
            let mut holders = Vec::from_iter(
                sockets.filter_map(|to| listened.port_at(port.protocol, to, ListenerScope::Node)),
            );
            if let Some(forwarder) = &self.environment.forwarder {
                let mut frontends = frontends(service, port);
                frontends.retain(|frontend| own.contains(&(*frontend.address.ip()).into()));
                holders.extend(forwarder.ports_at(&frontends).await);
            }
            for holder in holders.iter().filter(|holder| holder.service != service.name) {
                let numbers = displaced.entry(holder.service.clone()).or_default();
                numbers.insert((port.protocol, port.port));
            }
        }
        for (name, numbers) in displaced {
            if let Some(running) = services.get_mut(&name) {
                let taken =
                    running.extract_if(|(protocol, port, _), _| numbers.contains(&(*protocol, *port)));
                let taken = Vec::from_iter(taken.map(|(_, port)| port));
                self.close(taken).await;
            }
        }
    }

    /// Waits until the namespace of the service `name` may apply one slice.
    async fn lock_for_slice(&self, name: &str) -> (Permit, MutexGuard<'_, Services>) {
        let permit = self.slices.acquire(namespace_of(name)).await;
        let services = self.services.lock().await;
        (permit, services)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use std::{future::pending, io, sync::Arc, time::Duration};

    use ipnet::IpNet;
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        Backend, Config, Counts, Dialer, Failure, Frontend, Handover, Protocol, RoundRobin, Translator,
        kernel::MAX_CHAINS, netns::Namespace,
    };

    /// A kernel that records its transactions.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<Vec<(Frontend, RoundRobin)>>>);

    impl Translator for Recorder {
        fn reaches(&self, _: Protocol, _: IpAddr) -> bool {
            true
        }
        fn set<'a>(&'a self, changes: &'a [(Frontend, RoundRobin)]) -> BoxFuture<'a, Vec<io::Result<()>>> {
            Box::pin(async move {
                self.0.lock().push(changes.to_vec());
                tokio::task::yield_now().await;
                changes.iter().map(|_| Ok(())).collect()
            })
        }
        fn failure(&self) -> BoxFuture<'_, io::Result<Failure>> {
            Box::pin(pending())
        }
        fn retry(&self, _: Failure) -> BoxFuture<'_, ()> {
            Box::pin(async move {})
        }
        fn watch<'a>(&'a self, _: &'a [Frontend], _: Option<Vec<IpNet>>) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move { Ok(()) })
        }
        fn idle_times(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Duration>>> {
            Box::pin(async move { Ok(HashMap::new()) })
        }
        fn counts(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Counts>>> {
            Box::pin(async move { Ok(HashMap::new()) })
        }
        fn connect_times(&self) -> BoxFuture<'_, io::Result<Vec<(Frontend, Duration)>>> {
            Box::pin(async move { Ok(Vec::new()) })
        }
    }

    struct Nowhere;

    impl Dialer for Nowhere {
        fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
            unreachable!("nothing is dialled")
        }
    }

    fn start(kernel: &Arc<Recorder>) -> Proxy {
        let here = Namespace::current("here").unwrap();
        let config = Config {
            node: Arc::clone(&here),
            host: here,
            dialer: Arc::new(Nowhere),
            translator: Some(Arc::clone(kernel) as Arc<dyn Translator>),
            handover: Handover::default(),
        };
        Proxy::start(config).unwrap()
    }

    /// Returns a service at a loopback address. Its UDP ports have `backends` backends each.
    fn service(name: &str, last: u8, ports: u16, backends: u16) -> Service {
        let backend = |number| Backend {
            address: SocketAddr::from(([127, 103, 1, 1], 1 + number)),
            terminating: false,
        };
        let port = |number| Port {
            name: String::new(),
            protocol: Protocol::Udp,
            port: 20_000 + number,
            node_port: None,
            backends: (0..backends).map(backend).collect(),
        };
        Service {
            name: name.to_owned(),
            addresses: vec![[127, 103, 0, last].into()],
            ports: (0..ports).map(port).collect(),
            affinity: None,
            host_addresses: Vec::new(),
            external: Vec::new(),
            clients: None,
        }
    }

    #[tokio::test]
    async fn a_wide_service_takes_few_transactions_and_lets_another_namespace_pass() {
        let kernel = Arc::default();
        let proxy = start(&kernel);
        let (wide, narrow) = tokio::join!(
            proxy.set(service("red/wide", 1, 128, 15)),
            proxy.set(service("blue/web", 2, 1, 1))
        );
        assert!(wide.is_ok() && narrow.is_ok());
        let sizes = Vec::from_iter(kernel.0.lock().iter().map(Vec::len));
        // Blue waits for one slice to read its old ports, and for another to get its turn.
        assert_eq!(sizes, [16, 16, 1, 16, 16, 16, 16, 16, 16]);
    }

    #[tokio::test]
    async fn the_next_owner_of_an_address_displaces_a_service_whose_changes_lag() {
        let kernel = Arc::default();
        let proxy = start(&kernel);
        let red = service("red/web", 6, 2, 1);
        let blue = service("blue/web", 6, 1, 2);
        let at = SocketAddr::new(blue.addresses[0], blue.ports[0].port);
        proxy.assign_addresses("red/web", red.addresses.clone());
        proxy.set(red.clone()).await.unwrap();
        proxy.assign_addresses("blue/web", blue.addresses.clone());
        proxy.set(blue).await.unwrap();
        let check = |step: &str| {
            let listened = &proxy.environment.listened;
            let holder = listened.port_at(Protocol::Udp, at, ListenerScope::Node);
            assert_eq!(holder.unwrap().service, "blue/web", "{step}");
            let changes = kernel.0.lock().concat();
            let last = changes
                .iter()
                .rfind(|(frontend, _)| frontend.address.port() == at.port());
            assert_eq!(last.unwrap().1.backends.len(), 2, "{step}");
        };
        check("the takeover");
        proxy.set(red).await.unwrap();
        check("an outdated change");
        proxy.remove("red/web").await;
        check("the removal");
    }

    #[tokio::test]
    async fn a_namespace_gets_only_its_share_of_the_kernels_table() {
        let kernel = Arc::default();
        let proxy = start(&kernel);
        proxy.set(service("red/wide", 3, 100, 500)).await.unwrap();
        let chains = |changes: &[Vec<(Frontend, RoundRobin)>]| -> usize {
            let all = changes.iter().flatten();
            all.map(|(_, turns)| turns.backends.len()).sum()
        };
        let of_red = chains(&std::mem::take(&mut *kernel.0.lock()));
        // A lone namespace gets half of the budget, to within one port.
        assert!(of_red.abs_diff(MAX_CHAINS / 2) < 500, "{of_red}");
        proxy.set(service("blue/web", 4, 1, 500)).await.unwrap();
        assert_eq!(chains(&std::mem::take(&mut *kernel.0.lock())), 500);
        proxy.remove("red/wide").await;
        proxy.set(service("red/next", 5, 10, 500)).await.unwrap();
        assert_eq!(chains(&kernel.0.lock()), 5000);
    }
}
