//! A server's data directory as release 0.1.0 left it (`tests/golden/record`), and state files that cannot be
//! read.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use rustix::process::Signal;
use skiff_tests::{Host, Lan, User, eventually};

use super::{golden, inventory::Inventory};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        the_data_directory_of_release_0_1_0_opens_whole,
        a_snapshot_of_release_0_1_0_restores,
        unreadable_state_files_are_refused_and_kept,
        servers_and_agents_join_with_a_token_file;
}

/// Unpacks the golden archive into the host's home, and moves its data directory into place.
fn unpack(host: &Host) -> Result<()> {
    let mut tar = host.user().command("tar")?;
    tar.args(["-xz", "--no-same-owner", "-C"]).arg(host.home());
    skiff_tests::run_with_input(&mut tar, &fs::read(golden("v1/server.tar.gz"))?)?.succeeds()?;
    Ok(fs::rename(host.home().join("data"), host.data_dir())?)
}

fn has_the_recorded_objects(host: &Host) -> Result<()> {
    let recorded = Inventory::parse(&fs::read_to_string(host.home().join("objects.json"))?)?;
    recorded.survives_in(&Inventory::take(host)?)?;
    eventually("the old claim to be protected", || {
        let finalizers = host.kubectl("get pvc data -n golden -o jsonpath={.metadata.finalizers}");
        has(&finalizers.succeeds()?, &["kubernetes.io/pvc-protection"])
    })?;
    has(
        &host.kubectl("get configmap deleted -n golden").fails(1)?,
        &["not found"],
    )
}

fn the_data_directory_of_release_0_1_0_opens_whole(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    unpack(&server)?;
    server.serve("")?;
    has_the_recorded_objects(&server)?;
    same(
        server.skiff("token").succeeds()?,
        fs::read_to_string(server.home().join("join-token"))?,
    )?;
    let reader = "auth can-i list configmaps -n golden --as system:serviceaccount:golden:reader";
    same(server.kubectl(reader).succeeds()?.trim(), "yes")?;
    let same_port = "create service nodeport other --tcp 80 --node-port 31234";
    has(&server.kubectl(same_port).fails(1)?, &["already allocated"])?;

    // The ranges come from cluster.json, and the unfinished key rotation is still there.
    node.join(&server, "")?;
    server.wait_node(node.name(), "to get a pod range", |node| {
        node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_deref()) == Some("10.200.0.0/24")
    })?;
    has(&server.skiff("server rotate-keys").fails(1)?, &["--finish"])?;
    server.skiff("server rotate-keys --finish --force").succeeds()?;

    // The ID of the member that was removed is not reused.
    let second = lan.host(user)?;
    second.serve([
        "--join",
        &server.url(),
        "--token",
        server.skiff("token --server").succeeds()?.trim(),
    ])?;
    has(
        &second.skiff("server list -o json").succeeds()?,
        &["\"id\": 1", "\"id\": 3"],
    )
}

fn a_snapshot_of_release_0_1_0_restores(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    unpack(&server)?;
    fs::rename(server.data_dir().join("store"), server.home().join("store"))?;
    let snapshot = server.home().join("snapshot").display().to_string();
    server.skiff(["snapshot", "restore", &snapshot]).succeeds()?;
    server.serve("")?;
    has_the_recorded_objects(&server)
}

/// Checks that each command refuses a corrupt and a newer `file` and leaves it unchanged. Then restores the
/// file.
fn refuses(host: &Host, file: &Path, commands: &[&str]) -> Result<()> {
    let original = fs::read(file)?;
    let name = file.display().to_string();
    let cases = [
        (&original[..original.len() / 2], "is corrupt"),
        (b"", "is corrupt"),
        (br#"{"version":99}"#, "use the newer skiff release"),
    ];
    for (content, reason) in cases {
        fs::write(file, content)?;
        for command in commands {
            has(&host.skiff(*command).fails(1)?, &[&name, reason])?;
            same(&fs::read(file)?[..], content).with_context(|| format!("{name} after `skiff {command}`"))?;
        }
    }
    Ok(fs::write(file, original)?)
}

fn unreadable_state_files_are_refused_and_kept(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    unpack(&server)?;
    let data = server.data_dir();
    refuses(&server, &data.join("cluster.json"), &["server", "up"])?;
    refuses(&server, &data.join("member.json"), &["server"])?;
    refuses(&server, &data.join("pki/former.json"), &["server"])?;
    server.serve("")?;
    has_the_recorded_objects(&server)?;

    node.join(&server, "")?;
    node.end("agent", Signal::TERM)?;
    let rejoin = format!(
        "agent --join {} --token {}",
        server.url(),
        server.skiff("token").succeeds()?
    );
    let settings = node.data_dir().join("cluster.json");
    refuses(&node, &settings, &["agent", &rejoin])?;
    // Dropping the host checks that `skiff down --purge` works all the same.
    Ok(fs::write(settings, "corrupt")?)
}

fn servers_and_agents_join_with_a_token_file(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let first = lan.host(user)?;
    let second = lan.host(user)?;
    first.serve("")?;
    let file = second.home().join("token");
    let join = format!("--join {} --token-file {}", first.url(), file.display());
    has(
        &second.skiff(format!("agent {join}")).fails(1)?,
        &["read the join token from", "No such file"],
    )?;
    has(
        &second.skiff(["agent", "--join", &first.url()]).fails(2)?,
        &["--token-file"],
    )?;

    fs::write(&file, first.skiff("token --server").succeeds()?)?;
    second.serve(join.as_str())?;
    fs::write(&file, first.skiff("token").succeeds()?)?;
    second.start(format!("agent {join} {}", second.node_options().join(" ")))?;
    first.wait_nodes_ready(&[&second])?;

    // The file is needed only to join.
    fs::remove_file(&file)?;
    second.end("server", Signal::TERM)?;
    second.serve(join.as_str())
}
