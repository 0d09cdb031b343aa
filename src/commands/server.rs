//! `skiff server`: the control plane in the foreground.

use std::{
    net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use futures::FutureExt as _;
use prometheus_client::metrics::gauge::Gauge;
use skiff_control::{
    audit, confirmation, member,
    members::identity::Identity,
    pki::{MinTls, Pki},
};
use skiff_node_agent::{local_addresses, virtual_ip};
use skiff_support::remedy;

use super::{administration::Responder, support_bundle};
use crate::{
    args::ServerCommand,
    cluster_lock::ClusterLock,
    executor::{runtime, shutdown_signal},
    host,
    join::NodeCredentials,
    kubeconfig, logging, manifests, members,
    monitor::notify,
    paths::{
        Paths,
        names::{RESET, UNCONFIRMED_AUDIT_LOG},
    },
    process, server_address, server_state, server_url,
    settings::{FixedSettings, GivenSettings, ServerArgs, Start, TlsVersion},
    store_origin,
    upgrade::{self, Daemon, Role},
};

/// Serves until SIGTERM or SIGINT, or until one of its tasks dies. Joins first, if requested and not done
/// yet. Gives up `cluster_lock` once the settings and the keys are stored.
pub fn run(
    paths: &Paths,
    command: &ServerCommand,
    given: &GivenSettings,
    cluster_lock: Option<ClusterLock>,
) -> Result<()> {
    let served = match crate::topology::owner_of(paths)? {
        Some((_, cluster)) if command.recover => {
            super::recover::run_for_local_nodes(&cluster, &crate::advice::cluster_program(paths), command.yes)
        }
        _ => serve(paths, command, given, cluster_lock),
    };
    served.map_err(|error| {
        // A monitor gives up only on a server that has never been ready.
        let is_restarted = process::has_monitor(&paths.run) && crate::monitor::launch::has_reported(paths);
        crate::advice::add_repair(paths, error, is_restarted)
    })
}

fn serve(
    paths: &Paths,
    command: &ServerCommand,
    given: &GivenSettings,
    cluster_lock: Option<ClusterLock>,
) -> Result<()> {
    upgrade::trial::count_start(Role::Server);
    super::census::start_if_asked();
    given.mask_token();
    let start = Start::for_process(paths, given, command.start.forget_flags)?;
    start.check_join(true)?;
    let args = &start.settings.server;
    let joining = &start.settings.joining;
    logging::start();
    if let Err(error) = skiff_sys::process::raise_fd_limit() {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    let backups = crate::backup::Schedule::new(paths, &args.backups)?;
    crate::settings::virtual_ip::check(args, None)?;
    paths.create()?;
    if let Some(lan) = crate::topology::attachment(paths) {
        // A new switch finds the namespaces through the recorded processes.
        process::register(&paths.run, "server")?;
        lan.enter()?;
    }
    let listener = listen(args)?;
    let _lock = server_state::lock(paths)?;
    server_state::check_finished(paths)?;
    process::register(&paths.run, "server")?;
    let address = listener.local_addr()?;
    let known = Identity::load(&paths.data)?;
    // Joining and recovery change the data directory, so an unreadable file must be refused first.
    FixedSettings::read(&paths.data)?;
    let advertise = advertised(args, joining.join.as_deref(), known.as_ref())?;
    let advertise = SocketAddr::new(advertise, address.port());
    let has_keys = crate::paths::exists(&paths.ca_key())?;
    let mut identity = match (known, &joining.join) {
        (Some(known), ..) if has_keys => known,
        (None, Some(url)) if has_keys => bail!(
            "{:?} holds a cluster of its own: to make this server a member of the one at {url}, give another --data-dir, or \
             run {}",
            paths.data,
            remedy!("server reset")
        ),
        (_, Some(url)) => members::join(
            paths,
            args,
            url,
            &joining.read_token()?,
            host::host_name()?,
            advertise,
        )?,
        (Some(known), ..) if known.joined => {
            bail!(
                "this server was reset, or its joining was not finished: give --join and --token-file, or restore a backup"
            )
        }
        // A restored snapshot lists the members of its source cluster, not of this one.
        _ if crate::paths::exists(&paths.data.join("store"))? => Identity::first().alone(),
        _ => Identity::first(),
    };
    let mut is_copy = identity.recovered;
    // Only a sole member counts as restored. A member of a larger cluster catches up with the others instead.
    if store_origin::has_changed(paths) && identity.members.iter().all(|member| member.id == identity.id) {
        tracing::warn!("the store was copied or replaced since the last start; treating it as restored");
        identity.recovered = true;
        is_copy |= store_origin::is_copy(paths);
    }
    identity.save(&paths.data)?;
    if command.recover {
        identity.recovered = true;
        identity.save(&paths.data)?;
        crate::commands::recover::run(paths, identity.id, command.yes)?;
        identity = identity.alone();
        identity.save(&paths.data)?;
    }
    let fixed = FixedSettings::check(args, &paths.data)?;
    start.record(paths);
    let pki = Arc::new(Pki::open(&paths.pki())?);
    let kubeconfig = kubeconfig::Updater::start(paths, pki.clone(), address, &identity)?;
    let addresses = server_address::Recorder::start(paths, args, address, advertise.ip());
    drop(cluster_lock);
    let own = paths.clone();
    let local_node = move || {
        // While the credentials cannot be read, no node is trusted as the local one.
        let NodeCredentials { node, key, .. } = NodeCredentials::load(&own).ok()??;
        Some(skiff_control::LocalNode { name: node, key })
    };
    let mut names = args.tls_san.clone();
    names.extend(args.virtual_ip.map(|ip| ip.to_string()));
    let is_kind = crate::topology::is_of_kind(paths)?;
    // A restart with the same command line would recover again, and drop the members that have joined since.
    let daemon = Daemon::new(Role::Server, paths, &start, given, !command.recover);
    let config = member::Config {
        data_dir: paths.data.clone(),
        listener,
        advertise,
        new_address: server_address::follow(addresses.clone()),
        names,
        local_names: server_address::local_names(args),
        min_tls: match args.tls_min_version {
            TlsVersion::V1_2 => MinTls::V1_2,
            TlsVersion::V1_3 => MinTls::V1_3,
        },
        cluster_cidr: fixed.cluster_cidr,
        node_cidr_mask_size: args
            .node_cidr_mask_size
            .unwrap_or(skiff_control::pod_ranges::DEFAULT_MASK),
        service_cidr: fixed.service_cidr,
        node_ports: args.service_node_port_range.unwrap_or_default(),
        cluster_domain: fixed.cluster_domain,
        load_balancer_pool: crate::topology::network::pool_of(paths)?.or(args.load_balancer_pool.clone()),
        audit: args.audit().map(|config| audit::Config {
            unconfirmed_path: Some(paths.logs().join(format!("{UNCONFIRMED_AUDIT_LOG}.log"))),
            // The log of a kind cluster is among the files of a node, which pods can change.
            follows_links: !is_kind,
            ..config
        }),
        issuer: args.tokens.issuer()?,
        oidc: args.oidc.config(),
        acme: args.acme.config(),
        disabled: args.disable.clone(),
        class_aliases: args.class_aliases,
        emulated_version: args.emulated_version,
        exposes_registry: args.expose_registry,
        is_kind,
        identity,
        is_copy,
        replaced_states: paths.data.join(RESET),
        host: host::host_name()?,
        local_node: Box::new(local_node),
        administration: Some(Arc::new(Responder::new(
            paths,
            pki.clone(),
            support_bundle::machine_part,
            daemon.clone(),
        ))),
        pki: pki.clone(),
    };
    let starts_again = runtime()?.block_on(async {
        let id = config.identity.id;
        // The same signal listener is used throughout, because a signal that arrives between two listeners is
        // lost.
        let mut shutdown = std::pin::pin!(shutdown_signal());
        let member = tokio::select! {
            member = member::start(config) => member?,
            () = &mut shutdown => return Ok(false),
        };
        if let Err(error) = store_origin::record(paths) {
            tracing::warn!(error = format!("{error:#}"), "cannot record the store's origin");
        }
        tracing::info!(member = id, %address, %advertise, "serving");
        // Reading the log leaves as much freed memory as the log is long, in fragments that the allocator
        // does not release.
        skiff_sys::process::trim_heap();
        let tasks = member.tasks();
        tasks.spawn_until_stop(super::heap::trim_after_bursts(Some(member.registry())));
        super::census::serve(&paths.run, "server");
        backups.start(&member, pki)?;
        publish_pending_confirmation(&member, addresses);
        member.serve_virtual_ip(args.virtual_ip, virtual_ip::announce);
        skiff_manifests::Report::clear(&manifests::state_files(paths).report);
        if let Some(dir) = &args.manifests {
            let errors = Gauge::default();
            member.registry().register_metrics(|all| {
                let help = "Files and objects of the manifests folder that are not applied";
                all.register("skiff_manifests_errors", help, errors.clone());
            });
            let applying = manifests::apply(paths.clone(), dir.clone(), errors);
            tasks.spawn_essential_until_stop("manifests", applying);
        }
        notify::ready().context("send the readiness notification")?;
        daemon.set_ready();
        tasks.spawn_essential_until_stop("kubeconfig", kubeconfig.run(member.members()));
        let ended = tokio::select! {
            () = &mut shutdown => Ok(false),
            () = daemon.restarting() => Ok(true),
            error = member.failed() => Err(error),
        };
        // During a drill on the original's machine, the address on the interface is the original's.
        let is_drill = confirmation::is_pending(&member.store());
        if tokio::time::timeout(Duration::from_secs(10), member.stop())
            .await
            .is_err()
        {
            tracing::warn!("connections were still open after 10 s");
        }
        // The virtual IP is withdrawn last, because the server needs it to tell its clients that their
        // connections are closed.
        if !is_drill && let Some(Err(error)) = args.virtual_ip.map(virtual_ip::withdraw) {
            tracing::warn!(?error, "cannot remove the virtual IP; it expires by itself");
        }
        // A signal that has arrived during the restart means that the server is to stay down.
        anyhow::Ok(ended? && shutdown.now_or_never().is_none())
    })?;
    // A monitor starts the next server itself, outside the namespaces that this one may have entered.
    if starts_again && !process::has_monitor(&paths.run) {
        return Err(daemon.start_again());
    }
    Ok(())
}

/// Tells the log, alerts, `skiff why` and the commands that name the virtual IP if the cluster is a restored
/// copy that awaits its confirmation.
fn publish_pending_confirmation(member: &member::Member, addresses: Arc<server_address::Recorder>) {
    let store = member.store();
    if !confirmation::is_pending(&store) {
        addresses.confirm();
        return;
    }
    tracing::warn!("{}", skiff_protocol::volume::AWAITS_CONFIRMATION);
    let is_pending: Gauge = Gauge::default();
    is_pending.set(1);
    member.registry().register_metrics(|all| {
        let help = "1 while a restored cluster waits to be confirmed as the successor of its original";
        all.register("skiff_backup_awaits_confirmation", help, is_pending.clone());
    });
    member.tasks().spawn_until_stop(async move {
        confirmation::wait(&store).await;
        addresses.confirm();
        is_pending.set(0);
    });
}

/// Returns the address to advertise: the given one, else the listen address, else that of the route to the
/// known members.
pub fn advertised(args: &ServerArgs, join: Option<&str>, known: Option<&Identity>) -> Result<IpAddr> {
    if let Some(address) = args.advertise {
        return Ok(address);
    }
    if !args.listen.is_unspecified() {
        return Ok(args.listen);
    }
    let member = known.and_then(|known| known.members.iter().find(|member| member.id != known.id));
    let other = match (member, join) {
        (Some(member), _) => Some(member.address),
        (None, Some(url)) => {
            let authority = server_url::authority(url)?;
            let found = authority.to_socket_addrs();
            found.with_context(|| format!("look up {authority}"))?.next()
        }
        (None, None) => None,
    };
    match other.map(|other| local_addresses::towards(other.ip())) {
        Some(Ok(address)) => Ok(address),
        _ => Ok(host::default_address()?.ip),
    }
}

fn listen(args: &ServerArgs) -> Result<TcpListener> {
    if let Err(missing) = host::require_bindable(args.listen) {
        bail!(
            "{missing}: give --listen another; an address that a NAT maps to this machine belongs in --advertise"
        );
    }
    let address = SocketAddr::new(args.listen, args.port);
    let listener = TcpListener::bind(address).with_context(|| {
        format!("listen on {address} (is another server running there? choose another with --port)")
    })?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
