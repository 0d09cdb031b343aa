//! Tests of the rules that policies produce in a small cluster.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use k8s_openapi::api::{
    core::v1::{Namespace, Pod},
    networking::v1::NetworkPolicy,
};
use kube::{Client, client::Body};
use serde_json::{Value, json};
use skiff_pod_network::policy::{AddressRange, Allow, PortRange, Rules};
use tokio::sync::{mpsc, oneshot};

use super::{
    PodEvent, Update, follow,
    resolver::Resolver,
    select::{PolicyPod, RuleInputs},
};

/// Returns a pod whose address is not in its status yet.
pub(super) fn pod(namespace: &str, name: &str, address: &str, port: u16) -> PolicyPod {
    let object = json!({
        "metadata": {"name": name, "namespace": namespace, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port}]}]},
    });
    let pod: Pod = serde_json::from_value(object).unwrap();
    PolicyPod::at(&pod, [address.parse().unwrap()])
}

pub(super) const DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

pub(super) fn resolver() -> Resolver {
    Resolver::new(DNS, Ipv4Addr::new(10, 0, 0, 0))
}

/// Returns the rules under one policy in the namespace `a`. Each of two namespaces has a local and a remote
/// pod.
fn rules(spec: Value) -> Rules {
    let own = [
        pod("a", "web", "10.0.0.2", 8080),
        pod("b", "web", "10.0.0.3", 8081),
    ];
    let others = [
        pod("a", "client", "10.0.1.2", 9090),
        pod("b", "other", "10.0.1.3", 8082),
    ];
    let namespaces: BTreeMap<String, Namespace> = ["a", "b"]
        .map(|name| {
            let object = json!({"metadata": {"name": name, "labels": {"team": name}}});
            (name.to_owned(), serde_json::from_value(object).unwrap())
        })
        .into();
    let policy: NetworkPolicy =
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "a"}, "spec": spec})).unwrap();
    let policies: BTreeMap<_, _> = [("a/p".to_owned(), policy.into())].into();
    let inputs = RuleInputs {
        policies: &policies,
        own: &own,
        others: &others.each_ref(),
        namespaces: &namespaces,
        resolver: &resolver(),
        classes: &BTreeMap::new(),
    };
    inputs.rules().all()
}

const WEB: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

fn hosts(addresses: &[[u8; 4]]) -> Option<Vec<AddressRange>> {
    let range = |address: &[u8; 4]| AddressRange {
        first: (*address).into(),
        last: (*address).into(),
    };
    Some(addresses.iter().map(range).collect())
}

fn ports(protocol: i32, first: u16, last: u16) -> Option<Vec<PortRange>> {
    Some(vec![PortRange {
        protocol: protocol as u8,
        first,
        last,
    }])
}

#[test]
fn a_policy_without_rules_isolates_the_pods_it_selects_in_its_namespace() {
    let rules = rules(json!({"podSelector": {}, "policyTypes": ["Ingress"]}));
    assert_eq!(rules.keys().collect::<Vec<_>>(), [&WEB]);
    assert_eq!(rules[&WEB].ingress, Some(Vec::new()));
    assert_eq!(rules[&WEB].egress, None);
}

#[test]
fn peers_are_pods_of_the_own_namespace_unless_others_are_selected() {
    let from = |peer: Value| {
        let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress"],
            "ingress": [{"from": [peer]}]});
        rules(spec)[&WEB].ingress.clone().unwrap()[0].others.clone()
    };
    assert_eq!(
        from(json!({"podSelector": {}})),
        hosts(&[[10, 0, 0, 2], [10, 0, 1, 2]])
    );
    assert_eq!(
        from(json!({"namespaceSelector": {"matchLabels": {"team": "b"}}})),
        hosts(&[[10, 0, 0, 3], [10, 0, 1, 3]])
    );
    let both = json!({"namespaceSelector": {"matchExpressions": [{"key": "team", "operator": "In", "values": ["b"]}]},
        "podSelector": {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["web"]}]}});
    assert_eq!(from(both), hosts(&[[10, 0, 1, 3]]));
    assert_eq!(
        from(json!({"podSelector": {"matchLabels": {"app": "nobody"}}})),
        Some(Vec::new())
    );
    let block = from(json!({"ipBlock": {"cidr": "192.168.0.0/16", "except": ["192.168.0.0/17"]}}));
    assert_eq!(
        block,
        Some(vec![AddressRange {
            first: [192, 168, 128, 0].into(),
            last: [192, 168, 255, 255].into()
        }])
    );
}

