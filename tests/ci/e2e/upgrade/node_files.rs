//! The volumes, backup, configuration file and units that release 0.2.0 wrote (`tests/golden/record-node`).

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skiff_tests::{Host, Lan, User, eventually};

use super::{golden, inventory::Inventory, volumes::pod_with_claim};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        the_data_directory_and_volumes_of_release_0_2_0_open_whole,
        a_backup_and_a_volume_archive_of_release_0_2_0_restore,
        the_units_of_release_0_2_0_are_recognized_and_their_commands_parse;
}

const UNITS: [&str; 3] = [
    "skiff-server.service",
    "skiff-agent.service",
    "skiff-pods.service",
];

/// Unpacks the golden archive into the host's home. Its text files get the host's paths in place of the
/// recorded ones.
fn unpack(host: &Host) -> Result<()> {
    let home = host.home();
    let mut tar = host.user().command("tar")?;
    tar.args(["-xzp", "--no-same-owner", "--transform=s,^home,.,", "-C"])
        .arg(&home);
    skiff_tests::run_with_input(&mut tar, &fs::read(golden("0.2.0/node.tar.gz"))?)?.succeeds()?;
    let root = fs::read_to_string(home.join("root"))?;
    let units = UNITS.map(|unit| format!("units/{unit}"));
    let others = [
        "data/agent/volume-dirs.json",
        "disk/skiff-volumes.json",
        "volumes.json",
    ];
    for file in units.iter().map(String::as_str).chain(others) {
        let mut text = fs::read_to_string(home.join(file))?;
        for (name, path) in [
            ("home", host.home()),
            ("data", host.data_dir()),
            ("run", host.run_dir()),
        ] {
            text = text.replace(&format!("{root}/{name}"), &path.display().to_string());
        }
        fs::write(home.join(file), text)?;
    }
    Ok(())
}

fn in_home(host: &Host, name: &str) -> String {
    host.home().join(name).display().to_string()
}

/// Starts the cluster with the recorded configuration file, and checks that it has the recorded objects.
fn up(host: &Host) -> Result<()> {
    let registry = format!("--insecure-registry={}", host.registry()?.address());
    host.up(["--config", &in_home(host, "config.yaml"), &registry])
        .succeeds()?;
    let recorded = Inventory::parse(&fs::read_to_string(host.home().join("objects.json"))?)?;
    recorded.survives_in(&Inventory::take(host)?)?;
    has(
        &host.kubectl("get node golden --show-labels").succeeds()?,
        &["zone=rack-1"],
    )
}

/// Returns the output of a script in a pod with one of the recorded claims.
fn run_with_claim(host: &Host, claim: &str, script: &str) -> Result<String> {
    let pod = pod_with_claim("reader", claim, &host.image("v1")?, script);
    host.kubectl_with_input("create -n golden -f -", pod.to_string())
        .succeeds()?;
    eventually("the pod to end", || {
        has(
            &host
                .kubectl("get pod reader -n golden -o jsonpath={.status.phase}")
                .succeeds()?,
            &["Succeeded"],
        )
    })?;
    let output = host.kubectl("logs reader -n golden").succeeds()?;
    host.kubectl("delete pod reader -n golden").succeeds()?;
    Ok(output)
}

fn volumes(host: &Host) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(
        &host.skiff("volume list -o json").succeeds()?,
    )?)
}

fn recorded_volumes(host: &Host) -> Result<Vec<Value>> {
    Ok(serde_json::from_slice(&fs::read(
        host.home().join("volumes.json"),
    )?)?)
}

fn the_data_directory_and_volumes_of_release_0_2_0_open_whole(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let worker = lan.host(user)?;
    unpack(&host)?;
    fs::rename(host.home().join("data"), host.data_dir())?;
    up(&host)?;
    let listed = volumes(&host)?;
    let recorded = recorded_volumes(&host)?;
    same(listed.len(), recorded.len())?;
    for (listed, recorded) in listed.iter().zip(&recorded) {
        for field in ["name", "claim", "capacity", "path", "inUse"] {
            same(&listed[field], &recorded[field])?;
        }
    }
    for claim in ["in-data-dir", "on-disk"] {
        same(run_with_claim(&host, claim, "cat /data/link")?.trim(), claim)?;
    }

    let token = in_home(&worker, "join-token");
    fs::copy(host.home().join("join-token"), &token)?;
    let options = worker.node_options().join(" ");
    worker.start(format!(
        "agent --join {} --token-file {token} {options}",
        host.url()
    ))?;
    host.wait_nodes_ready(&[&worker])?;

    // The volume on the disk has the policy Retain.
    host.kubectl("delete pvc --all -n golden").succeeds()?;
    eventually("one volume to be deleted", || {
        let paths: Vec<_> = volumes(&host)?
            .iter()
            .map(|volume| volume["path"].clone())
            .collect();
        let on_disk = recorded.iter().find(|volume| volume["claim"] == "golden/on-disk");
        same(paths, vec![on_disk.context("the volume")?["path"].clone()])
    })
}

fn a_backup_and_a_volume_archive_of_release_0_2_0_restore(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    unpack(&host)?;
    skiff_sys::tree::remove(host.home().join("disk"))?;
    host.skiff(["restore", &in_home(&host, "plain.backup")])
        .succeeds()?;
    up(&host)?;
    let recorded = recorded_volumes(&host)?;
    let volume = recorded.iter().find(|volume| volume["claim"] == "golden/on-disk");
    let name = volume
        .and_then(|volume| volume["name"].as_str())
        .context("the volume")?;
    host.skiff(["volume", "import", name, &in_home(&host, "volume.tar")])
        .succeeds()?;
    let content = run_with_claim(&host, "on-disk", "cat /data/link; stat -c %u:%g /data/owned")?;
    same(content.as_str(), "on-disk\n1000:1000\n")
}

fn the_units_of_release_0_2_0_are_recognized_and_their_commands_parse(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    unpack(&host)?;
    for unit in UNITS {
        let text = fs::read_to_string(host.home().join("units").join(unit))?;
        let command = text
            .lines()
            .find(|line| line.starts_with("Exec"))
            .context("the command")?;
        // The parser reports an unknown word before it reaches `--help`.
        let words: Vec<_> = command.split(' ').skip(1).chain(["--help"]).collect();
        ensure!(words.len() > 3, "{command}");
        has(&host.skiff(words.as_slice()).succeeds()?, &["Usage:"])?;
    }
    let installed = host.home().join(".config/systemd/user");
    fs::create_dir_all(host.home().join(".config/systemd"))?;
    fs::rename(host.home().join("units"), &installed)?;
    let plan = host.skiff("uninstall --dry-run").succeeds();
    // The units are removed, or `skiff down` would ask systemd to stop them.
    skiff_sys::tree::remove(installed)?;
    has(&plan?, &UNITS)
}
