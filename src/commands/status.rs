//! `skiff status`: the state of processes, nodes and pods.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_formats::json::list;
use skiff_objects::Conditions as _;
use skiff_protocol::names::ingress::LISTENERS;
use skiff_support::remedy;

use crate::{
    args::FormatArgs,
    backup::{BackupStatus, coverage::Coverage},
    choice::Choice,
    commands::{
        administration::{self, Query, ServerStatus},
        volume,
    },
    executor, kubeconfig, members,
    output::{printable, say},
    paths::Paths,
    process::{self, ALL_ROLES, ROLES},
    requests, systemd, topology,
};

/// The most claims that a line of text names.
const MAX_NAMED_CLAIMS: usize = 10;

/// A process of skiff on this machine.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ProcessStatus {
    role: &'static str,
    pid: i32,
    /// The process's proportional set size.
    memory_bytes: Option<u64>,
}

/// A unit of `skiff install`.
#[derive(Serialize)]
pub(super) struct Service {
    unit: &'static str,
    /// systemd's `ActiveState`.
    state: String,
}

#[derive(Serialize)]
struct Cluster {
    version: String,
    /// The URL of the server that has answered.
    server: String,
    /// The administrator's kubeconfig, if the cluster has a server on this machine.
    kubeconfig: Option<PathBuf>,
    members: Value,
    health: skiff_health::Health,
    /// The virtual IPs, each with its `address` and the ID of the `member` that holds it.
    #[serde(rename = "virtualIPs", skip_serializing_if = "Vec::is_empty")]
    virtual_ips: Vec<Value>,
    nodes: Vec<NodeState>,
    pods: PodCount,
    /// The cluster images with too few copies.
    #[serde(rename = "imagesAtRisk", skip_serializing_if = "Vec::is_empty")]
    images_at_risk: Vec<skiff_protocol::image::Listed>,
    /// The volumes that are being copied or have a problem.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    volumes: Vec<volume::VolumeDescription>,
    /// The claims whose files are in no scheduled backup.
    #[serde(rename = "unprotectedClaims", skip_serializing_if = "Vec::is_empty")]
    unprotected_claims: Vec<String>,
    /// Whether the cluster was restored, and has yet to be confirmed as the original's successor.
    #[serde(rename = "awaitsConfirmation", skip_serializing_if = "std::ops::Not::not")]
    awaits_confirmation: bool,
}

#[derive(Serialize)]
struct NodeState {
    name: String,
    ready: bool,
    /// The messages of the other conditions that are true.
    conditions: BTreeMap<String, String>,
    /// The messages of conditions that should be true and are not.
    problems: BTreeMap<String, String>,
    /// `None` while the node serves no Ingress.
    ingress: Option<IngressListeners>,
}

/// The listen addresses of a node's built-in Ingress, which the agent publishes in an annotation.
#[derive(Deserialize, Serialize)]
struct IngressListeners {
    http: Option<SocketAddr>,
    https: Option<SocketAddr>,
    #[serde(default)]
    errors: Vec<String>,
}

impl IngressListeners {
    /// Reads the annotation, and replaces a wildcard address with the one that the node publishes.
    fn from_node(node: &Node) -> Option<Self> {
        // The addresses are only shown, so an annotation that does not parse is left out.
        let mut listeners: Self = serde_json::from_str(node.annotations().get(LISTENERS)?).ok()?;
        let listed = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        let external = listed.clone().filter(|address| address.type_ == "ExternalIP");
        let own = external
            .chain(listed)
            .find_map(|address| address.address.parse().ok());
        for listener in listeners.http.iter_mut().chain(&mut listeners.https) {
            if listener.ip().is_unspecified()
                && let Some(ip) = own
            {
                listener.set_ip(ip);
            }
        }
        Some(listeners)
    }

    fn print(&self) {
        let urls = [("http", self.http), ("https", self.https)].into_iter();
        let urls: Vec<String> = urls
            .filter_map(|(scheme, address)| Some(format!("{scheme}://{}", address?)))
            .collect();
        if !urls.is_empty() {
            say!("         Ingress: {}", urls.join(", "));
        }
        for error in &self.errors {
            say!("         Ingress: {}", error.replace(char::is_control, " "));
        }
    }
}

