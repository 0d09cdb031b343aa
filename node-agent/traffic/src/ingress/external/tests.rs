//! Tests of the address checks, with a simulated DNS. Nothing is dialled.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde_json::{Value, from_value, json};
use skiff_ingress::{BackendGroup, Reach};
use skiff_netns_proxy::Backend;
use tokio::time::{Instant, timeout};

use super::{groups::MAX_GROUPS, restrictions::Fault, *};
use crate::services::subscription::ResolvedService;

const OUTSIDE: &str = "203.0.113.7";

fn addresses(texts: &str) -> BTreeSet<IpAddr> {
    texts
        .split_whitespace()
        .map(|text| text.parse().unwrap())
        .collect()
}

/// Returns the restrictions of a cluster in which the namespace `a` has policies with these specs.
fn restrictions(specs: &[Value]) -> Restrictions {
    let mut egress = HashMap::<_, Egress>::new();
    for spec in specs {
        let policy = from_value(json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec})).unwrap();
        if let Some(policy) = Policy::new(policy) {
            egress.entry("a".to_owned()).or_default().add(&Arc::new(policy));
        }
    }
    Restrictions {
        hosts: addresses("192.0.2.1 2001:db8::1"),
        pod_ranges: vec![
            "10.42.0.0/16,fd42::/56".parse().unwrap(),
            "10.50.0.0/16".parse().unwrap(),
        ],
        service_ranges: vec!["10.43.0.0/16".parse().unwrap()],
        egress,
    }
}

/// Returns the spec of an egress policy for all pods.
fn for_all(rules: Value) -> Value {
    json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": rules})
}

fn name(host: &str) -> ExternalName {
    ExternalName {
        namespace: "a".into(),
        host: host.into(),
        port: 80,
        protocol: BackendProtocol::Http1,
        purpose: Purpose::Backend,
    }
}

/// Returns a Service whose port 80 leads to port 8080 of these addresses.
fn service(endpoints: &str) -> ResolvedService {
    let backends = addresses(endpoints).into_iter().map(|address| Backend {
        address: (address, 8080).into(),
        terminating: false,
    });
    let group = BackendGroup {
        backends: backends.collect(),
        ..BackendGroup::default()
    };
    ResolvedService::Ports(vec![(
        from_value(json!({"port": 80, "targetPort": 8080})).unwrap(),
        group,
    )])
}

