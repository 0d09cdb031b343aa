//! A node of kind as Docker's container.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    rc::Rc,
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::network;
use crate::{
    kind::{child, cluster::Cluster},
    local_nodes::machine,
    paths::{Paths, names},
    server_url::API_PORT,
    topology::{self, Layout, NodeId, Profile},
};

pub const CLUSTER_LABEL: &str = "io.x-k8s.kind.cluster";
const ROLE_LABEL: &str = "io.x-k8s.kind.role";
pub const IMAGE: &str = "kindest/node";
pub const SHORT_ID_LENGTH: usize = 12;

pub struct Node {
    pub cluster: Rc<Cluster>,
    pub number: NodeId,
    pub name: String,
    pub id: String,
    pub address: Ipv4Addr,
    pub created: Timestamp,
    pub is_running: bool,
    is_server: bool,
    profile: Profile,
}

impl Node {
    /// Returns the nodes of all of kind's clusters. `base` has the directories of the unnamed cluster.
    pub fn all(base: &Paths) -> Result<Vec<Self>> {
        let mut nodes = Vec::new();
        for cluster in Cluster::all(base)?.into_iter().map(Rc::new) {
            let paths = &cluster.paths;
            if !Layout::exists(&paths.data) {
                continue;
            }
            let layout = Layout::load(paths)?;
            let file = paths.data.join(names::KIND);
            let created = fs::metadata(&file).and_then(|file| file.modified());
            let created = created.with_context(|| format!("inspect {file:?}"))?.try_into()?;
            for (&number, member) in &layout.members {
                nodes.push(Self {
                    cluster: cluster.clone(),
                    number,
                    name: layout.name(number),
                    id: hex::encode(Sha256::digest(format!("{file:?} {created} {number}"))),
                    address: layout.published_address(number),
                    created,
                    is_running: topology::Node::new(paths, number).is_running(),
                    is_server: member.is_server,
                    profile: layout.profiles.get(&number).cloned().unwrap_or_default(),
                });
            }
        }
        Ok(nodes)
    }

    /// Whether a name or an ID means this node. A shorter ID might be that of a real container.
    pub fn is_named(&self, name: &str) -> bool {
        name.trim_start_matches('/') == self.name
            || name.len() >= SHORT_ID_LENGTH && self.id.starts_with(name)
    }

    pub fn status(&self) -> &'static str {
        if self.is_running { "running" } else { "exited" }
    }

    pub fn labels(&self) -> Value {
        let role = if self.is_server { "control-plane" } else { "worker" };
        json!({CLUSTER_LABEL: self.cluster.name, ROLE_LABEL: role})
    }

    /// Returns the machine's addresses for each published port, such as `80/tcp`.
    pub fn ports(&self) -> BTreeMap<String, Vec<SocketAddr>> {
        let mut ports = BTreeMap::<_, Vec<_>>::new();
        if !self.is_running {
            return ports;
        }
        if self.is_server
            && let Some(api) = topology::machine_address(&self.cluster.paths)
        {
            ports.insert(format!("{API_PORT}/tcp"), vec![api]);
        }
        for mapping in &self.profile.ports {
            let protocol = if mapping.is_udp { "udp" } else { "tcp" };
            let port = format!("{}/{protocol}", mapping.port);
            ports.entry(port).or_default().push(mapping.listen);
        }
        ports
    }

    /// Returns the node's entry in the output of `docker inspect`.
    pub fn describe(&self) -> Value {
        let binding = |at: SocketAddr| json!({"HostIp": at.ip(), "HostPort": at.port().to_string()});
        let ports = self.ports().into_iter();
        let ports =
            Value::from_iter(ports.map(|(port, all)| (port, Value::from_iter(all.into_iter().map(binding)))));
        let mounts = self.profile.mounts.iter().map(|mount| {
            let is_writable = !mount.is_read_only;
            json!({"Type": "bind", "Source": mount.source, "Destination": mount.at, "RW": is_writable})
        });
        let endpoint = network::endpoint(self.address, std::slice::from_ref(&self.name));
        json!({
            "Id": self.id,
            "Name": format!("/{}", self.name),
            "Created": self.created,
            "State": {
                "Status": self.status(),
                "Running": self.is_running,
                "Paused": false,
                "Restarting": false,
            },
            "Config": {"Hostname": self.name, "Image": IMAGE, "Labels": self.labels()},
            "HostConfig": {"NetworkMode": network::NAME, "PortBindings": ports},
            "Mounts": Value::from_iter(mounts),
            "NetworkSettings": {
                "IPAddress": "",
                "Ports": ports,
                "Networks": {network::NAME: endpoint},
            },
        })
    }

    pub fn check_running(&self) -> Result<()> {
        ensure!(self.is_running, "container {} is not running", self.name);
        Ok(())
    }

    /// Runs `work` in a child process that has entered the node; see [`child::fork`]. The child is outside
    /// the node's PID namespace, so no pod can reach its descriptors.
    pub fn fork(
        &self,
        keep: &[std::os::fd::BorrowedFd<'_>],
        work: impl FnOnce() -> Result<i32>,
    ) -> Result<child::Child> {
        self.check_running()?;
        child::fork(keep, || {
            machine::enter(&self.cluster.paths, self.number)
                .with_context(|| format!("enter {}", self.name))?;
            // Its children are in that namespace, and have its memory until they execute a program.
            nix::sys::prctl::set_dumpable(false)?;
            work()
        })
    }
}
