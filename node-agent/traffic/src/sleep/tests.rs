use std::{
    convert::Infallible,
    future::{pending, ready},
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use futures::future::join_all;
use http::{Request, Response};
use kube::{Client, client::Body};
use serde_json::{Value, from_value, json};
use skiff_netns_proxy::{Config, Dialer, Handover, hold::HoldError, netns::Namespace};
use skiff_protocol::sleep::{Activity, Demand, IGNORE_NAMESPACES, SLEEP_AFTER, WAKE_TIMEOUT};

use super::*;

struct Here(Arc<Namespace>);

impl Dialer for Here {
    fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
        Arc::clone(&self.0)
    }
}

struct Node {
    proxy: Arc<Proxy>,
    sleepers: Sleepers,
}

impl Node {
    fn new() -> Self {
        let host = Namespace::current("test").unwrap();
        let node = Arc::clone(&host);
        let dialer = Arc::new(Here(Arc::clone(&host)));
        let proxy = Proxy::start(Config {
            node,
            host,
            dialer,
            translator: None,
            handover: Handover::default(),
        });
        Self {
            proxy: Arc::new(proxy.unwrap()),
            sleepers: Sleepers::default(),
        }
    }

    /// Applies a Service whose UID is its name.
    fn apply(&self, name: &str, slices: &[&EndpointSlice]) {
        let annotations = json!({SLEEP_AFTER: "1m", WAKE_TIMEOUT: "2s", IGNORE_NAMESPACES: "ops"});
        let service = from_value(json!({"metadata": {"uid": name, "annotations": annotations}})).unwrap();
        self.sleepers.prepare(&self.proxy, name, Some(&service), slices);
        self.sleepers.note_applied(name, slices);
    }

    async fn ask(&self, expected: Option<&str>, routes: impl Future<Output = ()>) -> Activity {
        let asked = [("n/web".to_owned(), expected.map(str::to_owned))].into();
        activity::report(&self.sleepers, &self.proxy, &asked, routes)
            .await
            .remove("n/web")
            .unwrap()
    }

    /// Holds a client until it is refused.
    async fn hold(&self, name: &str, client: u32) -> HoldError {
        let mut visit = self
            .proxy
            .gate(name)
            .enter(80, address(client), Via::ClusterAddress);
        loop {
            if let Err(error) = visit.wait(false).await {
                return error;
            }
        }
    }

    /// Answers demands with a status and a reply, or never. `answer` also gets the number of earlier
    /// requests.
    fn serve(&self, answer: fn(Demand, usize) -> Option<(u16, &'static str)>) -> Arc<AtomicUsize> {
        let requests = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&requests);
        let server = tower::service_fn(move |request: Request<Body>| {
            let earlier = counter.fetch_add(1, SeqCst);
            async move {
                let body = request.into_body().collect_bytes().await.unwrap();
                let Some((status, reply)) = answer(serde_json::from_slice(&body).unwrap(), earlier) else {
                    return pending().await;
                };
                let body = json!({"verdict": reply, "message": ""}).to_string().into_bytes();
                Ok::<_, Infallible>(Response::builder().status(status).body(Body::from(body)).unwrap())
            }
        });
        tokio::spawn(demands::run(Arc::clone(&self.proxy), Client::new(server, "")));
        requests
    }
}

fn address(client: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + client).into()
}

fn slice(id: &str, pods: &[&str]) -> EndpointSlice {
    let endpoints: Value = pods
        .iter()
        .map(|pod| json!({"addresses": [], "targetRef": {"name": pod}}))
        .collect();
    let slice = json!({"metadata": {"annotations": {WITHDRAWAL: id}}, "endpoints": endpoints, "ports": [{"port": 8080}]});
    from_value(slice).unwrap()
}

