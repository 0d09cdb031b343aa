//! One member of the control plane: keys → replicated store → API server → membership → controllers while
//! this member leads.

#[cfg(test)]
mod tests;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, anyhow};
use skiff_api::{ClusterFacts, DualRange, Server};
use skiff_protocol::ports::NodePortRange;
use skiff_store::{FirstStart, Leadership, Store};
use skiff_tasks::{Tasks, retention};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    certificate_names::CertificateNames,
    controllers::ControllerApi,
    join::Signer,
    later_policies::LaterPolicies,
    members::{Membership, health, identity::Identity, record, version::Version, virtual_ip},
    peers::Peers,
    pki::{MinTls, Pki, ServingCertificate, Tls},
    threads::Threads,
};

/// How often a member logs that it is still waiting to become a voter.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of the controllers' threads. Each controller is one task, and all write to one log, so more
/// threads gain little.
const CONTROLLER_THREADS: usize = 2;

/// Takes the advertised address and that of another member, and returns this machine's new address if it has
/// changed. It is called every few seconds, and must not block.
pub type FindNewAddress = Box<dyn Fn(IpAddr, Option<IpAddr>) -> Option<IpAddr> + Send + Sync>;

/// The settings of a member.
pub struct Config {
    /// The directory of the store and the member's identity.
    pub data_dir: PathBuf,
    /// The API server's socket, already bound, so that a port in use is detected before anything is written.
    pub listener: TcpListener,
    /// The address at which other machines reach this member.
    pub advertise: SocketAddr,
    /// Detects a change of the advertised address.
    pub new_address: FindNewAddress,
    /// Further names and addresses of the server's certificate.
    pub names: Vec<String>,
    /// Finds the names that the certificate has for the machine's sake.
    pub local_names: crate::FindLocalNames,
    /// The minimum TLS version for clients.
    pub min_tls: MinTls,
    /// Addresses of pods.
    pub cluster_cidr: DualRange,
    /// The prefix length of the IPv4 range that a new node gets of them.
    pub node_cidr_mask_size: u8,
    /// Addresses of services.
    pub service_cidr: DualRange,
    /// The range of node ports.
    pub node_ports: NodePortRange,
    /// DNS domain of the cluster.
    pub cluster_domain: String,
    /// The address pool of load balancers; without one, they use the nodes' addresses.
    pub load_balancer_pool: Option<skiff_controllers::Pool>,
    /// The audit log's settings.
    pub audit: Option<skiff_api::audit::Config>,
    /// The issuer of ServiceAccount tokens; without a name, it gets that of the API server's Service.
    pub issuer: skiff_api::Issuer,
    /// The OpenID Connect issuers of users.
    pub oidc: Option<skiff_api::oidc::Config>,
    /// The CA of automatic certificates.
    pub acme: Option<skiff_acme::Config>,
    /// The built-in components that are switched off.
    pub disabled: Vec<skiff_api::Component>,
    /// Whether the image registry answers other machines.
    pub exposes_registry: bool,
    /// Whether the built-in classes stand in for those of kind and k3s; `None` leaves them as they are.
    pub class_aliases: Option<bool>,
    /// The version of Kubernetes to emulate; `None` keeps the cluster's.
    pub emulated_version: Option<crate::KubernetesVersion>,
    /// Whether `kind create` has made the cluster, which then has kind's system objects.
    pub is_kind: bool,
    /// The member's identity.
    pub identity: Identity,
    /// Whether the store was restored or copied, so that the cluster that it came from may still be in use.
    pub is_copy: bool,
    /// The directory that has the states of earlier resets.
    pub replaced_states: PathBuf,
    /// The member's host name.
    pub host: String,
    /// Finds the node on this machine, which gets the control-plane role.
    pub local_node: crate::FindLocalNode,
    /// Answers the requests that need this machine's files.
    pub administration: Option<Arc<dyn crate::administration::Administration>>,
    /// The cluster's keys.
    pub pki: Arc<Pki>,
}

/// A running member.
pub struct Member {
    server: Server,
    store: Store,
    peers: Arc<Peers>,
    membership: Arc<Membership>,
    tasks: Tasks,
    /// The controllers' threads outlast a term, because the API reuses the webhook connections that a
    /// controller has opened.
    controller_threads: Threads,
    /// Tells the controller of a kind cluster's system pods which servers run.
    system_pods: Option<skiff_controllers::Liveness>,
}

