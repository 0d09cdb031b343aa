//! Properties of apply and tracking over generated Deployments.

use proptest::prelude::*;

use super::*;

fn arbitrary_deployment() -> impl Strategy<Value = Value> {
    let labels = prop::collection::btree_map("[a-c]", "[xy]", 0..3);
    let env = prop::collection::btree_map("[A-C]", "[xy]", 0..3);
    let container = (env, prop::option::of("[12]"), prop::collection::vec("[pq]", 0..2)).prop_map(
        |(env, image, args)| {
            let env: Vec<Value> = env
                .iter()
                .map(|(name, value)| json!({"name": name, "value": value}))
                .collect();
            let mut container = json!({"env": env, "args": args});
            if let Some(image) = image {
                container["image"] = image.into();
            }
            container
        },
    );
    let list = prop::collection::btree_map("[a-c]", container, 0..3).prop_shuffle_values();
    (
        labels,
        list,
        prop::option::of(0..3_i32),
        prop::collection::btree_set("[f-h]", 0..3),
    )
        .prop_map(|(labels, list, replicas, finalizers)| {
            let mut object = containers(Value::Array(list));
            object["metadata"]["labels"] = json!(labels);
            object["metadata"]["finalizers"] = json!(finalizers);
            if let Some(replicas) = replicas {
                object["spec"]["replicas"] = replicas.into();
            }
            object
        })
}

/// Turns a map of containers into a list in any order.
trait ShuffleValues: Strategy<Value = std::collections::BTreeMap<String, Value>> + Sized {
    fn prop_shuffle_values(self) -> impl Strategy<Value = Vec<Value>> {
        self.prop_map(|map| {
            map.into_iter()
                .map(|(name, mut container)| {
                    container["name"] = name.into();
                    container
                })
                .collect::<Vec<_>>()
        })
        .prop_shuffle()
    }
}

impl<S: Strategy<Value = std::collections::BTreeMap<String, Value>>> ShuffleValues for S {}

/// Generates odd values for various places in an object.
fn oddities() -> impl Strategy<Value = Vec<(&'static str, Value)>> {
    let places = prop::sample::select(vec![
        "/metadata",
        "/metadata/annotations",
        "/metadata/finalizers",
        "/metadata/labels",
        "/metadata/ownerReferences",
        "/metadata/uid",
        "/spec",
        "/spec/selector",
        "/spec/strategy",
        "/spec/template",
        "/spec/template/metadata",
        "/spec/template/spec",
        "/spec/template/spec/containers",
        "/spec/template/spec/containers/0/env",
        "/spec/template/spec/containers/0/ports",
        "/spec/template/spec/containers/0/resources",
        "/spec/unknown",
        "/status",
        "/unknown",
    ]);
    let values = prop::sample::select(vec![
        json!(null),
        json!({}),
        json!([]),
        json!(1),
        json!("a"),
        json!({"a": null}),
        json!({"a": {"b": [{}]}, "b": "c"}),
        json!({"type": "Recreate", "rollingUpdate": {}}),
        json!([null]),
        json!([{}]),
        json!(["a", "b", "a"]),
        json!([{"name": "a"}, {"name": "a", "value": "b"}, {"name": "b", "value": null}]),
        json!([{"containerPort": 80}, {"containerPort": 80, "protocol": "TCP"}]),
        json!([{"uid": "a", "kind": "A"}]),
    ]);
    prop::collection::vec((places, values), 0..5)
}

proptest! {
    #[test]
    fn who_creates_owns_what_differs_from_nothing(object in arbitrary_deployment(), odd in oddities()) {
        let mut object = object;
        for (place, value) in odd {
            let (parent, name) = place.rsplit_once('/').unwrap();
            if let Some(Value::Object(parent)) = object.pointer_mut(parent) {
                parent.insert(name.into(), value);
            }
        }
        let created = track_as(None, object.clone(), "one", "t1");
        // An empty list means the same as none, and is taken to be a list that was sent: everything is
        // compared.
        put_managed(&mut object, Some(json!([])));
        prop_assert_eq!(created, track_as(None, object, "one", "t1"));
    }

    #[test]
    fn applying_twice_is_applying_once(live in arbitrary_deployment(), applied in arbitrary_deployment()) {
        let live = track_as(None, live, "one", "t1");
        let once = apply(Some(&live), &applied, ty(), &writer("two", "t2"), true).unwrap();
        let twice = apply(Some(&once), &applied, ty(), &writer("two", "t3"), false).unwrap();
        prop_assert_eq!(&once, &twice);
    }

    #[test]
    fn what_was_applied_is_there_and_what_was_let_go_is_not(
        first in arbitrary_deployment(),
        second in arbitrary_deployment(),
    ) {
        let live = apply_as(None, &first, "one", "t1").unwrap();
        let object = apply_as(Some(&live), &second, "one", "t2").unwrap();
        let mut bare = object.clone();
        take_managed(&mut bare);
        let mut second = second;
        for object in [&mut bare, &mut second] {
            crate::canonicalize(object, ty());
        }
        // A sole owner's object is what it applied last.
        let delta = compare::compare(Some(&second), Some(&bare), Layout::from(ty()).into());
        prop_assert_eq!(delta.changed.paths(usize::MAX), Vec::<String>::new());
        prop_assert_eq!(delta.removed.paths(usize::MAX), Vec::<String>::new());
    }

    #[test]
    fn owners_never_hold_what_is_not_there(
        first in arbitrary_deployment(),
        second in arbitrary_deployment(),
        third in arbitrary_deployment(),
    ) {
        let live = apply_as(None, &first, "one", "t1").unwrap();
        let live = track_as(Some(&live), second, "two", "t2");
        let live = apply(Some(&live), &third, ty(), &writer("one", "t3"), true).unwrap();
        let shape = Shape::from(Layout::from(ty()));
        let mut held = FieldSet::default();
        let managed = managers::parse(live["metadata"].get("managedFields").cloned()).unwrap();
        managed.iter().for_each(|entry| held.union(&entry.set.to_set()));
        let mut there = walk::with_named_fields(&walk::field_set(&live, shape), shape);
        there.union(&compare::compare(None, Some(&live), shape).changed);
        held.subtract(&there);
        let lost: Vec<_> = held.paths(usize::MAX).into_iter().filter(|path| !empty_at(path)).collect();
        prop_assert_eq!(lost, Vec::<String>::new());
    }

    #[test]
    fn pruning_a_result_changes_nothing(live in arbitrary_deployment(), applied in arbitrary_deployment()) {
        let live = track_as(None, live, "one", "2024-01-01T00:00:00Z");
        let mut object = apply(Some(&live), &applied, ty(), &writer("two", "2024-01-01T00:00:01Z"), true).unwrap();
        let before = object.clone();
        prop_assert_eq!(prune(&mut object, ty()), Ok(vec![]));
        prop_assert_eq!(object, before);
    }
}

/// Paths whose value may be an empty container on one side and missing on the other.
fn empty_at(path: &str) -> bool {
    [".args", ".env", ".labels", ".finalizers", ".containers"]
        .iter()
        .any(|end| path.ends_with(end))
}
