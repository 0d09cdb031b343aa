//! Very long lists. At this length a quadratic step takes billions of comparisons, and the test does not
//! finish.

use serde_json::{Value, json};

use crate::{PatchError, Type, Writer, apply, json_patch, lookup, strategic_merge_patch, track};

const WIDE: usize = 60_000;

const WRITER: Writer<'static> = Writer {
    manager: "m",
    subresource: "",
    api_version: "v1",
    time: "2026-01-01T00:00:00Z",
    ignored: &[],
};

fn pod() -> Type {
    lookup("v1", "Pod").unwrap()
}

fn names(numbers: impl Iterator<Item = usize>) -> Value {
    numbers.map(|n| n.to_string()).collect()
}

fn named(numbers: impl Iterator<Item = usize>) -> Value {
    numbers.map(|n| json!({"name": n.to_string()})).collect()
}

#[test]
fn strategic_merge_of_scalars_is_linear() {
    let object = json!({"metadata": {"finalizers": names(0..WIDE)}});
    let patch = json!({"metadata": {
        "finalizers": names(WIDE..2 * WIDE),
        "$deleteFromPrimitiveList/finalizers": names(0..WIDE),
    }});
    let patched = strategic_merge_patch(&object, &patch, pod()).unwrap();
    assert!(patched["metadata"]["finalizers"] == names(WIDE..2 * WIDE));
}

#[test]
fn strategic_merge_by_key_is_linear() {
    let object = json!({"spec": {"volumes": named(0..WIDE)}});
    let deletions = (0..WIDE / 2).map(|n| json!({"name": n.to_string(), "$patch": "delete"}));
    let wanted = named((WIDE / 2..WIDE * 3 / 2).rev());
    let items: Value = deletions.chain(wanted.as_array().unwrap().clone()).collect();
    let patch = json!({"spec": {"volumes": items, "$setElementOrder/volumes": wanted}});
    let patched = strategic_merge_patch(&object, &patch, pod()).unwrap();
    assert!(patched["spec"]["volumes"] == wanted);
}

#[test]
fn retaining_keys_is_linear() {
    let labels: Value = (0..2 * WIDE).map(|n| (n.to_string(), "")).collect();
    let object = json!({"metadata": {"labels": labels}});
    let patch = json!({"metadata": {"labels": {"$retainKeys": names(0..WIDE)}}});
    let patched = strategic_merge_patch(&object, &patch, pod()).unwrap();
    assert_eq!(patched["metadata"]["labels"].as_object().unwrap().len(), WIDE);
}

#[test]
fn a_patch_that_keeps_returning_to_a_large_value_is_refused() {
    let is_refused =
        |result| matches!(result, Err(PatchError::Invalid(why)) if why.contains("too many times"));
    let object = json!({"spec": {"containers": [{"name": "c", "args": names(0..WIDE)}]}});
    let repeated = vec![json!({"name": "c", "image": "i"}); 10_000];
    let patch = json!({"spec": {"containers": repeated}});
    assert!(is_refused(strategic_merge_patch(&object, &patch, pod())));

    let there = json!({"op": "move", "from": "/spec", "path": "/status"});
    let back = json!({"op": "move", "from": "/status", "path": "/spec"});
    let moves = [there, back].into_iter().cycle().take(10_000).collect();
    assert!(is_refused(json_patch(&object, &moves)));
    let removals = vec![json!({"op": "remove", "path": "/spec/containers/0/args/0"}); 10_000];
    assert!(is_refused(json_patch(&object, &removals.into())));
    let appends = vec![json!({"op": "add", "path": "/spec/containers/0/args/-", "value": "x"}); 10_000];
    assert!(json_patch(&object, &appends.into()).is_ok());
}

#[test]
fn apply_is_linear_and_reports_a_bounded_number_of_conflicts() {
    let object =
        |finalizers| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"finalizers": finalizers}});
    let live = object(names(0..WIDE));
    let reversed = object(names((0..=WIDE).rev()));
    let applied = apply(Some(&live), &reversed, pod(), &WRITER, false).unwrap();
    assert!(applied["metadata"]["finalizers"] == reversed["metadata"]["finalizers"]);

    let labelled = |value: &str| {
        let labels: Value = (0..2000).map(|n| (n.to_string(), value)).collect();
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": labels}})
    };
    let refused = apply(Some(&labelled("a")), &labelled("b"), pod(), &WRITER, false);
    assert!(matches!(refused, Err(PatchError::Conflicts(conflicts)) if conflicts.len() == 1000));
}

#[test]
fn tracking_is_linear_in_the_managers_that_a_client_sends() {
    let entry = |n: usize| json!({"manager": "other", "operation": "Update", "apiVersion": format!("extensions/v{}", n / 2), "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:finalizers": {"v:0": {}}}}});
    let managers: Value = (0..WIDE / 2).map(entry).collect();
    let mut new = json!({"metadata": {"finalizers": names(0..WIDE), "managedFields": managers}});
    track(Some(&json!({"metadata": {}})), &mut new, pod(), &WRITER);
    // One for each version, and the writer's.
    assert_eq!(
        new["metadata"]["managedFields"].as_array().unwrap().len(),
        WIDE / 4 + 1
    );
}