#[derive(Serialize)]
struct PodCount {
    all: usize,
    ready: usize,
}

/// Prints processes, nodes and pods. Fails if the cluster is down or not healthy, or a node is not ready.
pub fn run(choice: &Choice, args: &FormatArgs) -> Result<()> {
    let reported = report(choice, args);
    if choice.is_api_only() {
        return reported;
    }
    match crate::join::displacement(&choice.paths)? {
        Some(displaced) => Err(displaced.into()),
        None => reported,
    }
}

/// The state of the cluster's part on this machine. It needs no API, so a stopped cluster has it too.
#[derive(Default)]
struct Machine {
    processes: Vec<ProcessStatus>,
    services: Vec<Service>,
    server: Option<ServerStatus>,
}

impl Machine {
    fn has_agent(&self) -> bool {
        self.processes.iter().any(|process| process.role == "agent")
    }
}

/// Reads the state of this machine, and prints it if `is_text`. Fails if skiff does not run here.
fn report_machine(paths: &Paths, is_text: bool) -> Result<Machine> {
    let has_server = paths.ca_key().exists();
    let machine = Machine {
        processes: running(paths),
        services: services(paths),
        server: has_server.then(|| ServerStatus::load(paths)),
    };
    let (processes, services) = (&machine.processes, &machine.services);
    if is_text {
        if topology::Layout::exists(&paths.data) {
            print_processes(processes, &[process::SWITCH]);
            super::node::print_status(paths)?;
        } else {
            print_processes(processes, &ROLES);
        }
        for service in services {
            say!("service  {}, {}", service.unit, service.state);
        }
        if let Some(server) = &machine.server {
            print_server(server);
        }
        if machine.has_agent() {
            super::check::warn_of_single_id();
        }
        super::check::warn_if_unoptimized();
    }
    if let Some(start) = systemd::services::start_command(paths) {
        let stopped = services
            .iter()
            .find(|service| service.unit != systemd::units::PODS && service.state != "active");
        if let Some(Service { unit, state }) = stopped {
            let name = unit.trim_end_matches(".service");
            bail!("{unit} is {state}: start it with `{start}`, and see `journalctl -t {name}`");
        }
    }
    if processes.is_empty() {
        let start = crate::advice::start(paths);
        if paths.is_node_only() {
            bail!("this node's agent is not running (start it with {start})");
        }
        bail!("no cluster runs here (start one with {start})");
    }
    Ok(machine)
}

fn report(choice: &Choice, args: &FormatArgs) -> Result<()> {
    let is_text = args.output.is_none();
    let mut machine = if choice.is_api_only() {
        Machine::default()
    } else {
        report_machine(&choice.paths, is_text)?
    };
    let has_agent = machine.has_agent();
    let cluster = if choice.is_api_only() || choice.server_paths().is_some() {
        Some(executor::runtime()?.block_on(ask(choice, &mut machine.server))?)
    } else {
        None
    };
    let server = machine.server;
    if is_text {
        if choice.is_api_only() {
            server.iter().for_each(print_server);
        }
        match &cluster {
            Some(cluster) => print_cluster(cluster),
            None => say!(
                "api      elsewhere: this is a node; for the cluster's status, pass --kubeconfig or run `skiff status` on a server"
            ),
        }
    } else {
        let report = json!({
            "processes": machine.processes,
            "services": machine.services,
            "backup": server.as_ref().map(|server| &server.backup),
            "manifests": server.as_ref().map(|server| &server.manifests),
            "cluster": cluster,
        });
        say!("{report:#}");
    }
    let has_no_node = cluster.as_ref().is_some_and(|cluster| cluster.nodes.is_empty());
    ensure!(
        !(has_agent && has_no_node),
        "the agent has not registered its node; see its log"
    );
    let nodes = cluster.iter().flat_map(|cluster| &cluster.nodes);
    let missing: Vec<&str> = nodes
        .filter(|node| !node.ready)
        .map(|node| node.name.as_str())
        .collect();
    ensure!(missing.is_empty(), "not ready: {}", missing.join(", "));
    cluster.map_or(Ok(()), |cluster| {
        crate::health::require_no_finding(&cluster.health)
    })
}