/// Opens the store and starts serving. Returns once requests are answered and, on a joining member, once it
/// is a voter.
///
/// # Errors
/// Names what could not be opened or created; nothing is left running.
pub async fn start(mut config: Config) -> Result<Member> {
    let acme = match config.acme.take() {
        Some(acme) => Some(acme.load().context("set up automatic certificates")?),
        None => None,
    };
    let now = SystemTime::now();
    let id = config.identity.id;
    let pki = config.pki.clone();
    let tls_to_members = Arc::new(Tls::start(&pki, id, now)?);
    let peers = Peers::new(id, config.advertise, tls_to_members.clone());
    let controller_threads =
        Threads::start("controllers", CONTROLLER_THREADS).context("start the controllers' threads")?;
    peers.learn(&config.identity.members);

    let store = open_store(&config.data_dir, &config.identity, &peers).await?;
    finish_recovery(&store, &mut config).await?;
    let membership = Membership::new(store.clone(), peers.clone(), pki.clone(), fixed_settings(&config));
    let mut names = CertificateNames::take_from(&mut config);
    let (serving, tls) =
        ServingCertificate::start(&pki, names.current(config.advertise.ip()), config.min_tls, now)?;
    membership.report_on(health::Sources {
        store_dir: config.data_dir.join("store"),
        serving: serving.clone(),
        to_members: tls_to_members.clone(),
        administration: config.administration.clone(),
        has_acme: acme.is_some(),
    });
    let tasks = Tasks::default();
    spawn_store_tasks(&config, &tasks, &store, &membership)?;

    let signer = join_signer(&config, &membership);
    let starting = Server::start(skiff_api::Config {
        store: store.clone(),
        listen: vec![config.listener],
        tls,
        service_account_keys: pki.service_account_keys(),
        issuer: with_name(config.issuer, &config.cluster_domain),
        service_cidr: config.service_cidr,
        advertise: config.advertise,
        secrets_key: Some(pki.dir().join("secrets.key")),
        join: Some(Arc::new(signer)),
        members: Some(membership.clone()),
        administration: config.administration,
        audit: config.audit,
        oidc: config.oidc,
        disabled: config.disabled.clone(),
        class_aliases: config.class_aliases,
        exposes_registry: config.exposes_registry,
        timeouts: skiff_api::Timeouts::default(),
        profile: skiff_api::Profile {
            node_ports: config.node_ports,
            kind_domain: config.is_kind.then_some(config.cluster_domain.clone()),
            emulated_version: config.emulated_version,
            ..skiff_api::Profile::default()
        },
    });
    let server = tokio::select! {
        server = starting => server.context("start the API server")?,
        why = peers.removed() => return Err(removal_error(&why)),
    };
    let heard = peers.clone();
    let liveness = skiff_controllers::Liveness(Arc::new(move |id| heard.is_alive(id)));
    let member = Member {
        server,
        store,
        peers,
        membership,
        tasks,
        controller_threads,
        system_pods: config.is_kind.then_some(liveness),
    };

    member.spawn_registry_tasks(config.local_node);
    let check_address = address_check(member.peers.clone(), serving.clone(), config.new_address, names);
    let renewal = renew(serving, tls_to_members, check_address, pki.clone());
    member
        .tasks
        .spawn_essential_until_stop("certificate renewal", renewal);
    member.spawn_controllers(
        pki,
        config.cluster_cidr,
        config.node_cidr_mask_size,
        config.load_balancer_pool,
        &config.disabled,
        acme,
    );
    if config.identity.joined {
        tokio::select! {
            voter = wait_until_voter(&member.store, id) => voter?,
            error = member.failed() => return Err(error),
        }
    }
    Ok(member)
}

/// Returns the issuer of ServiceAccount tokens in a cluster with this DNS domain, unless another is set.
pub fn default_issuer(cluster_domain: &str) -> String {
    format!("https://kubernetes.default.svc.{cluster_domain}")
}

fn with_name(mut issuer: skiff_api::Issuer, cluster_domain: &str) -> skiff_api::Issuer {
    if issuer.names.is_empty() {
        issuer.names.push(default_issuer(cluster_domain));
    }
    issuer
}

