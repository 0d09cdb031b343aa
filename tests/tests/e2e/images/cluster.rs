//! `skiff image import` on several nodes.

use std::fs;

use anyhow::Result;
use rustix::process::Signal;
use skiff_tests::{Lan, User, eventually, run};

use super::{build, corrupt, fails_to_pull, join, runs, start, stored};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_tag_means_one_digest_on_every_node,
        an_image_outlives_its_holders;
}

const APP: &str = "example.test/app:v1";

fn a_tag_means_one_digest_on_every_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, nodes) = start::<3>(&lan, user, &[])?;
    let (ns, laptop) = (server.namespace()?, lan.host(user)?);
    let import =
        |version| Ok::<_, anyhow::Error>(format!("image import --name {APP} {}", build(&server, version)?));
    let everywhere = |version| nodes.iter().try_for_each(|node| runs(&ns, node, APP, version));
    has(
        &server.skiff(import("one")?).stderr,
        &[" MB", "kept on host-2, host-3"],
    )?;
    everywhere("one")?;

    let kubeconfig = laptop.home().join("kubeconfig");
    fs::write(
        &kubeconfig,
        server.skiff(["kubeconfig", "--server", &server.url()]).ok()?,
    )?;
    let from_laptop = |words: &str| run(laptop.skiff_command(words)?.env("KUBECONFIG", &kubeconfig));
    let (second, third) = (import("two")?, import("three")?);
    let sent = from_laptop(&second)?;
    same(
        (sent.stderr.contains(" MB"), sent.ok()?),
        (false, format!("imported {APP}\n")),
    )?;
    same(laptop.data_dir().join("agent").exists(), false)?;
    everywhere("two")?;

    // A worker changes only itself, until the next push.
    let own = nodes[2].data_dir().join("node.kubeconfig");
    has(
        &nodes[2]
            .skiff(format!("{third} --kubeconfig {}", own.display()))
            .fails(1)?,
        &["a node's credentials"],
    )?;
    has(&nodes[2].skiff(&*third).stderr, &["stays on this machine"])?;
    runs(&ns, &nodes[2], APP, "three")?;
    runs(&ns, &nodes[0], APP, "two")?;
    has(
        &nodes[2].skiff("image list").ok()?,
        &["host-2,host-3", "(replaced)", "<local>"],
    )?;
    from_laptop(&second)?.ok()?;
    runs(&ns, &nodes[2], APP, "two")?;

    let layers = || {
        nodes
            .iter()
            .map(|node| Ok(stored(node, "layers")?.len()))
            .sum::<Result<usize>>()
    };
    has(&from_laptop("image prune")?.ok()?, &["images: 2"])?;
    same((layers()?, stored(&nodes[1], "blobs/pushed")?.len()), (6, 4))?;
    from_laptop(&format!("image remove {APP}"))?.ok()?;
    fails_to_pull(&ns, &nodes[0], APP, "example.test")?;
    from_laptop("image prune")?.ok()?;
    same((layers()?, stored(&nodes[1], "blobs/pushed")?.len()), (0, 0))
}

fn an_image_outlives_its_holders(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [first]) = start(&lan, user, &[])?;
    // The tag `latest` has the policy Always.
    let (ns, image) = (server.namespace()?, "example.test/app");
    server
        .skiff(["image", "import", "--name", image, &build(&server, "one")?])
        .ok()?;
    let listed = |nodes| eventually("the copies", || has(&server.skiff("image list").ok()?, &[nodes]));
    let second = join(&lan, &server, &[])?;
    listed("host-2,host-3\n")?;

    first.end("agent", Signal::KILL)?;
    let lost = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    server
        .kubectl(["patch", "node", first.name(), "--subresource=status", "-p", lost])
        .ok()?;
    has(
        &server.skiff("status").stdout,
        &["is at risk: the only copy is on host-3"],
    )?;

    // This node reaches the holder only through the server.
    let third = lan.host(user)?;
    third.link().part_from(second.link())?;
    third.join(&server, "")?;
    listed("host-3,host-4\n")?;
    corrupt(&second, "blobs/pushed")?;
    runs(&ns, &second, image, "one")
}
