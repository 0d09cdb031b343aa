//! The cost of a resolution, as the lists of a Gateway, its routes and their backends grow.

use skiff_growth::{gateway::scenario, sample};

use crate::{Kind, Resolver};

const NOW: &str = "2026-01-01T00:00:00Z";

#[test]
fn a_resolution_costs_what_its_objects_suggest() {
    scenario(40)
        .grow_only(sample("Service"), &["spec.ports"])
        .check(|objects, meter| {
            let mut resolver = Resolver::new(false, None);
            for object in objects.stored() {
                let kind = Kind::ALL
                    .into_iter()
                    .find(|kind| object["kind"] == kind.name())
                    .unwrap();
                let json = object.to_string().into();
                meter.measure("parse", || resolver.set(kind, json, true)).unwrap();
            }
            let resolution = meter.measure("resolve", || resolver.resolve(NOW));
            assert_eq!(resolution.gateways.len(), 1);
            meter.measure("status", || {
                resolution.gateway_updates(&resolution.gateways[0], &[], None, NOW)
            });
        });
}