#[test]
fn a_named_port_is_that_of_the_receiving_pod() {
    let spec = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"ports": [{"port": "http"}, {"port": "nothing"}]}],
        "egress": [{"to": [{"namespaceSelector": {}}], "ports": [{"port": "http", "protocol": "TCP"}]}]});
    let rules = &rules(spec)[&WEB];
    assert_eq!(
        rules.ingress,
        Some(vec![Allow {
            others: None,
            ports: ports(libc::IPPROTO_TCP, 8080, 8080)
        }])
    );
    let egress = rules.egress.clone().unwrap();
    assert_eq!(egress.len(), 4, "each pod has it at another number");
    assert_eq!(
        egress[1],
        Allow {
            others: hosts(&[[10, 0, 0, 3]]),
            ports: ports(libc::IPPROTO_TCP, 8081, 8081)
        }
    );
}

#[test]
fn ranges_of_ports_and_other_protocols_are_taken_as_they_are() {
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"],
        "egress": [{"ports": [{"port": 5000, "endPort": 5010, "protocol": "UDP"}]}, {}]});
    assert_eq!(
        rules(spec)[&WEB].egress,
        Some(vec![
            Allow {
                others: None,
                ports: ports(libc::IPPROTO_UDP, 5000, 5010)
            },
            Allow {
                others: None,
                ports: None
            }
        ])
    );
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"],
        "egress": [{"to": [{"podSelector": {"matchLabels": {"app": "client"}}}], "ports": [{"port": 80, "protocol": "SCTP"}]}]});
    assert_eq!(
        rules(spec)[&WEB].egress,
        Some(vec![Allow {
            others: hosts(&[[10, 0, 1, 2]]),
            ports: ports(libc::IPPROTO_SCTP, 80, 80)
        }])
    );
}

#[test]
fn pods_that_have_ended_or_live_on_the_hosts_network_are_not_looked_at() {
    let facts = |spec: Value, phase: &str| {
        let object = json!({"metadata": {"name": "p", "namespace": "a"}, "spec": spec,
            "status": {"podIP": "10.0.0.9", "phase": phase}});
        PolicyPod::from_pod(&serde_json::from_value::<Pod>(object).unwrap())
    };
    let spec = json!({"nodeName": "n", "containers": []});
    assert!(facts(spec.clone(), "Running").is_some());
    assert!(facts(spec, "Succeeded").is_none());
    assert!(
        facts(
            json!({"nodeName": "n", "hostNetwork": true, "containers": []}),
            "Running"
        )
        .is_none()
    );
}

#[test]
fn a_pod_of_two_families_has_its_rules_in_both_and_is_meant_with_both() {
    let both = |name: &str, first: &str, second: &str| {
        let mut facts = pod("a", name, first, 8080);
        facts.addresses.push(second.parse().unwrap());
        facts
    };
    let pods = [
        both("web", "10.0.0.2", "fd00::2"),
        both("client", "10.0.0.3", "fd00::3"),
    ];
    let policy: NetworkPolicy =
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "a"}, "spec": {
        "podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress"],
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}},
            {"ipBlock": {"cidr": "2001:db8::/126", "except": ["2001:db8::/127"]}}]}]}}))
        .unwrap();
    let rules = RuleInputs {
        policies: &[("a/p".to_owned(), policy.into())].into(),
        own: &pods,
        others: &[],
        namespaces: &BTreeMap::new(),
        resolver: &resolver(),
        classes: &BTreeMap::new(),
    }
    .rules()
    .all();
    let web: Vec<IpAddr> = ["10.0.0.2", "fd00::2"].map(|text| text.parse().unwrap()).into();
    assert_eq!(rules.keys().copied().collect::<Vec<_>>(), web);
    assert_eq!(rules[&web[0]], rules[&web[1]]);
    let range = |first: &str, last: &str| AddressRange {
        first: first.parse().unwrap(),
        last: last.parse().unwrap(),
    };
    assert_eq!(
        rules[&web[0]].ingress.clone().unwrap()[0].others,
        Some(vec![
            range("10.0.0.3", "10.0.0.3"),
            range("2001:db8::2", "2001:db8::3"),
            range("fd00::3", "fd00::3")
        ])
    );
}

