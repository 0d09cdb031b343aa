//! Tests of the memory budget of a namespace.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use skiff_protocol::ingress::nginx::PREFIX;

use super::{shards::update, *};
use crate::ingress::budget::{self, NAMESPACE_BYTES};

fn served(all: &[Arc<Source>]) -> Vec<&Arc<Source>> {
    let mut all: Vec<_> = all.iter().collect();
    budget::enforce(&mut all);
    all.retain(|ingress| ingress.exceeded.is_none());
    all
}

#[test]
fn five_thousand_usual_ingresses_with_tls_and_a_rewrite_fit_one_namespace() {
    let annotations = json!({
        format!("{PREFIX}rewrite-target"): "/$2",
        format!("{PREFIX}auth-url"): "http://oauth2-proxy.auth.svc.cluster.local/oauth2/auth",
        format!("{PREFIX}whitelist-source-range"): "10.0.0.0/8,".repeat(20) + "192.0.2.0/24",
    });
    let one = |number| {
        let host = format!("customer-{number}.shops.example.test");
        let mut spec = site(&host, "/storefront/api(/|$)(.*)");
        spec["tls"] = json!([{"secretName": "s", "hosts": [host]}]);
        Arc::new(annotated(
            &format!("a/i{number}"),
            2020,
            annotations.clone(),
            spec,
        ))
    };
    assert_eq!(served(&Vec::from_iter((0..5000).map(one))).len(), 5000);
}

/// The debugging form of a route has each text that it holds, so its length grows with whatever the
/// translation copies.
#[test]
fn the_cost_of_a_generated_ingress_covers_the_texts_of_its_routes() {
    const COPIED: &str = "permanent-redirect temporal-redirect app-root rewrite-target x-forwarded-prefix
        session-cookie-name session-cookie-path session-cookie-domain cors-allow-methods";
    let random = &mut StdRng::seed_from_u64(1);
    for _ in 0..100 {
        let mut long = |start: &str| start.to_owned() + &"a".repeat(*[1, 200, 4000].choose(random).unwrap());
        let mut annotations =
            json!({format!("{PREFIX}affinity"): "cookie", format!("{PREFIX}enable-cors"): "true"});
        for name in COPIED.split_ascii_whitespace() {
            annotations[format!("{PREFIX}{name}")] =
                json!(long(if name.ends_with("name") { "" } else { "/" }));
        }
        let path = long("/");
        let rules = (0..random.random_range(1..20)).map(|number| {
            if random.random() {
                site(&format!("h{number}.test"), &path)["rules"][0].clone()
            } else {
                json!({"host": format!("h{number}.test")})
            }
        });
        let spec = json!({"rules": rules.collect::<Vec<_>>(), "defaultBackend": backend("web", json!(80))});
        let source = annotated("a/site", 2020, annotations, spec);
        let cost = source.cost.plain;
        let held = format!("{:?}", plan(&[source], &[]).table.routes).len();
        assert!(held <= cost, "{held} > {cost}");
    }
}

#[test]
fn a_namespace_over_its_budget_loses_its_newest_ingresses_and_opens_nothing() {
    let large = |number: u32| {
        let rules = (0..1000).map(|host| json!({"host": format!("{host}.i{number}")}));
        let spec = json!({"rules": rules.collect::<Vec<_>>(), "defaultBackend": backend("gone", json!(80))});
        let mut annotations = json!({});
        for name in [
            "permanent-redirect",
            "temporal-redirect",
            "x-forwarded-prefix",
            "session-cookie-path",
        ] {
            annotations[format!("{PREFIX}{name}")] = json!("/".repeat(4000));
        }
        Arc::new(annotated(
            &format!("a/large{number}"),
            2030 - number,
            annotations,
            spec,
        ))
    };
    let mut all: Vec<_> = (0..10).map(large).collect();
    let fitting = NAMESPACE_BYTES / all[0].cost.plain;
    let names: Vec<_> = served(&all).iter().map(|ingress| ingress.key()).collect();
    assert_eq!(
        names,
        Vec::from_iter((10 - fitting..10).map(|number| format!("a/large{number}")))
    );

    // The open Ingress is small enough to fit, but it leads to the Service of a protected one that does not.
    let paths = vec![("Prefix", "/admin", backend("web", json!(80))); 1000];
    let ranges = json!({format!("{PREFIX}whitelist-source-range"): "10.0.0.0/8,".repeat(400)});
    all.extend(
        [
            annotated(
                "a/protected",
                2040,
                ranges,
                json!({"rules": [rule("a.test", &paths)]}),
            ),
            ingress("a/rest", 2041, site("a.test", "/")),
            ingress("b/site", 2050, site("b.test", "/")),
        ]
        .map(Arc::new),
    );
    all.insert(
        0,
        Arc::new(ingress(
            "a/filler",
            2000,
            json!({"rules": vec![json!({"host": "f.test"}); 1000]}),
        )),
    );
    let mut shards = Shards::default();
    let table = update(&mut shards, &all, &[]).unwrap();
    let groups = |owner: &str| {
        let routes = table.routes.iter().filter(|route| route.owner == owner);
        routes.map(|route| group(route)).collect::<Vec<_>>()
    };
    assert_eq!(
        ["a/protected", "a/rest", "b/site"].map(groups),
        [vec![], vec![""], vec!["b/web:80"]]
    );
    assert!(
        shards
            .plans()
            .flat_map(problems)
            .any(|event| event == "a/protected TooLarge")
    );
    assert!(update(&mut shards, &all, &[]).is_none());
}
