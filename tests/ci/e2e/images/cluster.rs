//! `skiff image import` on several nodes.

use std::fs;

use anyhow::Result;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Lan, Namespace, User, eventually, run, shell_pod};

use super::{build, corrupt, fails_to_pull, join, runs, start, stored};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_tag_means_one_digest_on_every_node,
        an_image_outlives_its_holders,
        a_full_disk_takes_only_the_replaced_images_that_nothing_names,
        containers_restart_without_the_tag_and_without_a_server;
}

const APP: &str = "example.test/app:v1";

fn a_tag_means_one_digest_on_every_node(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, nodes) = start::<3>(&lan, user, &[])?;
    let ns = server.namespace()?;
    let laptop = lan.host(user)?;
    let import =
        |version| Ok::<_, anyhow::Error>(format!("image import --name {APP} {}", build(&server, version)?));
    let everywhere = |version| nodes.iter().try_for_each(|node| runs(&ns, node, APP, version));
    has(
        &server.skiff(import("one")?).stderr,
        &[" MB", "from host-2, host-3"],
    )?;
    everywhere("one")?;

    let kubeconfig = laptop.home().join("kubeconfig");
    fs::write(
        &kubeconfig,
        server
            .skiff(["kubeconfig", "--server", &server.url()])
            .succeeds()?,
    )?;
    let from_laptop = |words: &str| run(laptop.skiff_command(words)?.env("KUBECONFIG", &kubeconfig));
    let second = import("two")?;
    let third = import("three")?;
    let sent = from_laptop(&second)?;
    same(
        (sent.stderr.contains(" MB"), sent.succeeds()?),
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
        &nodes[2].skiff("image list").succeeds()?,
        &["host-2,host-3", "(replaced)", "<local>"],
    )?;
    run(nodes[0].skiff_command(&*second)?.env("KUBECONFIG", &kubeconfig))?.succeeds()?;
    runs(&ns, &nodes[2], APP, "two")?;

    let delete = |words: &str| from_laptop(&format!("image {words} --kubeconfig {}", kubeconfig.display()));
    let layers = || {
        nodes
            .iter()
            .map(|node| Ok(stored(node, "layers")?.len()))
            .sum::<Result<usize>>()
    };
    has(&delete("prune")?.succeeds()?, &["images: 2"])?;
    same((layers()?, stored(&nodes[1], "blobs/pushed")?.len()), (6, 4))?;
    has(
        &from_laptop(&format!("image remove {APP}"))?.fails(1)?,
        &["--kubeconfig"],
    )?;
    let users = name_digests(&ns, &fs::read_to_string(server.home().join("two/index.json"))?)?;
    delete(&format!("remove {APP}"))?.succeeds()?;
    fails_to_pull(&ns, &nodes[0], APP, "example.test")?;
    // Each of these users alone keeps the image from being pruned.
    for (user, next) in [(&users[0], Some(&users[1])), (&users[1], None)] {
        delete("prune")?.succeeds()?;
        same(stored(&nodes[1], "blobs/pushed")?.len(), 4)?;
        next.into_iter().try_for_each(|next| {
            ns.kubectl_with_input("create -f -", next.to_string())
                .succeeds()
                .map(drop)
        })?;
        ns.kubectl_with_input("delete -f -", user.to_string())
            .succeeds()?;
    }
    delete("prune")?.succeeds()?;
    same((layers()?, stored(&nodes[1], "blobs/pushed")?.len()), (0, 0))
}

/// Returns a custom resource and a PodTemplate that have this text in them, and creates the first.
fn name_digests(ns: &Namespace<'_>, text: &str) -> Result<[Value; 2]> {
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "apps.example.test"},
        "spec": {"group": "example.test", "scope": "Namespaced", "names": {"kind": "App", "plural": "apps"}, "versions": [version]}});
    let metadata = json!({"name": "user", "annotations": {"images": text}});
    let custom = json!({"apiVersion": "example.test/v1", "kind": "App", "metadata": metadata});
    let template = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata,
        "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}});
    ns.kubectl_with_input("create -f -", definition.to_string())
        .succeeds()?;
    eventually("the kind", || {
        ns.kubectl_with_input("create -f -", custom.to_string())
            .succeeds()
    })?;
    Ok([custom, template])
}