/// Opens the store, checks that this release can read its log, and lets the peers deliver messages to it.
async fn open_store(data_dir: &Path, identity: &Identity, peers: &Arc<Peers>) -> Result<Store> {
    let usual = skiff_store::Config::new(data_dir.join("store"));
    let config = skiff_store::Config {
        member: identity.id,
        first_start: match identity {
            Identity { stored: true, .. } => FirstStart::Past,
            Identity { joined: true, .. } => FirstStart::Join,
            _ => FirstStart::Alone,
        },
        reserve: true,
        history_bytes: retention::capacity(usual.history_bytes),
        checkpoint_log_bytes: retention::capacity(usual.checkpoint_log_bytes as usize) as u64,
        ..usual
    };
    let store = Store::open_with(config, peers.transport())
        .await
        .with_context(|| format!("open the store in {data_dir:?}"))?;
    Version::current().check(&store)?;
    peers.serve(store.clone());
    Ok(store)
}

/// Cleans up after a recovery, if there was one. Then saves in the identity that the store exists and needs
/// no clean-up.
async fn finish_recovery(store: &Store, config: &mut Config) -> Result<()> {
    let identity = &mut config.identity;
    if identity.recovered && store.members().borrow().is_only(identity.id) {
        record::forget_others(store, identity.id)
            .await
            .context("delete the records of members dropped by recovery")?;
        record::note_restore(store).await.context("record the restore")?;
        let dir = config.replaced_states.clone();
        let later = tokio::task::spawn_blocking(move || LaterPolicies::read(&dir)).await?;
        crate::restored::retain_volumes(store, config.is_copy, &later)
            .await
            .context("retain the volumes whose deletion was pending in the restored state")?;
    }
    if identity.recovered || !identity.stored {
        identity.recovered = false;
        identity.stored = true;
        identity.save(&config.data_dir)?;
    }
    Ok(())
}

/// Returns the settings that all members must have in common.
fn fixed_settings(config: &Config) -> serde_json::Value {
    serde_json::json!({
        "cluster_cidr": config.cluster_cidr, "service_cidr": config.service_cidr, "cluster_domain": config.cluster_domain,
    })
}

/// Spawns the snapshots and the tasks of the membership. Call it before the API server starts: in a larger
/// group, that needs the other members to find the leader.
fn spawn_store_tasks(
    config: &Config,
    tasks: &Tasks,
    store: &Store,
    membership: &Arc<Membership>,
) -> Result<()> {
    let key = config.pki.member_key_hash()?;
    let snapshots = crate::snapshots::take(store.clone(), config.data_dir.join("snapshots"));
    tasks.spawn_essential_until_stop("snapshots", snapshots);
    // The tasks of the membership return when the store closes, after which the member still serves reads.
    let data_dir = config.data_dir.clone();
    let identity = config.identity.clone();
    tasks.spawn_until_stop(membership.clone().follow(data_dir, identity));
    tasks.spawn_until_stop(membership.clone().announce(config.host.clone(), key));
    tasks.spawn_until_stop(membership.clone().lead());
    tasks.spawn_until_stop(membership.clone().follow_deleted_nodes());
    tasks.spawn_essential_until_stop("health", membership.clone().watch_health());
    Ok(())
}

fn join_signer(config: &Config, membership: &Arc<Membership>) -> Signer {
    let facts = ClusterFacts {
        cluster_cidr: config.cluster_cidr,
        service_cidr: config.service_cidr,
        cluster_domain: config.cluster_domain.clone(),
    };
    Signer {
        pki: config.pki.clone(),
        membership: membership.clone(),
        facts,
    }
}

impl Member {
    /// Gives the API server's registry to the membership, and spawns the tasks that follow keys, sweep nodes
    /// and label the local node.
    fn spawn_registry_tasks(&self, local_node: crate::FindLocalNode) {
        self.membership.publish_through(self.registry());
        self.tasks.spawn_until_stop(self.membership.clone().follow_keys());
        self.tasks.spawn_until_stop(self.membership.clone().sweep_nodes());
        let role = crate::role::keep(self.store(), self.registry(), self.peers.me(), local_node);
        self.tasks.spawn_essential_until_stop("control-plane role", role);
    }