/// Simulates an API server with one policy, one pod in the namespace `a`, and no watch events.
fn api_with(policy: Value) -> Client {
    let answer = move |request: Request<Body>| {
        let is_watch = request.uri().query().unwrap_or_default().contains("watch=true");
        let item = match request.uri().path() {
            "/apis/networking.k8s.io/v1/networkpolicies" => policy.clone(),
            "/api/v1/namespaces/a/pods" => {
                json!({"metadata": {"name": "far", "namespace": "a", "labels": {"app": "far"}},
                "spec": {"nodeName": "m", "containers": []}, "status": {"podIP": "10.0.1.2"}})
            }
            other => panic!("no policy needs {other}"),
        };
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [item]});
        let body: BoxStream<'_, Result<_, Infallible>> = if is_watch {
            stream::pending().boxed()
        } else {
            stream::iter([Ok(Frame::data(Bytes::from(list.to_string())))]).boxed()
        };
        std::future::ready(Ok::<_, Infallible>(Response::new(StreamBody::new(body))))
    };
    Client::new(tower::service_fn(answer), "default")
}

/// Starts two local pods under a policy that isolates the first, with `kernel` as the result of applying
/// rules. Returns the replies to both pods, and the rules applied until then.
async fn start_two(kernel: Result<(), String>) -> ([Result<(), String>; 2], Vec<Rules>) {
    let api = api_with(json!({"metadata": {"name": "p", "namespace": "a"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"],
            "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "far"}}}]}]}}));
    let own = async || vec![pod("a", "web", "10.0.0.2", 80), pod("b", "web", "10.0.0.3", 80)];
    let (given, mut taken) = mpsc::unbounded_channel();
    let set = async |Update { rules, .. }| {
        given.send(rules).unwrap();
        kernel.clone().map_err(|operation| {
            let source = std::io::ErrorKind::Unsupported.into();
            std::sync::Arc::new(skiff_pod_network::Error { operation, source })
        })
    };
    let (sender, pod_events) = mpsc::unbounded_channel();
    let answers = ["10.0.0.2", "10.0.0.3"].map(|address| {
        let (answer, answered) = oneshot::channel();
        let _ = sender.send(PodEvent::Attached(address.parse().unwrap(), answer));
        answered
    });
    let [first, second] = answers;
    let stage: super::Stage = std::sync::Arc::new(|_| unreachable!("no namespace is slow"));
    let answers = tokio::select! {
        () = follow(super::Watches::new(api, "n", resolver(), Default::default()), own, stage, set, pod_events, Default::default(), None) => panic!("it ends"),
        answers = async { [first.await.unwrap(), second.await.unwrap()] } => answers,
    };
    taken.close();
    let mut all = Vec::new();
    while let Some(rules) = taken.recv().await {
        all.push(rules);
    }
    let answers = answers.map(|answer| answer.map_err(|error| error.operation.clone()));
    (answers, all)
}

#[tokio::test]
async fn a_pod_starts_when_its_rules_are_in_force_whatever_the_api_knows_of_it() {
    let (answers, given) = start_two(Ok(())).await;
    assert_eq!(answers, [Ok(()), Ok(())]);
    assert_eq!(given.len(), 1, "both at once: {given:?}");
    assert_eq!(given[0].keys().collect::<Vec<_>>(), [&WEB]);
    let others = hosts(&[[10, 0, 1, 2]]);
    let ports = None;
    assert_eq!(given[0][&WEB].ingress, Some(vec![Allow { others, ports }]));
}

#[tokio::test]
async fn only_pods_without_rules_start_when_the_kernel_refuses_them() {
    let refused = Err("no nftables".to_owned());
    let (answers, _) = start_two(refused.clone()).await;
    assert_eq!(answers, [refused, Ok(())]);
}
