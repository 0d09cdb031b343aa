//! The named cluster `shop`, with two local nodes. One test checks all its parts, because its start is most
//! of their cost.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_tests::{Lan, User, eventually, shell_pod};

use super::{
    ATTRIBUTES, DESCRIBE, IMAGE, NamedCluster, install, mirror_flag, read_json, recorded_status,
    set_store_origin,
};
use crate::{has, same, upgrade::inventory::Inventory};

skiff_tests::cases! {
    ordinary: the_named_cluster_of_release_0_3_0_opens_whole;
}

fn the_named_cluster_of_release_0_3_0_opens_whole(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    install(&host, "0.3.0/named-cluster")?;
    let shop = NamedCluster {
        host: &host,
        name: "shop",
    };
    set_store_origin(&shop.data_dir(), "store-origin.json", "/changed")?;
    // Without the volume itself, nothing can replace the recorded standby copy before the failover.
    let lost = recorded_status(&host, "failed-over")?["volume"].take();
    let volumes = shop.data_dir().join("nodes/node-2/agent/volumes");
    skiff_sys::tree::remove(volumes.join(lost.as_str().context("the volume")?))?;
    fs::remove_file(host.home().join("manifests/pruned.json"))?;

    shop.skiff(&format!("up {}", mirror_flag(&host)?)).succeeds()?;
    has_its_nodes_flags_and_objects(&shop).context("the cluster")?;
    serves_its_images(&shop).context("cluster images")?;
    wakes_its_deployment(&shop).context("sleep")?;
    has_its_volumes_and_copies(&shop).context("volumes")?;
    continues_its_standby_copy_and_backups(&shop).context("later copies")
}

fn has_its_nodes_flags_and_objects(shop: &NamedCluster<'_>) -> Result<()> {
    has(
        &shop.host.skiff("clusters").succeeds()?,
        &["shop", "running", "127.0.0.1:16010"],
    )?;
    let fields =
        "{.items[*].metadata.name},{.items[*].status.addresses[0].address},{.items[*].status.capacity.pods}";
    same(
        shop.kubectl(&format!("get nodes -o jsonpath={fields}"))?.as_str(),
        "node-1 node-2,10.243.0.101 10.243.0.102,37 37",
    )?;
    let recorded = Inventory::parse(&fs::read_to_string(shop.host.home().join("objects.json"))?)?;
    let objects = shop.kubectl("get nodes,deployments,replicasets,services,configmaps,pods -o json")?;
    recorded.survives_in(&Inventory::parse(&objects)?)?;

    shop.skiff("manifests prune --yes").succeeds()?;
    same(
        shop.kubectl("get configmaps from-folder pruned --ignore-not-found -o name")?
            .as_str(),
        "configmap/from-folder\n",
    )
}