fn dialled(group: BackendGroup) -> String {
    let all = group.backends.iter().map(|backend| backend.address.to_string());
    all.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_name_leads_to_no_node_pod_or_cluster_ip() {
    let hosts = "127.0.0.1 127.9.9.9 0.0.0.0 :: ::1 ::ffff:127.0.0.1 ::127.0.0.1 169.254.169.254 fe80::1 100.100.100.200 fd00:ec2::254 \
                 192.0.2.1 ::ffff:192.0.2.1 2001:db8::1";
    let cluster = "10.42.1.2 ::ffff:10.42.1.2 fd42::5 10.50.0.2 10.43.0.1";
    let result = |answer: &str| {
        restrictions(&[])
            .outside(&name("x"), &addresses(answer))
            .map(dialled)
    };
    for (texts, fault) in [(hosts, Fault::Host), (cluster, Fault::Cluster)] {
        for text in texts.split_whitespace() {
            assert_eq!(result(text), Err(fault.clone()), "{text}");
        }
    }
    assert_eq!(
        result(&format!("{hosts} {cluster} {OUTSIDE}")),
        Ok(format!("{OUTSIDE}:80"))
    );
    assert_eq!(result(""), Err(Fault::NotResolved));
}

#[test]
fn the_name_of_a_service_leads_to_its_endpoints_except_those_on_a_node() {
    let result = |service| {
        restrictions(&[])
            .service(&name("x"), "b/web", &service)
            .map(dialled)
    };
    assert_eq!(
        result(service("10.42.1.2 192.0.2.1")),
        Ok("10.42.1.2:8080".into())
    );
    assert_eq!(result(service("192.0.2.1")), Err(Fault::Host));
    assert_eq!(result(service("10.43.0.1")), Err(Fault::Cluster));
    assert_eq!(
        result(ResolvedService::Restricted("x".into())),
        Err(Fault::Restricted)
    );
    assert_eq!(
        result(ResolvedService::ExternalName("x".into(), vec![])),
        Err(Fault::Chained)
    );
    assert_eq!(result(ResolvedService::Ports(vec![])), Err(Fault::NoService));
}

#[test]
fn the_proxy_goes_only_where_every_pod_of_the_namespace_may() {
    let to = |peer: Value| for_all(json!([{"to": [peer]}]));
    let on = |port: Value| for_all(json!([{"ports": [port]}]));
    let of_app = |rules: Value| json!({"podSelector": {"matchLabels": {"app": "x"}}, "policyTypes": ["Egress"], "egress": rules});
    let named = |name: &str| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    let unlabelled = json!({"matchExpressions": [{"key": "private", "operator": "DoesNotExist"}]});
    // Whether port 80 of an outside address, and port 8080 of the pods of `b`, may be dialled.
    for (specs, expected) in [
        (
            vec![json!({"podSelector": {}, "policyTypes": ["Ingress"]})],
            [true, true],
        ),
        (vec![for_all(json!([]))], [false, false]),
        (vec![for_all(json!([])), for_all(json!([{}]))], [true, true]),
        (vec![for_all(json!([])), of_app(json!([{}]))], [false, false]),
        (vec![of_app(json!([])), for_all(json!([{}]))], [true, true]),
        (vec![of_app(json!([{}]))], [true, true]),
        (vec![of_app(json!([{}])), of_app(json!([]))], [false, false]),
        (
            vec![to(json!({"ipBlock": {"cidr": "203.0.113.0/24"}}))],
            [true, false],
        ),
        (
            vec![to(
                json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["203.0.113.0/28"]}}),
            )],
            [false, false],
        ),
        (vec![to(json!({"namespaceSelector": {}}))], [false, true]),
        (vec![to(json!({"namespaceSelector": named("b")}))], [false, true]),
        (vec![to(json!({"namespaceSelector": named("c")}))], [false, false]),
        (vec![to(json!({"namespaceSelector": unlabelled}))], [false, false]),
        (
            vec![to(json!({"namespaceSelector": {}, "podSelector": unlabelled}))],
            [false, false],
        ),
        (vec![to(json!({"podSelector": {}}))], [false, false]),
        (vec![on(json!({"port": 80}))], [true, false]),
        (vec![on(json!({"port": 8000, "endPort": 9000}))], [false, true]),
        (vec![on(json!({"protocol": "UDP"}))], [false, false]),
        (vec![on(json!({"port": "http"}))], [false, false]),
        (vec![for_all(vec![json!({}); 1000].into())], [false, false]),
    ] {
        let restrictions = restrictions(&specs);
        let name = name("x");
        let outside = restrictions.outside(&name, &addresses(OUTSIDE));
        let [awake, asleep] =
            ["10.42.1.2", ""].map(|pods| restrictions.service(&name, "b/web", &service(pods)));
        assert_eq!([outside.is_ok(), awake.is_ok()], expected, "{specs:?}");
        assert_eq!(asleep.is_ok(), awake.is_ok(), "{specs:?}");
    }
}

/// The groups of some names, and the answer that every lookup gets.
struct Fixture {
    groups: ExternalGroups,
    answer: Arc<Mutex<BTreeSet<IpAddr>>>,
    services: Services,
}

impl Fixture {
    fn new(hosts: &[&str]) -> Self {
        let answer = Arc::new(Mutex::new(addresses(OUTSIDE)));
        let shared = Arc::clone(&answer);
        let lookups = Lookups::new(Arc::new(move |_| shared.lock().clone()));
        let mut groups = ExternalGroups::new("cluster.local".into(), lookups);
        let names: BTreeMap<_, _> = hosts
            .iter()
            .map(|host| ((*host).to_owned(), name(host)))
            .collect();
        groups.replace(names.iter().collect());
        groups.restrict(Some(restrictions(&[])));
        Self {
            groups,
            answer,
            services: Services::new(),
        }
    }

    /// Returns the addresses of each group that has changed.
    fn update(&mut self) -> Vec<String> {
        let changed = self.groups.update(&self.services).into_iter();
        changed.map(|(_, group, _)| dialled(group)).collect()
    }

    async fn resolve_to(&mut self, answer: &str) -> Vec<String> {
        *self.answer.lock() = addresses(answer);
        timeout(Duration::from_secs(400), self.groups.answered())
            .await
            .unwrap();
        self.update()
    }
}

