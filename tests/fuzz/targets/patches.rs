//! The four kinds of patch. The input is a Pod and a patch, each as one line of JSON.
#![cfg_attr(feature = "libfuzzer", no_main)]

use serde_json::{Value, json};
use skiff_schema::{
    PatchError, Type, Writer, apply, decode, json_patch, lookup, merge_patch, parse_json,
    strategic_merge_patch, verify,
};

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let mut lines = data.split(|byte| *byte == b'\n');
    let (Some(first), Some(second)) = (lines.next(), lines.next()) else {
        return;
    };
    let (Ok(object), Ok(patch)) = (parse_json(first), parse_json(second)) else {
        return;
    };
    let pod = lookup("v1", "Pod").unwrap();

    let _ = json_patch(&object, &patch);
    // Only an object can replace the root.
    let from = json!({"spec": object});
    let to = json!({"spec": patch});
    let diff = serde_json::to_value(json_patch::diff(&from, &to)).unwrap();
    match json_patch(&from, &diff) {
        Err(PatchError::Invalid(reason)) if reason.contains("levels deep") => {}
        patched => assert_eq!(patched, Ok(to)),
    }

    let merged = merge_patch(&object, &patch);
    assert_eq!(merge_patch(&merged, &patch), merged);

    if let Ok(merged) = strategic_merge_patch(&object, &patch, pod) {
        assert_eq!(strategic_merge_patch(&merged, &json!({}), pod), Ok(merged));
    }

    if let (Ok((first, _)), Ok((second, _))) = (decode(first, Some(pod)), decode(second, Some(pod))) {
        check_apply(&first, &second, pod);
    }
}

/// Applies as two managers. The second one forces its apply, and then repeats it without a conflict or a
/// change.
fn check_apply(first: &Value, second: &Value, pod: Type) {
    let writer = |manager| Writer {
        manager,
        subresource: "",
        api_version: "v1",
        time: "2026-01-01T00:00:00Z",
        ignored: &[],
    };
    let Ok(live) = apply(None, first, pod, &writer("first"), false) else {
        return;
    };
    let _ = apply(Some(&live), second, pod, &writer("second"), false);
    if let Ok(live) = apply(Some(&live), second, pod, &writer("second"), true)
        && verify(live.to_string().as_bytes(), Some(pod)).is_ok()
    {
        assert_eq!(
            apply(Some(&live), second, pod, &writer("second"), false),
            Ok(live)
        );
    }
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}