fn serves_its_images(shop: &NamedCluster<'_>) -> Result<()> {
    let rows = |list: &str| -> Vec<String> {
        let rows = list.lines().filter(|row| !row.contains("<local>"));
        rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    };
    let recorded = fs::read_to_string(shop.host.home().join("images.txt"))?;
    has(&recorded, &["golden.test/note:v1", "(replaced)"])?;
    same(rows(&shop.skiff("image list").succeeds()?), rows(&recorded))?;

    // The layout `note` is the image as it was imported.
    let layout = shop.host.home().join("note");
    let blob = |descriptor: &Value| -> Result<(String, PathBuf)> {
        let digest = descriptor["digest"].as_str().context("a digest")?;
        Ok((digest.into(), layout.join("blobs").join(digest.replace(':', "/"))))
    };
    let serves = |path: &str, file: &Path| -> Result<()> {
        let words = shop.kubectl_words(&format!("get --raw /skiff/v1/registry/golden.test/note/{path}"));
        let answer = shop.host.kubectl_command(words).output()?;
        ensure!(answer.stdout == fs::read(file)?, "{path}: {answer:?}");
        Ok(())
    };
    let (_, manifest) = blob(&read_json(&layout.join("index.json"))?["manifests"][0])?;
    serves("manifests/v1", &manifest)?;
    let manifest = read_json(&manifest)?;
    for descriptor in [&manifest["config"], &manifest["layers"][0]] {
        let (digest, file) = blob(descriptor)?;
        serves(&format!("blobs/{digest}"), &file)?;
    }

    let mut pod = shell_pod("note", IMAGE, "cat /image/note");
    pod["spec"]["volumes"] = json!([{"name": "note", "image": {"reference": "golden.test/note:v1"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "note", "mountPath": "/image"}]);
    same(shop.run_pod(&pod)?.as_str(), "current\n")
}

fn wakes_its_deployment(shop: &NamedCluster<'_>) -> Result<()> {
    let state = "get service web -o jsonpath={.status.conditions[0].reason}";
    same(shop.kubectl(state)?.as_str(), "Asleep")?;
    // `skiff up` does not wait for the listeners of NodePorts.
    let answer = eventually("the NodePort", || {
        shop.host
            .run("curl", "-sSf --noproxy * http://127.64.1.1:30080")?
            .succeeds()
    })?;
    has(&answer, &["Hello from web-"])?;
    eventually("both replicas", || {
        let replicas =
            shop.kubectl("get deployment web -o jsonpath={.status.readyReplicas}/{.spec.replicas}")?;
        same(replicas.as_str(), "2/2")
    })
}

fn has_its_volumes_and_copies(shop: &NamedCluster<'_>) -> Result<()> {
    for claim in ["data", "monday", "failed-over"] {
        let status = shop.skiff_json(&format!("volume status {claim}"))?;
        let recorded = recorded_status(shop.host, claim)?;
        for field in [
            "/volume",
            "/node",
            "/isSnapshot",
            "/snapshotTime",
            "/standbys/0/node",
            "/lastBackup",
        ] {
            same(status.pointer(field), recorded.pointer(field))
                .with_context(|| format!("{claim}{field}"))?;
        }
    }

    let listed = shop.skiff_json("volume list")?;
    let mut names = listed
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|volume| volume["name"].as_str());
    let aside = names
        .find(|name| name.contains("-aside-"))
        .context("the copy that was set aside")?;
    has(
        &shop.skiff(&format!("volume export {aside}")).succeeds()?,
        &["failed-over\nlate\n"],
    )?;

    shop.skiff("volume failover failed-over --yes").succeeds()?;
    shop.skiff("volume clone monday trial").succeeds()?;
    let script = format!("{DESCRIBE}; touch new 2>/dev/null || echo read-only");
    same(
        shop.run_in(&["failed-over", "monday", "trial"], &script)?,
        format!("failed-over\n{ATTRIBUTES}\ndata\n{ATTRIBUTES}\nread-only\ndata\n{ATTRIBUTES}\n"),
    )?;

    eventually("the recorded move to finish", || {
        let status = shop.skiff_json("volume status moving")?;
        ensure!(
            status["node"] == "node-2" && status["activity"].is_null(),
            "{status}"
        );
        Ok(())
    })?;
    same(
        shop.run_in(&["data", "moving"], &format!("{DESCRIBE}; echo wednesday >>file"))?,
        format!("data\ntuesday\n{ATTRIBUTES}\nmoving\n{ATTRIBUTES}\n"),
    )
}

/// Checks that the line `wednesday` in the claim `data` reaches its recorded standby copy and repository.
fn continues_its_standby_copy_and_backups(shop: &NamedCluster<'_>) -> Result<()> {
    let written = Timestamp::now();
    let location = json!({"stringData": {"RESTIC_REPOSITORY": shop.host.home().join("repository")}});
    shop.kubectl(&format!(
        "patch secret -n kube-system backup-repository-nas -p {location}"
    ))?;
    shop.skiff("volume backup data").succeeds()?;
    same(
        shop.skiff_json("volume backups data")?.as_array().map(Vec::len),
        Some(3),
    )?;

    shop.kubectl("annotate pvc data --overwrite skiff.dev/standby-interval=1s")?;
    eventually("an update of the standby copy", || {
        let status = shop.skiff_json("volume status data")?;
        let time = status["standbys"][0]["time"]
            .as_str()
            .and_then(|time| time.parse().ok());
        ensure!(time > Some(written), "{status}");
        Ok(())
    })?;
    has(&shop.skiff("volume failover data --yes").succeeds()?, &["node-1"])?;
    same(
        shop.run_in(&["data"], DESCRIBE)?,
        format!("data\ntuesday\nwednesday\n{ATTRIBUTES}\n"),
    )
}