#[tokio::test(start_paused = true)]
async fn every_new_answer_and_restriction_is_checked_again() {
    const HOST: &str = "nas.example.test";
    let mut fixture = Fixture::new(&[HOST]);
    let open = [format!("{OUTSIDE}:80")];
    assert_eq!(fixture.update(), [""]);
    assert!(!fixture.groups.are_settled());
    assert_eq!(fixture.resolve_to(OUTSIDE).await, open);
    assert!(fixture.groups.are_settled() && fixture.update().is_empty());

    assert_eq!(fixture.resolve_to("127.0.0.1").await, [""]);
    assert_eq!(fixture.groups.fault(HOST), Some(Fault::Host));
    assert_eq!(fixture.resolve_to(OUTSIDE).await, open);

    let mut with_new_node = restrictions(&[]);
    with_new_node.hosts.extend(addresses(OUTSIDE));
    for closing in [
        None,
        Some(with_new_node),
        Some(restrictions(&[for_all(json!([]))])),
    ] {
        fixture.groups.restrict(closing);
        assert_eq!(fixture.update(), [""]);
        fixture.groups.restrict(Some(restrictions(&[])));
        assert_eq!(fixture.update(), open);
    }

    let outage = Instant::now();
    assert_eq!(fixture.resolve_to("").await, [""]);
    assert!(outage.elapsed() >= Duration::from_secs(300));
}

#[tokio::test(start_paused = true)]
async fn only_a_short_name_without_a_service_is_looked_up() {
    let mut fixture = Fixture::new(&["web.b", "web.b.svc.cluster.local."]);
    assert_eq!(Vec::from_iter(fixture.groups.services()), ["b/web"; 2]);
    assert_eq!(fixture.update(), ["", ""]);
    fixture
        .services
        .insert("b/web".into(), Arc::new(service("10.42.1.2")));
    assert_eq!(fixture.update(), ["10.42.1.2:8080"; 2]);
    fixture
        .services
        .insert("b/web".into(), Arc::new(ResolvedService::Missing));
    assert_eq!(fixture.update(), ["", ""]);
    assert_eq!(fixture.resolve_to(OUTSIDE).await, [format!("{OUTSIDE}:80")]);
    assert_eq!(
        fixture.groups.fault("web.b.svc.cluster.local."),
        Some(Fault::NoService)
    );
}

#[tokio::test(start_paused = true)]
async fn the_names_of_a_namespace_are_limited() {
    let hosts = Vec::from_iter((0..=MAX_GROUPS).map(|number| format!("{number:03}.b.svc")));
    let mut fixture = Fixture::new(&Vec::from_iter(hosts.iter().map(String::as_str)));
    fixture.update();
    assert_eq!(fixture.groups.services().count(), MAX_GROUPS);
    assert_eq!(fixture.groups.fault(&hosts[MAX_GROUPS]), Some(Fault::TooMany));
    assert_eq!(fixture.groups.replace(BTreeMap::new()), hosts);
}

#[test]
fn a_further_address_of_another_machine_is_refused_like_its_listed_one() {
    let node = KnownNode {
        listed: Vec::from_iter(addresses("192.0.2.2")),
        notice: from_value(json!({"addresses": ["198.51.100.2"]})).unwrap(),
    };
    let restrictions = Restrictions {
        hosts: machine_addresses(&[node]),
        ..restrictions(&[])
    };
    let fault = |address| restrictions.outside(&name("nas.test"), &addresses(address)).err();
    assert_eq!(fault("192.0.2.2"), Some(Fault::Host));
    assert_eq!(fault("198.51.100.2"), Some(Fault::Host));
    assert_eq!(fault(OUTSIDE), None);
}

fn auth_server(host: &str) -> ExternalName {
    ExternalName {
        purpose: Purpose::AuthServer,
        ..name(host)
    }
}

#[test]
fn an_authentication_server_may_be_at_a_node_and_obeys_egress_policies() {
    let server = auth_server("x");
    let result = |specs: &[Value], address: &str| {
        restrictions(specs)
            .outside(&server, &addresses(address))
            .map(dialled)
    };
    assert_eq!(result(&[], "192.0.2.1"), Ok("192.0.2.1:80".into()));
    assert_eq!(result(&[], "127.0.0.1"), Err(Fault::Host));
    assert_eq!(result(&[], "10.42.1.2"), Err(Fault::Cluster));

    let rule = json!({"to": [{"ipBlock": {"cidr": "203.0.113.7/32"}}], "ports": [{"port": 80}]});
    let remedy = format!("add the egress rule {rule} to NetworkPolicy p");
    assert_eq!(result(&[for_all(json!([]))], OUTSIDE), Err(Fault::Egress(remedy)));
    assert!(result(&[for_all(json!([rule]))], OUTSIDE).is_ok());
}

#[tokio::test(start_paused = true)]
async fn only_a_service_of_the_own_namespace_is_dialled_as_the_controller() {
    for (name, expected) in [
        (name("web.a.svc"), Reach::Own),
        (name("web.b.svc"), Reach::Foreign),
        (auth_server("web.b.svc"), Reach::ForeignAuth),
    ] {
        let mut fixture = Fixture::new(&[]);
        fixture.groups.replace([(&name.host, &name)].into());
        assert_eq!(fixture.groups.update(&fixture.services)[0].2, expected);
    }
}
