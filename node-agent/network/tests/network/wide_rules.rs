//! Tests policy rules that are too large for one transaction.

use std::collections::BTreeSet;

use ipnet::IpNet;
use skiff_pod_network::policy::{AddressRange, Allow, PodRules, PortRange, Rules};

use super::*;

/// Returns the names of the chains and sets of the policy table, without those that every table has.
async fn objects(network: &PodNetwork) -> Result<BTreeSet<String>> {
    let node = network.node();
    let listed = node.run(|| {
        std::process::Command::new("nft")
            .args(["list", "ruleset"])
            .output()
    });
    let listed = listed.await?.context("run nft")?;
    ensure!(listed.status.success(), "{listed:?}");
    let text = String::from_utf8(listed.stdout)?;
    let names = text
        .lines()
        .filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [kind @ ("chain" | "set"), name, "{"] if name.starts_with("in-") => {
                Some(format!("{kind} {name}"))
            }
            _ => None,
        });
    Ok(names.collect())
}

/// Waits until the table has this many chains and sets of lists.
async fn settled(network: &PodNetwork, count: usize) -> Result<BTreeSet<String>> {
    let started = Instant::now();
    loop {
        let found = objects(network).await?;
        if found.len() == count {
            return Ok(found);
        }
        ensure!(
            started.elapsed() < SOON,
            "{} objects instead of {count}",
            found.len()
        );
    }
}

fn admitting(others: Vec<AddressRange>, port: u16) -> Allow {
    Allow {
        others: Some(others),
        ports: Some(vec![PortRange {
            protocol: libc::IPPROTO_TCP as u8,
            first: port,
            last: port,
        }]),
    }
}

fn ingress(pod: &Pod, allowed: Vec<Allow>) -> (IpAddr, Arc<PodRules>) {
    let rules = PodRules {
        ingress: Some(allowed),
        egress: None,
    };
    (pod.address.into(), rules.into())
}

pub async fn wide_rules_are_staged_once_and_outlast_the_changes_of_others() -> Result<()> {
    let (dir, network) = start().await?;
    let [client, red, twin, blue] = pods(&network, ["client", "red", "twin", "blue"]).await?;
    for (pod, port) in [(&red, 80), (&red, 81), (&red, 82), (&blue, 80)] {
        pod.serve_tcp(port, "server").await?;
    }
    let is_admitted = async |pod: &Pod, port| match client.connect((pod.address, port).into()).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
        connected => connected.map(|_| true),
    };
    let single = |address: Ipv4Addr| AddressRange::from(IpNet::from(IpAddr::from(address)));
    let far = |count: u32| (0..count).map(move |index| single((0x0100_0000 + 2 * index).into()));
    let mut wide = Vec::from_iter((81..700).map(|port| {
        admitting(
            far(2)
                .chain([single((0x0200_0000 + u32::from(port)).into())])
                .collect(),
            port,
        )
    }));
    wide.push(admitting(vec![IpNet::from(ipnet::Ipv4Net::default()).into()], 82));
    wide.push(admitting(far(3000).chain([single(client.address)]).collect(), 80));
    wide.extend([900, 902].map(|port| admitting(far(1).collect(), port)));
    let of_red = Rules::from([ingress(&red, wide.clone()), ingress(&twin, wide.clone())]);

    let staged = network.stage_rules(of_red.clone()).await?;
    network.set_rules(Rules::new()).await?;
    // Both pods share one chain and its set.
    let kept = settled(&network, 2).await?;
    ensure!(is_admitted(&red, 81).await?, "staged rules are in force");
    let mut lease = Some(staged);
    for port in [81, 80] {
        let mut all = of_red.clone();
        all.extend([ingress(
            &blue,
            vec![admitting(vec![single(client.address)], port)],
        )]);
        network.set_rules(all).await?;
        drop(lease.take());
        ensure!(is_admitted(&red, 80).await? && !is_admitted(&red, 81).await?);
        ensure!(is_admitted(&red, 82).await?, "the range of all addresses");
        ensure!(is_admitted(&blue, 80).await? == (port == 80));
        ensure!(settled(&network, 4).await?.is_superset(&kept));
    }

    // The next agent replaces the chains, and an update restores a table that another program has removed.
    drop(network);
    let network = PodNetwork::start(config(dir.path())).await?;
    ensure!(is_admitted(&red, 80).await? && !is_admitted(&red, 81).await?);
    ensure!(settled(&network, 4).await?.is_disjoint(&kept));
    network
        .node()
        .run(|| {
            std::process::Command::new("nft")
                .args(["delete", "table", "ip", "skiff-policy"])
                .status()
        })
        .await??;
    network.set_rules(of_red).await?;
    ensure!(is_admitted(&red, 80).await? && !is_admitted(&red, 81).await?);
    network.set_rules(Rules::new()).await?;
    ensure!(objects(&network).await?.is_empty() && is_admitted(&red, 81).await?);
    Ok(())
}