    /// Spawns the Gateway resolver, which runs on every member, and the task that runs the controllers while
    /// this member leads.
    fn spawn_controllers(
        &self,
        pki: Arc<Pki>,
        cluster_cidr: DualRange,
        node_cidr_mask_size: u8,
        load_balancer_pool: Option<skiff_controllers::Pool>,
        disabled: &[skiff_api::Component],
        acme: Option<Arc<skiff_acme::Settings>>,
    ) {
        let metrics = skiff_controllers::Metrics::default();
        let has_gateway = !disabled.contains(&skiff_api::Component::Gateway);
        let pool = load_balancer_pool.as_ref().filter(|pool| pool.is_on_nodes());
        let node_ports = self.registry().profile().node_ports;
        let (gateways, resolving) =
            crate::gateways::start(&self.server, has_gateway, pool, node_ports, metrics.clone());
        self.tasks
            .spawn_essential_until_stop("Gateway resolver", resolving);
        let config = skiff_controllers::Config {
            scope: skiff_controllers::Scope::Cluster,
            gateways,
            has_gateway,
            root_ca: pki.follow_ca(),
            certificate_authority: Some(pki),
            pod_cidr: cluster_cidr.to_string(),
            node_cidr_mask_size,
            node_grace_seconds: 40,
            has_load_balancer: !disabled.contains(&skiff_api::Component::ServiceLb),
            load_balancer_pool,
            has_autoscaler: !disabled.contains(&skiff_api::Component::Hpa),
            system_pods: self.system_pods.clone(),
            metrics,
        };
        let extensions = self.server.extensions();
        let stop = self.tasks.stop_token();
        let leading = lead(self.store(), self.registry(), extensions, config, acme, stop);
        let _runtime = self.controller_threads.handle().enter();
        self.tasks.spawn_essential("controllers", leading);
    }

    /// Returns a handle of the member's store.
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// Returns the registry of the member's API server.
    pub fn registry(&self) -> skiff_api::Registry {
        self.server.registry()
    }

    /// Returns the member's tasks. Spawn there whatever lasts as long as the server, so that [`Self::failed`]
    /// reports its death.
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Returns this member's part in the membership.
    pub fn membership(&self) -> Arc<Membership> {
        self.membership.clone()
    }

    /// Subscribes to the list of control plane members.
    pub fn members(&self) -> watch::Receiver<Vec<record::Record>> {
        self.membership.known()
    }

    /// Competes for the API's virtual IP, if this server has one, until [`Self::stop`], and deletes abandoned
    /// leases of others. The address must be among [`Config::names`]. The caller removes it from the
    /// interface after the stop.
    pub fn serve_virtual_ip<E: std::error::Error + Send + 'static>(
        &self,
        address: Option<Ipv4Addr>,
        announce: virtual_ip::Announce<E>,
    ) {
        let store = self.store();
        let tasks = &self.tasks;
        if let Some(address) = address {
            let candidate = virtual_ip::Candidate::new(store.clone(), self.peers.me(), address);
            tasks.spawn_essential("virtual IP", candidate.run(announce, tasks.stop_token()));
        }
        tasks.spawn_until_stop(async move { virtual_ip::sweep(&store, address).await });
    }

    /// Resolves when the other members have removed this one, or when one of its tasks has died. A closed
    /// store does not resolve it: the member keeps serving reads, and reports why writes fail. Only one
    /// caller may wait at a time.
    pub async fn failed(&self) -> anyhow::Error {
        let failure = tokio::select! {
            why = self.peers.removed() => return removal_error(&why),
            failure = self.tasks.failure() => failure,
            failure = self.server.failure() => failure,
            failure = self.peers.failure() => failure,
        };
        tracing::error!(%failure, "a task has died, so the server exits");
        anyhow::Error::new(failure).context("a task of the server has died")
    }

    /// Hands over leadership, drains connections, stops controllers and store.
    pub async fn stop(&self) {
        let is_handed_over = self.membership.hand_over().await;
        if !is_handed_over && !self.peers.others().is_empty() {
            tracing::warn!("no other member could take over leadership");
        }
        self.tasks.stop();
        self.tasks.join().await;
        self.server.shutdown().await;
        self.peers.stop();
        if let Err(error) = self.store.close().await {
            tracing::error!(error = %error, "closing the store failed");
        }
    }
}