#[test]
fn the_condition_outranks_the_annotation() {
    for (after, protocol, reason, expected) in [
        ("1m", "TCP", None, true),
        ("1m", "UDP", None, false),
        ("soon", "TCP", None, false),
        ("1m", "TCP", Some("Unsupported"), false),
        ("", "TCP", Some("Waking"), true),
    ] {
        let conditions = reason.map(|reason| json!([{"type": CONDITION, "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z"}]));
        let service = json!({"metadata": {"annotations": {SLEEP_AFTER: after}},
            "spec": {"ports": [{"protocol": protocol}]}, "status": {"conditions": conditions}});
        assert_eq!(
            settings(&from_value(service.clone()).unwrap()).is_some(),
            expected,
            "{service}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_opts_out_while_it_wakes_holds_clients_until_it_has_an_endpoint() {
    for (reason, holds) in [("Waking", true), ("Stopped", false)] {
        let node = Node::new();
        let is_held_after = async |conditions: Value, pods: &[&str]| {
            let service =
                from_value(json!({"metadata": {"uid": "u"}, "status": {"conditions": conditions}})).unwrap();
            let slices = [&slice("", pods)];
            node.sleepers
                .prepare(&node.proxy, "n/web", Some(&service), &slices);
            node.sleepers.note_applied("n/web", &slices);
            let mut visit = node
                .proxy
                .gate("n/web")
                .enter(80, address(1), Via::ClusterAddress);
            visit.wait(false).await.is_ok()
        };
        let conditions =
            json!([{"type": CONDITION, "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
        assert!(is_held_after(conditions.clone(), &[]).await);
        assert_eq!(is_held_after(Value::Null, &[]).await, holds);
        assert!(!is_held_after(Value::Null, &["web-0"]).await);

        assert!(is_held_after(conditions, &[]).await);
        assert_eq!(is_held_after(Value::Null, &[]).await, holds);
        tokio::time::sleep(super::SLICE_LAG * 2).await;
        assert_eq!(node.sleepers.stale().len(), usize::from(holds));
        assert!(!is_held_after(Value::Null, &[]).await, "no pod became ready");
    }
}

#[tokio::test(start_paused = true)]
async fn a_withdrawal_is_reported_once_every_slice_and_path_has_it() {
    let node = Node::new();
    let withdrawn = slice("b", &[]);
    for other in [slice("a", &[]), slice("b", &["web-0"]), EndpointSlice::default()] {
        node.apply("n/web", &[&withdrawn, &other]);
        assert_eq!(node.ask(Some("b"), ready(())).await.withdrawal, None);
    }
    let (awaited, ()) = tokio::join!(node.ask(Some("b"), ready(())), async {
        node.apply("n/web", &[&withdrawn])
    });
    assert_eq!(awaited.withdrawal.as_deref(), Some("b"));
    assert_eq!(node.ask(Some("b"), pending()).await.withdrawal, None);
    let restored = async { node.apply("n/web", &[&slice("", &["web-0"])]) };
    assert_eq!(node.ask(Some("b"), restored).await.withdrawal, None);
}

#[tokio::test]
async fn a_port_forward_to_an_endpoint_is_activity_also_during_a_withdrawal() {
    let node = Node::new();
    node.apply("n/web", &[&slice("", &["web-0"])]);
    node.apply("n/web", &[&slice("a", &[])]);
    for (namespace, port, counts) in [("n", 8080, true), ("n", 9090, false), ("m", 8080, false)] {
        let _guards = node.sleepers.keep_awake(namespace, "web-0", port);
        assert_eq!(node.ask(None, ready(())).await.idle_millis.is_none(), counts);
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_is_excluded_while_a_pod_of_an_excluded_namespace_has_it() {
    let node = Node::new();
    node.apply("n/web", &[]);
    for (addresses, expected) in [
        (Some(vec![address(1)]), HoldError::NotHeld),
        (None, HoldError::TimedOut),
    ] {
        node.sleepers.note_pod("uid", "ops", addresses);
        node.sleepers.outdated.notified().await;
        node.sleepers
            .stale()
            .iter()
            .for_each(|name| node.apply(name, &[]));
        assert_eq!(node.hold("n/web", 1).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_demand_outlasts_failures_and_is_repeated_while_held() {
    let node = Node::new();
    node.apply("n/web", &[]);
    node.serve(|_, earlier| Some([(404, ""), (503, ""), (200, "hold"), (200, "unavailable")][earlier]));
    assert_eq!(node.hold("n/web", 1).await, HoldError::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_crowd_shares_requests_but_no_denial() {
    let node = Node::new();
    node.apply("n/web", &[]);
    let requests = node.serve(|_, earlier| Some((200, if earlier < 3 { "denied" } else { "unavailable" })));
    let outcomes = join_all((0..1000).map(|client| node.hold("n/web", client))).await;
    let count = |wanted| outcomes.iter().filter(|outcome| **outcome == wanted).count();
    assert_eq!(
        (count(HoldError::Denied), count(HoldError::Unavailable)),
        (3, 997)
    );
    assert!(requests.load(SeqCst) < 50, "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_flood_does_not_delay_another_service() {
    let node = Node::new();
    node.apply("n/web", &[]);
    node.apply("n/db", &[]);
    node.serve(|demand, _| (demand.name == "db").then_some((200, "denied")));
    let flood = join_all((0..1000).map(|client| node.hold("n/web", client)));
    assert_eq!(tokio::join!(flood, node.hold("n/db", 1)).1, HoldError::Denied);
}
