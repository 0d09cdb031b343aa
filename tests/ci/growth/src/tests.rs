//! Plants flaws in drivers, and requires the harness to report exactly those.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::{Meter, Objects, Report, Scenario, sample, samples};

fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    let list = object.pointer(pointer).and_then(Value::as_array);
    list.map_or(&[], Vec::as_slice)
}

fn growths(lines: &[String]) -> Vec<&str> {
    lines
        .iter()
        .map(|line| line.split(": ").next().unwrap())
        .collect()
}

fn service_report(driver: impl Fn(&Value)) -> Report {
    let scenario = Scenario::new(0).grow_only(sample("Service"), &["spec"]);
    scenario.report("all", |objects, meter| {
        meter.measure("plan", || driver(&objects.stored()[0]));
    })
}

#[test]
fn sorting_and_copying_once_are_proportional() {
    let report = service_report(|service| {
        let ports = items(service, "/spec/ports").iter();
        let names: BTreeSet<_> = ports.map(|port| port["name"].as_str()).collect();
        std::hint::black_box((names, service.to_string()));
    });
    assert_eq!(report.to_string(), "10 proportional, 0 unread, 0 exclusive");
}

#[test]
fn a_copy_of_one_list_for_each_item_of_another_is_caught() {
    let report = service_report(|service| {
        for _ in items(service, "/spec/ports") {
            let ranges = items(service, "/spec/loadBalancerSourceRanges");
            std::hint::black_box(vec![[0u8; 32]; ranges.len()]);
        }
    });
    assert_eq!(
        growths(&report.costly),
        ["Service.spec.loadBalancerSourceRanges,Service.spec.ports"]
    );
}

#[test]
fn a_quadratic_search_that_allocates_nothing_is_caught() {
    let report = service_report(|service| {
        let ports = items(service, "/spec/ports").iter();
        let names: Vec<_> = ports.filter_map(|port| port["name"].as_str()).collect();
        assert!(names.iter().all(|name| names.contains(name)));
    });
    assert_eq!(growths(&report.costly), ["Service.spec.ports"]);
    assert!(!report.costly[0].contains("bytes"), "{report}");
}

#[test]
fn a_quadratic_loop_over_numbers_is_caught_if_blocks_are_counted() {
    let report = service_report(|service| {
        let count = items(service, "/spec/ports").len();
        for step in 0..count * count {
            std::hint::black_box(step);
        }
    });
    let counts_blocks = option_env!("RUSTC_WORKSPACE_WRAPPER").is_some_and(|w| w.ends_with("count-blocks"));
    assert_eq!(report.costly.len(), usize::from(counts_blocks), "{report}");
}

/// Copies the ConfigMap's value for each item of the pod's volume, up to a limit.
fn copy_files(objects: &Objects, meter: &mut Meter, max_bytes: usize) {
    let [pod, config_map] = objects.stored() else {
        panic!("the scenario has two objects");
    };
    let value = config_map["data"]["shared"].as_str().unwrap();
    let files = items(pod, "/spec/volumes/0/configMap/items").len();
    if files * value.len() > max_bytes {
        meter.stop_at_limit("too many bytes");
        return;
    }
    meter.measure("files", || {
        (0..files).for_each(|_| drop(std::hint::black_box(value.to_owned())));
    });
}

#[test]
fn a_product_across_a_reference_is_caught_unless_a_limit_bounds_it() {
    let scenario = Scenario::new(0)
        .grow_only(sample("Pod"), &["spec.volumes.configMap"])
        .grow_only(sample("ConfigMap"), &["data"]);
    let pair = ["Pod.spec.volumes.configMap.items,ConfigMap.data:length"];
    let run = |max_bytes| scenario.report("all", |objects, meter| copy_files(objects, meter, max_bytes));
    assert_eq!(growths(&run(usize::MAX).costly), pair);
    assert_eq!(growths(&run(4 << 30).costly), pair);
    let bounded = run(16 << 20);
    assert_eq!(
        (growths(&bounded.limited), bounded.costly.len()),
        (pair.into(), 0)
    );
}

#[test]
fn a_limit_of_admission_excuses_a_quadratic_cost() {
    let scenario = Scenario::new(0).grow_only(sample("EndpointSlice"), &["endpoints"]);
    let report = scenario.report("EndpointSlice.endpoints", |objects, meter| {
        let count = items(&objects.stored()[0], "/endpoints").len();
        meter.measure("plan", || vec![1u8; 8 * count * count]);
    });
    assert_eq!(growths(&report.limited), ["EndpointSlice.endpoints"]);
    assert!(report.limited[0].contains("at most 1000 items"), "{report}");
}

#[test]
#[should_panic(expected = "INVALID Service.spec.ports: spec.ports")]
fn a_growth_that_validation_refuses_fails_the_test() {
    Scenario::new(1)
        .grow_only(sample("Service"), &["spec.ports"])
        .item("Service.spec.ports", json!({"name": "$name", "port": 81}))
        .check(|objects, meter| drop(meter.measure("copy", || objects.stored().to_vec())));
}

#[test]
fn every_list_of_every_sample_can_be_grown() {
    let mut invalid = BTreeSet::new();
    for object in samples() {
        let text = |field: &str| object[field].as_str().unwrap();
        let scenario = Scenario::new(0).grow(object.clone());
        for list in crate::lists::for_kind(text("apiVersion"), text("kind")) {
            if let Err(refusal) = scenario.build(&[(&list, 2)]) {
                invalid.insert(format!("{}: {refusal:?}", list.name));
            }
        }
    }
    assert!(invalid.is_empty(), "{invalid:#?}");
}
