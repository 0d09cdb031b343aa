//! Translates a configuration to a [`Plan`].

use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::KubernetesVersion;
use skiff_protocol::names::node::CONTROL_PLANE;

use super::{Config, Mount, Networking, Node, Plan, Port, given, node_image};
use crate::{
    kind::{
        args::DEFAULT_NAME,
        cluster::Cluster,
        patches::{self, Documents, containerd, control_plane, kubelet},
    },
    paths::Paths,
    topology::{MountedPath, PortMapping, Profile},
};

impl Plan {
    /// Translates a configuration. `name` and `image` are the flags, which override it. `base` has the
    /// directories of the unnamed cluster.
    pub fn new(mut config: Config, name: Option<&str>, image: &str, base: &Paths) -> Result<Self> {
        let name = name.or(given(&config.name)).unwrap_or(DEFAULT_NAME);
        let mut plan = Self::empty(name, Cluster::new(base, name)?.paths);
        if config.nodes.is_empty() {
            config.nodes.push(Node::default());
        }
        let mut servers = Vec::new();
        let mut workers = Vec::new();
        for node in &config.nodes {
            match given(&node.role) {
                None | Some("control-plane") => servers.push(node),
                Some("worker") => workers.push(node),
                Some(other) => bail!("{other:?} is not a role: expected control-plane or worker"),
            }
        }
        let first = servers
            .first()
            .context("at least one node needs the role control-plane")?;
        plan.servers = servers.len();
        let shared =
            Documents::default().patched(&config.kubeadm_config_patches, &config.kubeadm_json_patches)?;
        let founding = first.documents(&shared)?;
        plan.choose_version(&config, first, image, &founding)?;
        // The patches come later, because they override these keys.
        if let Some(networking) = &config.networking {
            plan.add_networking(networking)?;
        }
        for (gate, is_on) in &config.feature_gates {
            plan.judge_switches("featureGates", "feature-gates", &format!("{gate}={is_on}"))?;
        }
        for (api, value) in &config.runtime_config {
            plan.judge_switches("runtimeConfig", "runtime-config", &format!("{api}={value}"))?;
        }
        for (role, nodes) in [("control-plane", &servers), ("worker", &workers)] {
            for (index, node) in nodes.iter().enumerate() {
                let mut profile = plan.profile(node, role, index + 1)?;
                plan.apply_patches(&mut profile, node, &shared)?;
                // kind lets pods run on the control plane only if there is no other node.
                if config.nodes.len() == 1 {
                    let is_kubeadms = |taint: &String| taint.split([':', '=']).next() == Some(CONTROL_PLANE);
                    profile.taints.retain(|taint| !is_kubeadms(taint));
                }
                plan.nodes.push(profile);
            }
        }
        containerd::translate(&mut plan, &config.containerd_config_patches)
            .context("containerdConfigPatches")?;
        if !config.containerd_json_patches.is_empty() {
            plan.ignore("containerdConfigPatchesJSON6902");
        }
        Ok(plan)
    }

