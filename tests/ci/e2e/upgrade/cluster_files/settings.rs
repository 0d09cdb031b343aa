//! The clusters of release 0.5.0: one with a record of settings, and one of `kind create`.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, User};

use super::{
    ATTRIBUTES, DESCRIBE, NamedCluster, install, mirror_flag, pod_in_claims, read_json, run_pod,
    set_store_origin, unpack,
};
use crate::{same, upgrade::inventory::Inventory};

skiff_tests::cases! {
    ordinary:
        the_settings_and_volumes_of_release_0_5_0_open,
        the_backup_of_release_0_5_0_restores_with_its_settings,
        the_kind_cluster_of_release_0_5_0_keeps_its_nodes;
}

/// Checks the values that `skiff config` shows for some settings.
fn has_settings(host: &Host, expected: &[(&str, &str)]) -> Result<()> {
    let config: Value = serde_json::from_str(&host.skiff("config -o json").succeeds()?)?;
    let settings = config["settings"].as_array().context("the settings")?;
    for (name, value) in expected {
        let setting = settings.iter().find(|setting| setting["name"] == *name);
        same(&setting.context(name.to_string())?["values"], &json!([value])).context(name.to_string())?;
    }
    Ok(())
}

fn has_recorded_services(host: &Host) -> Result<()> {
    let recorded = Inventory::parse(&fs::read_to_string(host.home().join("objects.json"))?)?;
    recorded.survives_in(&Inventory::parse(
        &host.kubectl("get services -o json").succeeds()?,
    )?)
}

fn the_settings_and_volumes_of_release_0_5_0_open(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.5.0/settings")?;
    set_store_origin(&host.data_dir(), "store-origin.json", "/changed")?;
    host.up(mirror_flag(&host)?).succeeds()?;
    has_settings(
        &host,
        &[
            ("listen", "127.0.0.1"),
            ("disable", "gateway"),
            ("max-pods", "37"),
            ("cluster-domain", "golden.test"),
        ],
    )?;
    has_recorded_services(&host)?;

    let location = json!({"stringData": {"RESTIC_REPOSITORY": host.home().join("repository")}});
    host.kubectl(format!(
        "patch secret -n kube-system backup-repository-nas -p {location}"
    ))
    .succeeds()?;
    let recorded = read_json(&host.home().join("backups.json"))?;
    let id = recorded[0]["id"].as_str().context("a backup")?;
    host.skiff(format!("volume restore data@{id} --to restored"))
        .succeeds()?;
    let reader = pod_in_claims("reader", &["data", "restored"], DESCRIBE);
    same(
        run_pod(&host, &host.kubeconfig(), &reader)?,
        format!("data\n{ATTRIBUTES}\n").repeat(2),
    )
}

fn the_backup_of_release_0_5_0_restores_with_its_settings(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    unpack(&host, "0.5.0/settings")?;
    host.skiff(format!("restore {}/cluster.backup", host.home().display()))
        .succeeds()?;
    host.up("--node-name golden").succeeds()?;
    has_settings(&host, &[("listen", "127.0.0.1"), ("disable", "gateway")])?;
    has_recorded_services(&host)
}

fn the_kind_cluster_of_release_0_5_0_keeps_its_nodes(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.5.0/kind")?;
    let shop = NamedCluster {
        host: &host,
        name: "kind-shop",
    };
    set_store_origin(&shop.data_dir(), "store-origin.json", "/changed")?;
    shop.skiff(&format!("up {}", mirror_flag(&host)?)).succeeds()?;
    same(
        shop.kubectl("get nodes -l tier=back -o name")?.as_str(),
        "node/shop-worker\n",
    )?;
    let address = shop.kubectl("get node shop-worker -o jsonpath={.status.addresses[0].address}")?;
    ensure!(address.starts_with("127.243."), "{address}");
    let taints = shop.kubectl("get node shop-control-plane -o jsonpath={.spec.taints[*].key}")?;
    ensure!(
        taints.contains("node-role.kubernetes.io/control-plane"),
        "{taints}"
    );
    let classes = shop.kubectl("get storageclass")?;
    ensure!(
        classes.contains("local (default)") && classes.contains("standard  "),
        "{classes}"
    );

    let script = format!("{DESCRIBE}; cat /shared/file; touch /shared/new 2>/dev/null || echo read-only");
    let mut reader = pod_in_claims("reader", &["data"], &script);
    let volumes = reader["spec"]["volumes"].as_array_mut().context("volumes")?;
    volumes.push(json!({"name": "shared", "hostPath": {"path": "/shared"}}));
    let mounts = &mut reader["spec"]["containers"][0]["volumeMounts"];
    let mounts = mounts.as_array_mut().context("mounts")?;
    mounts.push(json!({"name": "shared", "mountPath": "/shared"}));
    same(
        shop.run_pod(&reader)?,
        format!("data\n{ATTRIBUTES}\nshared\nread-only\n"),
    )?;
    let mut sockets = host.users_command("/bin/cat".as_ref(), ["/proc/net/tcp"])?;
    let sockets = skiff_tests::run(&mut sockets)?.succeeds()?;
    ensure!(
        sockets.contains(&format!("0100007F:{:04X} ", 18080)),
        "the mapped port is closed: {sockets}"
    );
    Ok(())
}