pub(super) fn services(paths: &Paths) -> Vec<Service> {
    let service = |unit| Service {
        unit,
        state: systemd::state(unit).unwrap_or_else(|_| "unknown".into()),
    };
    systemd::installed(paths).into_iter().map(service).collect()
}

pub(super) fn running(paths: &Paths) -> Vec<ProcessStatus> {
    let with_role = |role| {
        process::running(&paths.run, role).map(move |process| ProcessStatus {
            role,
            pid: process.pid(),
            memory_bytes: memory(process.pid()),
        })
    };
    ALL_ROLES.into_iter().flat_map(with_role).collect()
}

/// Asks the API. Without the status of a `server` on this machine, it gets that of the one that answers.
async fn ask(choice: &Choice, server: &mut Option<ServerStatus>) -> Result<Cluster> {
    let servers = administration::connect(choice).await?;
    let client = servers.client();
    let version = client.apiserver_version().await.context("query the API server")?;
    let members = members::ask(&client).await?;
    let mut health = crate::health::ask_with_quorum(&client).await?;
    if let Some(end) = kubeconfig::administrator_expiry(servers.config()) {
        health.check_kubeconfig(end - jiff::Timestamp::now().as_second());
    }
    if choice.is_api_only() {
        match administration::ask(choice, &client, &Query::Server).await {
            Err(error) if error.is::<crate::earlier_releases::UnknownQuery>() => {
                eprintln!("skiff: warning: scheduled backups and manifests are not shown: {error}");
            }
            status => *server = Some(status?),
        }
    }
    let nodes = requests::list::<Node>(&client).await?;
    // The rest of the status is shown after any failure of this request.
    let mut images_at_risk = super::image::remote::list(&client).await.unwrap_or_default();
    images_at_risk.retain(|image| image.is_at_risk);
    let volumes = volume::noteworthy(&client).await.unwrap_or_else(|error| {
        eprintln!("skiff: warning: {}", crate::output::error_chain(&error));
        Vec::new()
    });
    let awaits_confirmation = super::confirm_restore::is_pending(&client).await?;
    let unprotected_claims = unprotected_claims(&client, awaits_confirmation)
        .await
        .context("list the volumes")?;
    let pods = requests::list::<Pod>(&client).await?;

    let mut virtual_ips = list(&members, "virtualIPs").to_vec();
    if virtual_ips.is_empty() {
        let configured = server.as_ref().and_then(|server| server.virtual_ip);
        virtual_ips.extend(configured.map(|address| json!({"address": address, "member": null})));
    }
    Ok(Cluster {
        version: version.git_version,
        server: servers.address(),
        kubeconfig: choice.server_paths().map(Paths::admin_kubeconfig),
        members: members["members"].clone(),
        health,
        virtual_ips,
        images_at_risk,
        volumes,
        unprotected_claims,
        awaits_confirmation,
        nodes: nodes.into_iter().map(NodeState::from_node).collect(),
        pods: PodCount {
            all: pods.len(),
            ready: pods.iter().filter(|pod| pod.is_ready()).count(),
        },
    })
}

async fn unprotected_claims(client: &kube::Client, awaits_confirmation: bool) -> Result<Vec<String>> {
    let listed: Value = requests::get(client, "/api/v1/persistentvolumes").await?;
    let volumes = list(&listed, "items").iter();
    let now = jiff::Timestamp::now();
    let coverage = volumes.filter_map(|volume| Coverage::from_volume(volume, awaits_confirmation, now));
    let unprotected = coverage.filter(Coverage::is_unprotected);
    let mut claims = Vec::from_iter(unprotected.map(|volume| volume.claim));
    claims.sort();
    Ok(claims)
}

impl NodeState {
    fn from_node(node: Node) -> Self {
        let ready = node.is_ready();
        let ingress = IngressListeners::from_node(&node);
        let conditions = node.status.and_then(|status| status.conditions);
        let mut active = BTreeMap::new();
        let mut problems = BTreeMap::new();
        for condition in conditions.into_iter().flatten() {
            let list = match (condition.type_.as_str(), condition.status == "True") {
                ("Ready", true) => continue,
                (_, true) => &mut active,
                ("Ready" | "NodeEgress" | "NodeTunnel" | "CgroupLimits", false) => &mut problems,
                (_, false) => continue,
            };
            list.insert(
                condition.type_,
                condition.message.or(condition.reason).unwrap_or_default(),
            );
        }
        Self {
            name: node.metadata.name.unwrap_or_default(),
            ready,
            conditions: active,
            problems,
            ingress,
        }
    }
}