    /// Takes the version from the image of the first node, or from a patch that overrides it.
    fn choose_version(
        &mut self,
        config: &Config,
        first: &Node,
        flag: &str,
        founding: &Documents,
    ) -> Result<()> {
        let mut choice = first.image(flag).map(|image| {
            (
                format!("the node image {image}"),
                node_image::tag(image).to_owned(),
            )
        });
        if let Some(text) = control_plane::versions(&founding.kinds[control_plane::KIND])?.pop() {
            choice = Some((format!("the version {text} of a patch"), text));
        }
        if let Some((origin, text)) = choice {
            let (version, is_exact) = node_image::nearest(&text);
            self.set_version(version);
            if text.is_empty() {
                self.warn(format!(
                    "{origin} has no tag that names its version, so this cluster has the API of {version}: add a tag such as :v{version}.0, which may stand before a digest"
                ));
            } else if !is_exact {
                let [oldest, latest] = [KubernetesVersion::OLDEST, KubernetesVersion::LATEST];
                self.warn(format!(
                    "{origin} is none of Kubernetes {oldest} to {latest}, so this cluster has the API of {version}"
                ));
            }
        }
        for image in config.nodes.iter().filter_map(|node| node.image(flag)) {
            let tag = node_image::tag(image);
            if Some(image) != first.image(flag) && node_image::nearest(tag) != (self.version, true) {
                let version = self.version;
                self.warn(format!(
                    "the node image {image} has no effect: all nodes have the first one's version, {version}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the node that is the `number`th of its role, without its patches.
    fn profile(&mut self, node: &Node, role: &str, number: usize) -> Result<Profile> {
        let suffix = if number > 1 {
            number.to_string()
        } else {
            String::new()
        };
        let mut profile = Profile {
            name: format!("{}-{role}{suffix}", self.name),
            ..Profile::default()
        };
        for (key, value) in &node.labels {
            profile
                .labels
                .insert(key.clone(), value.clone().unwrap_or_default());
        }
        if role == "control-plane" {
            profile.taints.push(format!("{CONTROL_PLANE}:NoSchedule"));
        }
        for mapping in &node.extra_port_mappings {
            profile.ports.push(port(mapping).context("extraPortMappings")?);
        }
        for mount in &node.extra_mounts {
            profile.mounts.push(self.mount(mount).context("extraMounts")?);
        }
        Ok(profile)
    }

    /// Translates the patches of the next node. `shared` has those of the whole cluster.
    fn apply_patches(&mut self, profile: &mut Profile, node: &Node, shared: &Documents) -> Result<()> {
        let Documents { kinds, skipped } = node.documents(shared)?;
        skipped.iter().for_each(|path| self.ignore(path));
        if self.nodes.is_empty() {
            control_plane::translate(self, profile, &kinds[control_plane::KIND])?;
            // kubeadm hands the first node's document to all nodes. Its `resolvConf` may be empty.
            for (name, value) in kubelet::configuration(self, profile, &kinds[kubelet::KIND])? {
                self.add(&name, &value);
            }
            kubelet::registration(self, profile, kubelet::INIT, &kinds[kubelet::INIT])?;
        } else {
            let own = node.documents(&Documents::default())?.kinds;
            profile.settings = kubelet::configuration(self, profile, &own[kubelet::KIND])?;
            kubelet::registration(self, profile, kubelet::JOIN, &kinds[kubelet::JOIN])?;
        }
        patches::other_kinds(self, &kinds)
    }

    fn mount(&mut self, mount: &Mount) -> Result<MountedPath> {
        let at = &mount.container_path;
        ensure!(at.is_absolute(), "containerPath {at:?} is not absolute");
        if at == Path::new("/etc/containerd/config.toml") {
            self.warn(format!(
                "extraMounts: skiff does not read {at:?}; use containerdConfigPatches"
            ));
        }
        if mount.selinux_relabel == Some(true) {
            self.ignore("extraMounts.selinuxRelabel");
        }
        if given(&mount.propagation).is_some_and(|mode| mode != "None") {
            self.ignore("extraMounts.propagation");
        }
        Ok(MountedPath {
            source: std::path::absolute(&mount.host_path).context("hostPath")?,
            at: at.clone(),
            is_read_only: mount.read_only == Some(true),
        })
    }

    fn add_networking(&mut self, networking: &Networking) -> Result<()> {
        ensure!(
            networking.disable_default_cni != Some(true),
            "networking.disableDefaultCNI: skiff runs no CNI plugin, so the one that you install would not be tested. Its own network enforces NetworkPolicies"
        );
        let (pods, services) = match given(&networking.ip_family) {
            None | Some("ipv4") => (None, None),
            Some("dual") => (
                Some("10.244.0.0/16,fd00:10:244::/56"),
                Some("10.96.0.0/16,fd00:10:96::/112"),
            ),
            Some(other) => bail!("networking.ipFamily {other:?} is not supported: skiff has ipv4 and dual"),
        };
        for (flag, value) in [
            ("cluster-cidr", given(&networking.pod_subnet).or(pods)),
            ("service-cidr", given(&networking.service_subnet).or(services)),
            ("listen", given(&networking.api_server_address)),
        ] {
            self.set(flag, value.unwrap_or_default());
        }
        if let Some(port) = networking.api_server_port.filter(|port| ![0, -1].contains(port)) {
            self.set("port", &port.to_string());
        }
        match given(&networking.kube_proxy_mode) {
            // In these modes, a client of a Service sees the same as in skiff.
            None | Some("iptables" | "nftables") => {}
            Some("ipvs") => self.ignore("networking.kubeProxyMode"),
            Some(other) => bail!(
                "networking.kubeProxyMode {other:?} is not supported: skiff always proxies Services itself"
            ),
        }
        if networking.dns_search.is_some() {
            self.ignore("networking.dnsSearch");
        }
        Ok(())
    }
}

impl Node {
    /// Returns the node's image, which the flag `--image` overrides.
    fn image<'a>(&'a self, flag: &'a str) -> Option<&'a str> {
        if flag.is_empty() {
            return given(&self.image);
        }
        Some(flag)
    }

    fn documents(&self, shared: &Documents) -> Result<Documents> {
        shared
            .clone()
            .patched(&self.kubeadm_config_patches, &self.kubeadm_json_patches)
    }
}

fn port(mapping: &Port) -> Result<PortMapping> {
    let port = mapping.container_port;
    ensure!(port != 0, "containerPort must be from 1 to 65535");
    let is_udp = match given(&mapping.protocol).map(str::to_ascii_uppercase).as_deref() {
        None | Some("TCP") => false,
        Some("UDP") => true,
        Some(other) => bail!("the protocol {other:?} is not supported: skiff has TCP and UDP"),
    };
    let address: IpAddr = match given(&mapping.listen_address) {
        Some(text) => text.parse().with_context(|| format!("listenAddress {text:?}"))?,
        None => Ipv4Addr::UNSPECIFIED.into(),
    };
    let host_port = match mapping.host_port {
        None | Some(-1) => 0,
        Some(number) => u16::try_from(number).with_context(|| format!("hostPort {number}"))?,
    };
    let listen = (address, host_port).into();
    Ok(PortMapping { listen, port, is_udp })
}