async fn wait_until_voter(store: &Store, id: u64) -> Result<()> {
    let mut members = store.members();
    loop {
        tokio::select! {
            _ = members.wait_for(|members| members.voters.contains(&id)) => return Ok(()),
            why = store.closed() => return Err(why).context("wait to be added to the cluster"),
            () = tokio::time::sleep(WAIT_LOG_INTERVAL) => {
                let leader = store.leadership().borrow().leader;
                tracing::warn!(?leader, "waiting to be added to the cluster");
            }
        }
    }
}

/// Returns the error of a member that the others have removed.
fn removal_error(why: &str) -> anyhow::Error {
    anyhow!(
        "{why}: this server no longer belongs to a cluster; run {} to join again",
        skiff_support::remedy!("server reset")
    )
}

/// Returns a function that adopts this machine's new address, if it has one, and updates the names of the
/// certificate.
fn address_check(
    peers: Arc<Peers>,
    serving: Arc<ServingCertificate>,
    new_address: FindNewAddress,
    mut names: CertificateNames,
) -> impl FnMut() {
    move || {
        let old = peers.advertise();
        let other = peers.others().into_iter().find_map(|id| peers.record(id));
        let new = new_address(old.ip(), other.map(|record| record.address.ip()));
        serving.set_names(names.current(new.unwrap_or(old.ip())));
        if let Some(new) = new {
            tracing::info!(old = %old.ip(), %new, "this server's address changed");
            peers.set_advertise(SocketAddr::new(new, old.port()));
        }
    }
}

/// Renews this member's certificates: before they expire, when the cluster's keys are rotated, and when its
/// address changes. The address is checked here so that it needs no timer of its own.
async fn renew(
    serving: Arc<ServingCertificate>,
    members: Arc<Tls>,
    mut check_address: impl FnMut(),
    pki: Arc<Pki>,
) {
    let mut ca = pki.follow_ca();
    loop {
        check_address();
        let now = SystemTime::now();
        let both = [serving.renew_if_due(&pki, now), members.renew_if_due(&pki, now)];
        let mut pause = Duration::from_secs(600);
        for renewed in both {
            match renewed {
                Ok(next) => pause = pause.min(next),
                Err(error) => tracing::error!(error = %error, "renewing a certificate of this server failed"),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = ca.changed() => {}
        }
    }
}

/// Runs controllers and scheduler whenever, and only while, this member leads.
pub(crate) async fn lead(
    store: Store,
    registry: skiff_api::Registry,
    extensions: skiff_api::Extensions,
    config: skiff_controllers::Config,
    acme: Option<Arc<skiff_acme::Settings>>,
    stop: CancellationToken,
) {
    registry.register_metrics(|all| config.metrics.register(all));
    let mut leadership = store.leadership();
    loop {
        tokio::select! {
            () = wait_until(&mut leadership, |view| view.is_leader) => {}
            () = stop.cancelled() => return,
        }
        let term = stop.child_token();
        let registry = registry.clone();
        let extensions = extensions.clone();
        let api = move |name: &'static str| -> Arc<dyn skiff_controllers::Api> {
            Arc::new(ControllerApi::new(registry.clone(), extensions.clone(), name))
        };
        tracing::info!("became leader; starting the controllers and the scheduler");
        let acme_api = api(skiff_acme::IDENTITY);
        let certificates = async {
            let Some(settings) = &acme else {
                return std::future::pending().await;
            };
            skiff_api::confirmation::wait(&store).await;
            let run = || skiff_acme::run(acme_api.clone(), settings.clone());
            skiff_controllers::supervise_loop("acme", config.metrics.clone(), run).await;
        };
        let running = skiff_controllers::run(api, config.clone(), term.clone());
        tokio::pin!(running);
        tokio::select! {
            () = &mut running => return,
            () = certificates => return,
            () = wait_until(&mut leadership, |view| !view.is_leader) => {
                tracing::info!("lost leadership; stopping the controllers and the scheduler");
                term.cancel();
                running.await;
            }
        }
    }
}

/// Waits until this member's view of the leadership meets `condition`. A member whose store is closed never
/// leads again.
async fn wait_until(leadership: &mut watch::Receiver<Leadership>, condition: fn(&Leadership) -> bool) {
    leadership.wait_for(condition).await.ok();
}