fn print_processes(processes: &[ProcessStatus], roles: &[&str]) {
    for &role in roles {
        if processes.iter().all(|process| process.role != role) {
            say!("{role:8} not running");
        }
        for process in processes.iter().filter(|process| process.role == role) {
            let memory = process.memory_bytes.map_or_else(
                || "memory unknown".into(),
                |bytes| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
            );
            say!("{role:8} running, process {}, {memory}", process.pid);
        }
    }
}

fn print_server(server: &ServerStatus) {
    print_backup(&server.backup);
    if let Some(report) = &server.manifests {
        say!(
            "manifest {} objects applied from {}",
            report.applied,
            report.dir.display()
        );
        report.errors.iter().for_each(|error| say!("         {error}"));
    }
}

fn print_backup(backup: &BackupStatus) {
    match backup.last_success {
        Some(time) => {
            let age =
                jiff::SignedDuration::from_secs(jiff::Timestamp::now().duration_since(time).as_secs().max(0));
            say!("backup   {age:#} ago, in {}", backup.destination);
        }
        None => say!("backup   none"),
    }
    if let Some(error) = &backup.error {
        say!("         the last attempt failed: {error}");
    }
}

fn print_cluster(cluster: &Cluster) {
    match &cluster.kubeconfig {
        Some(file) => say!("api      {}, kubeconfig {}", cluster.version, file.display()),
        None => say!("api      {}, answered by {}", cluster.version, cluster.server),
    }
    for lease in &cluster.virtual_ips {
        let address = lease["address"].as_str().unwrap_or_default();
        match lease["member"].as_u64() {
            Some(id) => say!("         virtual IP {address}, held by server {id}"),
            None => say!("         virtual IP {address}, no known holder"),
        }
    }
    if cluster.members.as_array().is_some_and(|all| all.len() > 1) {
        super::members::print(&cluster.members);
    }
    // Nodes on one machine have the same conditions, and some of those are long.
    let mut first_with = BTreeMap::new();
    for node in &cluster.nodes {
        say!(
            "node     {}, {}",
            node.name,
            if node.ready { "ready" } else { "not ready" }
        );
        for (kind, text) in node.conditions.iter().chain(&node.problems) {
            match *first_with.entry((kind, text)).or_insert(&node.name) {
                first if *first == node.name => say!("         {kind}: {text}"),
                first => say!("         {kind}: as on {first}"),
            }
        }
        if let Some(ingress) = &node.ingress {
            ingress.print();
        }
    }
    say!("pods     {}, {} ready", cluster.pods.all, cluster.pods.ready);
    if cluster.awaits_confirmation {
        say!(
            "restore  unconfirmed: volume backups, backups to other disks, certificates, a virtual IP and pool addresses wait for {}",
            remedy!("server confirm-restore")
        );
    }
    for image in &cluster.images_at_risk {
        let place = image
            .nodes
            .first()
            .map_or("no ready node has a copy".into(), |node| {
                format!("the only copy is on {node}")
            });
        say!("image    {} is at risk: {place}", image.names.join(", "));
    }
    for note in cluster.volumes.iter().flat_map(volume::VolumeDescription::notes) {
        say!("volume   {}", printable(&note));
    }
    print_unprotected(&cluster.unprotected_claims);
    crate::health::print(&cluster.health);
}

fn print_unprotected(claims: &[String]) {
    if claims.is_empty() {
        return;
    }
    let (named, others) = claims.split_at(claims.len().min(MAX_NAMED_CLAIMS));
    let more = match others.len() {
        0 => String::new(),
        count => format!(" and {count} more (see -o json)"),
    };
    say!(
        "backup   scheduled backups leave these claims unprotected: {}{more}",
        printable(&named.join(", "))
    );
    say!(
        "         save their files with {}, or schedule volume backups (docs/guides/backup.md)",
        remedy!("backup FILE")
    );
}

/// Proportional set size of a process, in bytes. Source: proc(5), smaps_rollup.
fn memory(pid: i32) -> Option<u64> {
    // The figure is left out for a process that has exited or may not be inspected.
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}
