//! `skiff pod-range`: adds, lists and removes the ranges from which nodes get their podCIDRs.

use std::net::IpAddr;

use anyhow::{Context as _, Result, bail};
use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    networking::v1::ServiceCIDR,
};
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};
use skiff_control::pod_ranges::{self, ANNOTATION, DEFAULT_MASK, NAMESPACE, PodRange};
use skiff_node_agent::HostRoutes;
use skiff_support::remedy;

use crate::{
    args::{FormatArgs, PodRangeAction},
    executor, kubeconfig,
    output::{self, say},
    paths::Paths,
    requests,
    settings::FixedSettings,
};

pub fn run(paths: &Paths, action: &PodRangeAction) -> Result<()> {
    let fixed = match FixedSettings::read(&paths.data)? {
        Some(fixed) if paths.ca_key().exists() => fixed,
        _ => bail!("no server has been started here; run this command on a server"),
    };
    executor::runtime()?.block_on(async {
        let client = kubeconfig::client(paths).await?;
        let namespaces = Api::<Namespace>::all(client.clone());
        let namespace = namespaces.get(NAMESPACE).await.context("read the pod ranges")?;
        let nodes = requests::list::<Node>(&client).await?;
        let mut all = vec![PodRange::new(&fixed.cluster_cidr.to_string(), DEFAULT_MASK)?];
        all.extend(pod_ranges::added(&namespace)?);
        let done = match action {
            PodRangeAction::List(format) => {
                list(&all, &nodes, format);
                return Ok(());
            }
            PodRangeAction::Add {
                cidr,
                node_cidr_mask_size,
            } => {
                let range = PodRange::new(&cidr.to_string(), *node_cidr_mask_size)?;
                if all[1..].contains(&range) {
                    say!("{range} has been added already");
                    return Ok(());
                }
                range.check_beside(&all)?;
                let added = requests::list::<ServiceCIDR>(&client).await?;
                check_surroundings(&range, &fixed, &added, &nodes)?;
                all.push(range);
                format!("added {range}, with room for {} nodes", range.capacity())
            }
            PodRangeAction::Remove { cidr } => {
                format!("removed {}", remove(&mut all, cidr.v4.trunc(), &nodes)?)
            }
        };
        // The resource version makes it fail if another range was added meanwhile.
        let patch = json!({"metadata": {
            "resourceVersion": namespace.resource_version(),
            "annotations": {ANNOTATION: serde_json::to_string(&all[1..])?},
        }});
        let stored = namespaces
            .patch(NAMESPACE, &PatchParams::default(), &Patch::Merge(patch))
            .await;
        stored.context("store the pod ranges")?;
        say!("{done}");
        Ok(())
    })
}

/// Refuses a range that would hide Services, nodes or this host's networks.
fn check_surroundings(
    range: &PodRange,
    fixed: &FixedSettings,
    added: &[ServiceCIDR],
    nodes: &[Node],
) -> Result<()> {
    let services = [
        Some(fixed.service_cidr.v4.into()),
        fixed.service_cidr.v6.map(IpNet::V6),
    ];
    let added = added.iter().filter_map(|one| one.spec.as_ref()?.cidrs.as_ref());
    let added = added.flatten().filter_map(|cidr| cidr.parse().ok());
    range.check_apart("Service range", services.into_iter().flatten().chain(added))?;
    let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
    let addresses = statuses.flat_map(|status| status.addresses.iter().flatten());
    let addresses = addresses.filter_map(|entry| entry.address.parse::<IpAddr>().ok());
    range.check_apart("node address", addresses.map(IpNet::from))?;
    let host = HostRoutes::read().context("read this host's routes")?;
    range.check_apart("host network", host.networks.iter().map(|network| network.range))?;
    Ok(())
}

fn remove(all: &mut Vec<PodRange>, cidr: Ipv4Net, nodes: &[Node]) -> Result<PodRange> {
    match all.iter().position(|range| range.v4 == cidr) {
        None => bail!(
            "{cidr} is not a pod range of this cluster; see {}",
            remedy!("pod-range list")
        ),
        Some(0) => bail!("{cidr} is the cluster's --cluster-cidr, which cannot be removed"),
        Some(index) => {
            if let Some((node, _)) = users(cidr, nodes).next() {
                bail!(
                    "node {} has its podCIDR in {cidr}; drain and delete the range's nodes first",
                    node.name_any()
                );
            }
            Ok(all.remove(index))
        }
    }
}

/// Returns the nodes whose podCIDR is in a range.
fn users(range: Ipv4Net, nodes: &[Node]) -> impl Iterator<Item = (&Node, Ipv4Net)> {
    let cidrs = nodes
        .iter()
        .filter_map(|node| Some((node, node.spec.as_ref()?.pod_cidr.as_ref()?.parse().ok()?)));
    cidrs.filter(move |(_, cidr): &(_, Ipv4Net)| range.contains(cidr))
}

fn list(all: &[PodRange], nodes: &[Node], format: &FormatArgs) {
    let size = |range: Ipv4Net| u64::from(range.hostmask().to_bits()) + 1;
    let mut rows = vec![["RANGE", "NODE MASK", "NODES", "ALLOCATED"].map(str::to_owned)];
    let mut objects = Vec::new();
    for (index, range) in all.iter().enumerate() {
        // The first range's mask is a server flag.
        let mask = (index > 0).then_some(range.mask);
        let count = users(range.v4, nodes).count();
        let percent = users(range.v4, nodes).map(|(_, cidr)| size(cidr)).sum::<u64>() * 100 / size(range.v4);
        objects.push(json!({"cidr": range.to_string(), "nodeCidrMaskSize": mask, "nodes": count, "allocatedPercent": percent}));
        let mask = mask.map_or("server flag".into(), |mask| format!("/{mask}"));
        rows.push([range.to_string(), mask, count.to_string(), format!("{percent}%")]);
    }
    if format.output.is_some() {
        say!("{:#}", Value::Array(objects));
    } else {
        say!("{}", output::aligned(&rows).join("\n"));
    }
}
