//! Tests of the translation in parts.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use skiff_ingress::RouteTable;
use skiff_protocol::ingress::claims::{ANNOTATION, Claim, Record};

use super::*;

pub(super) fn update(
    shards: &mut Shards,
    all: &[Arc<Source>],
    secrets: &[(&str, SecretState)],
) -> Option<RouteTable> {
    let mut all = Vec::from_iter(all);
    crate::ingress::budget::enforce(&mut all);
    shards.assign(&all, "");
    let inputs = Inputs {
        services: &services(),
        secrets: &secrets
            .iter()
            .map(|(key, loaded)| ((*key).to_owned(), loaded.clone()))
            .collect(),
        classes: &BTreeMap::new(),
        cluster_domain: "",
    };
    shards.compare_secrets(inputs.secrets);
    shards.translate(inputs).map(|(table, _)| table)
}

fn random_ingress(number: usize, random: &mut StdRng) -> Arc<Source> {
    let [host, other] = [(); 2].map(|()| match random.random_range(0..60) {
        0 => String::new(),
        1 => "*.test".to_owned(),
        host => format!("h{host}.test"),
    });
    let path = ["/", "/a", "/a/.*"].choose(random).unwrap();
    let mut spec = site(&host, path);
    match random.random_range(0..6) {
        0 => spec["tls"] = json!([{"hosts": [other], "secretName": "s"}]),
        1 => spec["tls"] = json!([{"secretName": "s"}]),
        2 => spec["defaultBackend"] = backend("web", json!(80)),
        _ => {}
    }
    let name = [
        "x",
        "x",
        "use-regex",
        "canary",
        "ssl-redirect",
        "auth-url",
        "auth-tls-secret",
    ]
    .choose(random)
    .unwrap();
    let mut late = Record::default();
    if random.random() {
        late.insert(Claim::Host(&host), number as i64);
        late.insert(Claim::Prefix(&host, path), number as i64);
    }
    let annotations =
        json!({format!("nginx.ingress.kubernetes.io/{name}"): "true", ANNOTATION: late.to_string()});
    let key = format!("{}/i{number}", ["a", "b"].choose(random).unwrap());
    Arc::new(annotated(&key, 2000 + number as u32, annotations, spec))
}

#[test]
fn shards_give_the_table_of_a_whole_translation() {
    let secrets = ["a/s", "b/s"].map(|key| (key, SecretState::Valid(certificate("*.test").into())));
    let by_host = |mut table: RouteTable| {
        table.routes.sort_by_key(|route| route.host.clone());
        table.certificates.sort_by_key(|(host, _)| host.clone());
        table
    };
    let random = &mut StdRng::seed_from_u64(1);
    let mut shards = Shards::default();
    let mut all: Vec<_> = (0..40).map(|number| random_ingress(number, random)).collect();
    for step in 0..300 {
        let number = random.random_range(0..all.len());
        all[number] = random_ingress(number, random);
        let whole = plan(
            &all.iter().map(|one| Source::clone(one)).collect::<Vec<_>>(),
            &secrets,
        );
        assert!(
            by_host(update(&mut shards, &all, &secrets).unwrap()) == by_host(whole.table),
            "step {step}"
        );
    }
}

#[test]
fn a_change_keeps_other_routes_and_new_endpoints_translate_nothing() {
    let one = |number, path| {
        Arc::new(ingress(
            &format!("a/i{number}"),
            2020,
            site(&format!("h{number}.test"), path),
        ))
    };
    let mut shards = Shards::default();
    let mut all = Vec::from_iter((0..100).map(|number| one(number, "/")));
    let before = update(&mut shards, &all, &[]).unwrap();
    all[7] = one(7, "/new");
    let after = update(&mut shards, &all, &[]).unwrap();
    assert_eq!(
        before
            .routes
            .iter()
            .zip(&after.routes)
            .filter(|(old, new)| Arc::ptr_eq(old, new))
            .count(),
        99
    );
    assert!(update(&mut shards, &all, &[]).is_none());

    let mut groups = Groups::default();
    let mut changed = services();
    groups.observe(services());
    let Some(ResolvedService::Ports(ports)) = changed.get_mut("a/web").and_then(Arc::get_mut) else {
        panic!("a/web has ports");
    };
    ports[0].1.backends.clear();
    changed.insert("b/web".to_owned(), Arc::new(ResolvedService::Missing));
    assert_eq!(groups.observe(changed), ["b/web"]);
}
