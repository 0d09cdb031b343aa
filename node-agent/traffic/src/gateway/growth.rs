//! A Gateway with its routes and their endpoints costs a node what its size suggests.

use std::{io, net::SocketAddr, pin::pin, sync::Arc};

use futures::{StreamExt as _, future::BoxFuture};
use serde_json::{Value, json};
use skiff_gateway::{Kind, Resolver};
use skiff_growth::{
    gateway::{object, scenario},
    sample,
};
use skiff_ingress::{Config, Connector, Proxy, Reach};
use skiff_netns_proxy::{Backend, remote::Connection};
use tokio::sync::watch;

use super::{backends::Uses, stream::Batch, tables::Tables, udp};

struct Nowhere;

impl Connector for Nowhere {
    fn connect(&self, _: SocketAddr, _: Reach) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move { unreachable!("nothing is dialled") })
    }
}

fn proxy() -> Proxy {
    Proxy::new(Config::default(), Arc::new(Nowhere))
}

/// Returns the lines that a server sends to a new node for these objects.
async fn lines(objects: &[Value]) -> Vec<String> {
    let mut resolver = Resolver::new(false, None);
    for object in objects {
        let kind = Kind::ALL.into_iter().find(|kind| object["kind"] == kind.name());
        let json = object.to_string().into();
        resolver.set(kind.unwrap(), json, true).unwrap();
    }
    let resolution = resolver.resolve("2026-01-01T00:00:00Z");
    let (_sender, resolutions) = watch::channel(Some(Arc::new(resolution)));
    let mut feed = pin!(skiff_gateway::feed(resolutions));
    let mut lines = Vec::new();
    loop {
        let line = String::from_utf8(feed.next().await.unwrap().into()).unwrap();
        if Batch::default().add(&line).unwrap() {
            return lines;
        }
        lines.push(line);
    }
}

fn batch(lines: &[String]) -> Batch {
    let mut batch = Batch::default();
    for line in lines {
        batch.add(line).unwrap();
    }
    batch
}

#[test]
fn a_gateway_with_its_routes_costs_what_its_size_suggests() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _entered = runtime.enter();
    let mut has_served = false;
    let scenario = scenario(10).grow_only(sample("Service"), &["spec.ports"]);
    scenario.check(|objects, meter| {
        let lines = runtime.block_on(lines(objects.stored()));
        let batch = meter.measure("read", || batch(&lines));
        let proxy = proxy();
        let mut tables = Tables::default();
        meter.measure("translate", || tables.update(batch, &proxy, &mut Uses::default()));
        meter.measure("publish", || tables.publish());
        has_served |= !meter.measure("sites", || tables.sites()).is_empty();
    });
    assert!(has_served);
}

#[tokio::test]
async fn the_udp_listeners_of_a_namespace_share_a_budget_of_endpoints() {
    let mut service = sample("Service");
    service["spec"]["ports"] = json!([{"port": 53, "protocol": "UDP"}]);
    let endpoint = |number: u16| Backend {
        address: ([10, 0, 0, 1], number).into(),
        terminating: number.is_multiple_of(2),
    };
    let endpoints = Vec::from_iter((0..2000).map(endpoint));
    for (listeners, backends, expected) in [(2, 2, 2000), (64, 16, udp::MAX_ENDPOINTS / 64 / 16)] {
        let listener = |index| json!({"name": format!("l{index}"), "port": 2000 + index, "protocol": "UDP"});
        let all = Vec::from_iter((0..listeners).map(listener));
        let rule = json!({"backendRefs": vec![json!({"name": "shared", "port": 53}); backends]});
        let objects = [
            object("Gateway", json!({"gatewayClassName": "skiff", "listeners": all})),
            object(
                "UDPRoute",
                json!({"parentRefs": [{"name": "shared"}], "rules": [rule]}),
            ),
            service.clone(),
        ];
        let mut tables = Tables::default();
        tables.update(batch(&lines(&objects).await), &proxy(), &mut Uses::default());
        let groups = udp::groups(&tables, |_, _| &endpoints);
        let lists = Vec::from_iter(groups.values().flatten().map(|(_, list)| list));
        assert_eq!(lists.len(), listeners * backends);
        assert!(lists.iter().all(|list| list.len() == expected));
        let has_terminating = lists.iter().copied().flatten().any(|backend| backend.terminating);
        assert_eq!(has_terminating, expected == endpoints.len());
    }
}
