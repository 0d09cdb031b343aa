//! Runs `examples/front-door`.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Result, ensure};
use skiff_tests::{Host, Lan, User, eventually, run};

use super::pebble::{EXAMPLE, Pebble};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: the_example_fails_no_request_while_both_nodes_are_upgraded;
}

/// Requests per connection, so that the load has both new and reused ones.
const BATCH: usize = 10;
const MIN_REQUESTS_PER_NODE: usize = 200;

fn deploy(server: &Host) -> Result<()> {
    // The script builds the archive, and the cluster's own user imports it.
    let script = format!("{EXAMPLE}/../hello-image.sh");
    let archive = format!("{}/hello.tar", server.home().display());
    server
        .run(
            "sh",
            [
                "-c",
                r#"to=$1; skiff() { cp "$3" "$to"; }; . "$0""#,
                &script,
                &archive,
            ],
        )?
        .succeeds()?;
    server.skiff(["image", "import", &archive]).succeeds()?;
    server.kubectl(["apply", "-f", EXAMPLE]).succeeds()?;
    server
        .kubectl("-n front-door wait deployment --all --for=condition=Available --timeout=60s")
        .succeeds()
        .map(drop)
}

fn the_example_fails_no_request_while_both_nodes_are_upgraded(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let near = lan.host(user)?;
    let far = lan.host(user)?;
    let nodes = [&near, &far];
    let pebble = Pebble::start(&lan, &far, "")?;
    nodes.iter().try_for_each(|node| node.install_current())?;
    near.up([near.node_options(), pebble.options.clone()].concat())
        .succeeds()?;
    far.join_monitored(&near, "")?;
    near.wait_nodes_ready(&nodes)?;
    deploy(&near)?;

    let visit = |node: &Host, words: &str| {
        let options = format!(
            "-fsS --fail-early --noproxy * --max-time 30 --cacert {} --connect-to ::{}: {words}",
            pebble.root,
            node.address()
        );
        run(lan.switch().command("curl").args(options.split(' ')))?.succeeds()
    };
    let batch = format!("-b session=demo -H X-User:mallory https://shop.test:8443/?[1-{BATCH}]");
    for node in nodes {
        eventually("both versions over HTTPS", || {
            has(&visit(node, &batch)?, &["v1", "v2"])
        })?;
        has(
            &visit(node, "-i http://shop.test:8080/a?b")?,
            &[" 308 ", "https://shop.test:8443/a?b"],
        )?;
        // The requests are enough to reach the canary, which must be guarded too.
        same(
            visit(node, "-i https://shop.test:8443/?[1-40]")?
                .matches("HTTP/2 302")
                .count(),
            40,
        )?;
        has(
            &visit(node, "-L -b /dev/null http://shop.test:8080/")?,
            &["Hello alice"],
        )?;
    }

    let is_upgraded = AtomicBool::new(false);
    let load = |node| -> Result<String> {
        let mut answers = String::new();
        while !is_upgraded.load(Ordering::Relaxed) || answers.lines().count() < MIN_REQUESTS_PER_NODE {
            for version in ["--http1.1", "--http2"] {
                let bodies = visit(node, &format!("{version} {batch}"))?;
                same(bodies.matches("Hello alice, this is v").count(), BATCH)?;
                answers += &bodies;
            }
        }
        Ok(answers)
    };
    let answers: String = thread::scope(|scope| {
        let clients = nodes.map(|node| scope.spawn(move || load(node)));
        let upgraded = nodes.iter().try_for_each(|node| node.upgrade());
        is_upgraded.store(true, Ordering::Relaxed);
        upgraded.and_then(|()| {
            clients
                .into_iter()
                .map(|client| client.join().expect("a client"))
                .collect()
        })
    })?;
    let canary = answers.matches("v2").count();
    let all = answers.lines().count();
    ensure!(
        (3..=18).contains(&(100 * canary / all)),
        "the canary got {canary} of {all} requests"
    );
    Ok(())
}