fn a_full_disk_takes_only_the_replaced_images_that_nothing_names(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [node]) = start(&lan, user, &[])?;
    let ns = server.namespace()?;
    let kubeconfig = node.home().join("kubeconfig");
    let admin = server.skiff(["kubeconfig", "--server", &server.url()]);
    fs::write(&kubeconfig, admin.succeeds()?)?;
    for version in ["replaced", "named", "tagged"] {
        let import = format!("image import --name {APP} {}", build(&server, version)?);
        run(node.skiff_command(&*import)?.env("KUBECONFIG", &kubeconfig))?.succeeds()?;
    }
    let users = name_digests(&ns, &fs::read_to_string(server.home().join("named/index.json"))?)?;
    // The images share a layer. Each has another, and as blobs also a manifest and a config.
    let has_images = |count: usize| {
        let found = (
            stored(&node, "layers")?.len(),
            stored(&node, "blobs/pushed")?.len(),
        );
        same(found, (1 + count, 1 + 3 * count))
    };
    let restart_agent = |thresholds: &str| {
        node.end("agent", Signal::TERM)?;
        let words = vec!["agent".to_owned(), format!("--eviction-hard={thresholds}")];
        node.start([words, node.node_options()].concat())
    };
    has_images(3)?;
    restart_agent("nodefs.available<1Ei")?;
    eventually("the replaced image to go", || has_images(2))?;
    has(&server.skiff("image list").succeeds()?, &["(replaced)"])?;
    ns.kubectl_with_input("delete -f -", users[0].to_string())
        .succeeds()?;
    eventually("the named image to go", || has_images(1))?;
    restart_agent("")?;
    runs(&ns, &node, APP, "tagged")
}

fn an_image_outlives_its_holders(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [first]) = start(&lan, user, &[])?;
    // The tag `latest` has the policy Always.
    let ns = server.namespace()?;
    let image = "example.test/app";
    let import = ["image", "import", "--name", image, &build(&server, "one")?];
    server.skiff(import).succeeds()?;
    let listed = |nodes| {
        eventually("the copies", || {
            has(&server.skiff("image list").succeeds()?, &[nodes])
        })
    };
    let second = join(&lan, &server, &[])?;
    listed("host-2,host-3\n")?;

    first.end("agent", Signal::KILL)?;
    let lost = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    server
        .kubectl(["patch", "node", first.name(), "--subresource=status", "-p", lost])
        .succeeds()?;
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
    runs(&ns, &second, image, "one")?;
    same(stored(&second, "blobs/pushed")?.len(), 0)?;
    server.skiff(import).succeeds()?;
    same(stored(&second, "blobs/pushed")?.len(), 4)
}

fn containers_restart_without_the_tag_and_without_a_server(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [node]) = start(&lan, user, &[])?;
    let ns = server.namespace()?;
    let layout = build(&server, "one")?;
    for name in ["removed", "offline"] {
        let image = format!("example.test/{name}");
        server
            .skiff(["image", "import", "--name", &image, &layout])
            .succeeds()?;
        let script = format!("echo >>/home/{name}; until rm /home/{name}.exit 2>&-; do sleep 0.1; done");
        let mut pod = shell_pod(name, &image, &script);
        pod["spec"]["restartPolicy"] = "Always".into();
        pod["spec"]["volumes"] = json!([{"name": "home", "hostPath": {"path": node.home()}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "home", "mountPath": "/home"}]);
        ns.apply(&[pod])?;
        ns.wait_ready(name)?;
    }
    let restarts = |name: &str| {
        fs::write(node.home().join(format!("{name}.exit")), "")?;
        eventually("the restart", || same(fs::read(node.home().join(name))?.len(), 2))
    };
    server.skiff("image remove example.test/removed").succeeds()?;
    server.skiff("image prune --all").succeeds()?;
    restarts("removed")?;
    server.signal("server", Signal::STOP)?;
    restarts("offline").and(server.signal("server", Signal::CONT))
}
