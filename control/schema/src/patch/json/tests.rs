use serde_json::json;

use super::*;

#[test]
fn json_patch_applies_operations_in_order() {
    let object = json!({"metadata": {"labels": {"a": "1"}}, "list": [1, 2, 3]});
    let patch = json!([
        {"op": "test", "path": "/metadata/labels/a", "value": "1"},
        {"op": "add", "path": "/metadata/labels/b~1c", "value": "2"},
        {"op": "replace", "path": "/list/-1", "value": 9},
        {"op": "remove", "path": "/list/0"},
        {"op": "add", "path": "/list/-", "value": 4},
        {"op": "test", "path": "/metadata/missing", "value": null},
    ]);
    let expected = json!({"metadata": {"labels": {"a": "1", "b/c": "2"}}, "list": [2, 9, 4]});
    assert_eq!(json_patch(&object, &patch), Ok(expected));
}

#[test]
fn json_patch_that_does_not_apply_is_invalid_and_malformed_one_a_bad_request() {
    let object = json!({"a": 1});
    let test = json!([{"op": "test", "path": "/a", "value": 2}]);
    let expected = PatchError::TestFailed { path: "/a".into() };
    assert_eq!(expected.to_string(), "testing value /a failed: test failed");
    assert_eq!(json_patch(&object, &test), Err(expected));
    let without_value = json_patch(&json!({}), &json!([{"op": "add", "path": "/a"}]));
    assert_eq!(without_value, Ok(json!({"a": null})));
    for patch in [
        json!([{"op": "remove", "path": "/b"}]),
        json!([{"op": "replace", "path": "/b/c", "value": 1}]),
        json!([{"op": "add", "path": "/b/c", "value": 1}]),
    ] {
        assert!(
            matches!(json_patch(&object, &patch), Err(PatchError::Invalid(_))),
            "{patch}"
        );
    }
    for patch in [json!({}), json!([{"op": 1, "path": "/a"}])] {
        assert!(
            matches!(json_patch(&object, &patch), Err(PatchError::BadRequest(_))),
            "{patch}"
        );
    }
}

#[test]
fn json_patch_makes_nothing_huge_or_too_deep_to_be_read_again() {
    let object = json!({"metadata": {"a": "x".repeat(100)}});
    let copies: Vec<Value> = (0..40)
        .map(|n| json!({"op": "copy", "from": "/metadata", "path": format!("/metadata/b{n}")}))
        .collect();
    let refused = json_patch(&object, &copies.into());
    assert!(matches!(refused, Err(PatchError::Invalid(why)) if why.contains("accumulated size")));

    let deep = |levels: usize| (0..levels).fold(json!(1), |below, _| json!({ "a": below }));
    let add = |value| {
        json!([{"op": "add", "path": "/metadata/a", "value": deep(100)},
            {"op": "add", "path": format!("/metadata{}", "/a".repeat(100)), "value": value}])
    };
    let patched = json_patch(&object, &add(deep(10))).unwrap();
    let text = patched.to_string();
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), patched);
    assert!(matches!(
        json_patch(&object, &add(deep(100))),
        Err(PatchError::Invalid(_))
    ));
}

/// `tests/compare/json_patches.py` records the answers.
#[test]
fn patches_give_the_recorded_answers_of_kubernetes() {
    let mut rows = include_str!("recorded.jsonl")
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let object = rows.next().unwrap();
    let mut count = 0;
    for row in rows {
        let answer = match json_patch(&object, &row[0]) {
            Ok(mut patched) => patched["spec"].take(),
            Err(PatchError::BadRequest(_)) => json!(400),
            Err(_) => json!(422),
        };
        assert_eq!(answer, row[1], "{}", row[0]);
        count += 1;
    }
    assert!(count > 300);
}
