use std::collections::BTreeSet;

use skiff_schema::Type;

use super::*;

/// Adds the fields of a type and of all types within it.
fn collect(ty: Type, fields: &mut BTreeSet<(&'static str, &'static str)>) {
    for member in ty.members() {
        if fields.insert((ty.name(), member.name))
            && let Some(inner) = member.of
        {
            collect(inner, fields);
        }
    }
}

fn fields_in(types: &Subset) -> BTreeSet<(&'static str, &'static str)> {
    let others = [
        ("v1", "DeleteOptions"),
        ("v1", "PodList"),
        ("authentication.k8s.io/v1", "TokenRequest"),
    ];
    let others = others.map(|(version, kind)| skiff_schema::lookup(version, kind).unwrap());
    let kinds = skiff_resources::table().iter().filter_map(|row| row.schema.ty());
    let mut fields = BTreeSet::new();
    for ty in kinds.chain(others) {
        collect(types.restrict(ty), &mut fields);
    }
    fields
}

#[test]
fn every_addition_exists_in_the_latest_version_and_not_in_the_one_before_it() {
    let latest = fields_in(Subset::ALL);
    for (since, additions) in ADDITIONS {
        let before = Emulation::for_version(KubernetesVersion::nearest(u32::from(since) - 1));
        let (known, enabled) = (fields_in(before.known), fields_in(before.enabled));
        for addition in additions {
            match *addition {
                Addition::Fields(of, names) | Addition::Gate(of, names) => {
                    for field in names.split(' ').map(|name| (of, name)) {
                        assert!(latest.contains(&field) && !enabled.contains(&field), "{field:?}");
                        let is_gated = matches!(addition, Addition::Gate(..));
                        assert_eq!(known.contains(&field), is_gated, "{field:?}");
                    }
                }
                Addition::Resource(group, plural)
                | Addition::Default(group, plural, _)
                | Addition::OmitEmpty(group, plural, _) => {
                    let has = |rows: &[Arc<Resource>]| rows.iter().any(|row| row.is(group, plural));
                    assert!(has(skiff_resources::table()), "{plural}");
                    let is_served = !matches!(addition, Addition::Resource(..));
                    assert_eq!(has(before.resources()), is_served, "{plural}");
                }
                Addition::Plugin(plugin) => assert!(!before.has_plugin(plugin)),
                Addition::GateNames(names) => {
                    for name in names.split(' ') {
                        assert_eq!(first_version_with_gate(name).minor(), since, "{name}");
                    }
                }
                Addition::PodSpecGate(_) | Addition::Allowance(_) => {}
            }
        }
    }
}

#[test]
fn the_latest_version_serves_the_table_itself() {
    let latest = Emulation::for_version(KubernetesVersion::LATEST);
    assert!(latest.later.is_empty());
    let rows = latest.resources().iter().map(Arc::as_ptr);
    assert!(rows.eq(skiff_resources::table().iter().map(Arc::as_ptr)));
}
