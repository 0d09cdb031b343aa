//! Tests which traffic counts as use of a Service.

use anyhow::{Result, ensure};
use rustix::process::Signal;
use skiff_tests::{Lan, Role, eventually};

use super::{
    app::{App, SLEEP_AFTER},
    site::Site,
    together,
};
use crate::{has, same};

pub fn an_open_connection_prevents_sleep(site: &Site) -> Result<()> {
    together(0..2, |node| {
        let app = App::new(site)?.start()?;
        let route = app.by_cluster_ip(node)?;
        // The proxy may carry the connection that wakes. On the pod's own node, the kernel forwards the next.
        let waker = route.connect()?;
        app.wait_state("Awake")?;
        app.ns.wait_rolled_out("web")?;
        let silent = route.connect()?;
        let pod = route.get_on(waker)?;
        app.is_unmoved_by(|| App::new(site)?.with(SLEEP_AFTER, "2s").start().map(drop))?;
        same(route.get_on(silent)?, pod)?;
        app.wait_asleep()
    })
}

pub fn probes_and_monitors_do_not_count(site: &Site) -> Result<()> {
    let outside = Lan::GATEWAY.to_string();
    let exclusions = [
        ("namespaces", "default"),
        ("sources", &outside),
        ("paths", "/index.html"),
        ("user-agents", "kuma"),
    ];
    together(exclusions, |(kind, value)| {
        // The idle time is longer than the period of the readiness probe.
        let app = App::new(site)?
            .with(SLEEP_AFTER, "1500ms")
            .with(&format!("skiff.dev/sleep-ignore-{kind}"), value)
            .start()?;
        let (user, monitors) = match kind {
            "namespaces" => (
                app.by_node_port(0)?,
                [app.by_cluster_ip(0)?, app.by_cluster_ip(1)?],
            ),
            "sources" => (app.by_cluster_ip(0)?, [app.by_node_port(0)?, app.by_ingress(1)]),
            _ => (app.by_cluster_ip(0)?, [app.by_ingress(0), app.by_ingress(1)]),
        };
        let check = |number: usize| {
            let route = &monitors[number];
            has(
                &route.exchange(route.connect()?, "/index.html", "Uptime-Kuma/1")?,
                &["Hello from"],
            )
        };
        let visit = user.connect()?;
        eventually("the monitors to be served", || (0..2).try_for_each(check))?;
        user.get_on(visit)?;
        eventually(&format!("sleep despite the ignored {kind}"), || {
            same([0, 1].map(|number| check(number).is_ok()), [false; 2])
        })?;
        app.wait_asleep()?;
        app.is_unmoved_by(|| {
            ensure!(
                check(0).is_err() && check(1).is_err(),
                "ignored {kind} were served"
            );
            Ok(())
        })
    })
}

/// This scenario stops an agent, so it runs alone.
pub fn a_silent_node_prevents_sleep(site: &Site) -> Result<()> {
    let app = App::new(site)?.start()?;
    let route = app.by_cluster_ip(1)?;
    let agents = site.nodes[0].processes_with(Role::Agent);
    let visit = route.connect()?;
    agents.iter().for_each(|agent| agent.signal(Signal::STOP));
    let outcome = route.get_on(visit).and_then(|pod| {
        app.wait_state("Blocked")?;
        has(
            &app.ns
                .kubectl("get service web -o jsonpath={.status}")
                .succeeds()?,
            &[site.nodes[0].name()],
        )?;
        same(route.get()?, pod)
    });
    agents.iter().for_each(|agent| agent.signal(Signal::CONT));
    outcome.and_then(|()| app.wait_asleep())
}
