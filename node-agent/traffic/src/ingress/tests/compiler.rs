//! Tests that regular expressions are compiled in slices, apart from the translation.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use skiff_ingress::Pattern;
use skiff_protocol::ingress::nginx::PREFIX;

use super::{shards::update, *};

fn costly_ingress(key: &str, random: &mut StdRng) -> Arc<Source> {
    let mut rule = || {
        let paths = Vec::from_iter(
            (0..random.random_range(1..20)).map(|_| format!("/{}a{{2}}", random.random::<u32>())),
        );
        let paths = Vec::from_iter(
            paths
                .iter()
                .map(|path| ("Prefix", &**path, backend("web", json!(80)))),
        );
        rule(
            ["", "*.test", "one.test", "two.test"].choose(random).unwrap(),
            &paths,
        )
    };
    let spec = json!({"rules": [rule(), rule()]});
    let annotations = match random.random_range(0..6) {
        0 => json!({format!("{PREFIX}use-regex"): "true"}),
        1 => json!({format!("{PREFIX}rewrite-target"): "/$1"}),
        2 => json!({format!("{PREFIX}canary"): "true", format!("{PREFIX}canary-by-header"): "x",
            format!("{PREFIX}canary-by-header-pattern"): "a{3}"}),
        _ => json!({}),
    };
    Arc::new(annotated(key, 2020, annotations, spec))
}

#[test]
fn a_translation_compiles_nothing_and_a_light_namespace_never_waits() {
    let most = Pattern::SLICE.div_ceil(Pattern::cost("{"));
    for seed in 0..10 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut compiler = Compiler::default();
        let mut shards = Shards::default();
        let mut all = BTreeMap::new();
        let mut ever = Vec::<Arc<Source>>::new();
        let mut waits = 0;
        compiler.advance(&[]);
        for step in 0.. {
            let key = format!("a/i{}", random.random_range(0..5));
            match random.random_range(0..4) {
                _ if step >= 60 => {}
                0 => {
                    all.remove(&key);
                }
                1 => {
                    let ingress = costly_ingress(&key, random);
                    ever.push(Arc::clone(&ingress));
                    all.insert(key, ingress);
                }
                _ => {}
            }
            let annotations = json!({format!("{PREFIX}use-regex"): "true"});
            let light = Arc::new(annotated(
                "b/web",
                2020,
                annotations,
                site("b.example", &format!("/{step}.*")),
            ));
            all.insert(light.key(), Arc::clone(&light));

            let compiled = || ever.iter().map(|ingress| ingress.patterns.count()).sum::<usize>();
            let before = compiled();
            let ready = compiler.advance(&Vec::from_iter(all.values())).to_vec();
            let prepared = compiled();
            update(&mut shards, &ready, &[]);
            assert!(
                prepared <= before + most && compiled() == prepared,
                "seed {seed}, step {step}"
            );
            assert!(
                Arc::ptr_eq(ready.last().unwrap(), &light),
                "seed {seed}, step {step}"
            );
            if compiler.is_busy() {
                waits += 1;
                continue;
            }
            assert!(
                ready.iter().map(Arc::as_ptr).eq(all.values().map(Arc::as_ptr)),
                "seed {seed}, step {step}"
            );
            if step >= 60 {
                break;
            }
        }
        assert!(waits > 0, "seed {seed}");
    }
}

#[test]
fn an_ingress_that_loses_its_room_frees_its_expressions() {
    let with_paths = |key, year, count| {
        let paths = vec![("Prefix", "/a{2}", backend("web", json!(80))); count];
        let annotations = json!({format!("{PREFIX}use-regex"): "true"});
        Arc::new(annotated(
            key,
            year,
            annotations,
            json!({"rules": [rule("a.test", &paths)]}),
        ))
    };
    let newer = with_paths("a/newer", 2021, 600);
    let older = with_paths("a/older", 2020, 600);
    let mut compiler = Compiler::default();
    compiler.advance(&[&newer]);
    assert!(Arc::ptr_eq(&compiler.advance(&[&newer, &older])[0], &newer));
    assert_eq!(newer.patterns.count(), 1, "it still serves");
    while compiler.is_busy() {
        compiler.advance(&[&newer, &older]);
    }
    assert_eq!([newer, older].map(|ingress| ingress.patterns.count()), [0, 1]);
}

#[test]
fn edits_divide_the_budget_as_a_first_list_does() {
    let random = &mut StdRng::seed_from_u64(1);
    let mut compiler = Compiler::default();
    let mut all = BTreeMap::new();
    let mut refusals = 0;
    for _ in 0..300 {
        let key = format!(
            "{}/i{}",
            ["a", "b"].choose(random).unwrap(),
            random.random_range(0..4)
        );
        let mut ingress = annotated(&key, 2020, json!({}), site("a.test", "/"));
        ingress.cost.plain = random.random_range(1..28 << 20);
        all.insert(key, Arc::new(ingress));
        let wanted = Vec::from_iter(all.values());
        let served = |ready: &[Arc<Source>]| Vec::from_iter(ready.iter().map(Arc::as_ptr));
        let expected = served(Compiler::default().advance(&wanted));
        assert_eq!(served(compiler.advance(&wanted)), expected);
        refusals += usize::from(!wanted.iter().map(|one| Arc::as_ptr(one)).eq(expected));
    }
    assert!((30..270).contains(&refusals), "{refusals}");
}
