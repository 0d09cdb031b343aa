//! Changes a few fields of a stored object without parsing the others.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json, value::RawValue};

use super::codec::{field_into, head_into};

/// The fields of `metadata`, `spec` and `status` that a change reads or writes.
pub(crate) type Selection = [&'static [&'static str]; 3];

const PARTS: [&str; 3] = ["metadata", "spec", "status"];

type Members<'a> = BTreeMap<&'a str, &'a RawValue>;

/// The two outer levels of an object's JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", bound(deserialize = "'de: 'a"))]
pub(super) struct Outline<'a> {
    api_version: &'a str,
    kind: &'a str,
    metadata: Members<'a>,
    spec: Members<'a>,
    status: Members<'a>,
}

impl<'a> Outline<'a> {
    /// Splits an object into an excerpt with only the selected fields, and the rest. Returns `None` for an
    /// object with other top-level fields.
    pub(super) fn split(json: &'a [u8], selection: Selection) -> Option<(Value, Self)> {
        let mut rest: Self = serde_json::from_str(std::str::from_utf8(json).ok()?).ok()?;
        rest.metadata.remove("resourceVersion");
        let mut excerpt = json!({"apiVersion": rest.api_version, "kind": rest.kind});
        let parts = [&mut rest.metadata, &mut rest.spec, &mut rest.status];
        for ((part, members), names) in PARTS.into_iter().zip(parts).zip(selection) {
            let taken = names.iter().filter_map(|name| members.remove_entry(name));
            let parsed =
                taken.map(|(name, raw)| Some((name.to_owned(), serde_json::from_str(raw.get()).ok()?)));
            excerpt[part] = parsed.collect::<Option<Map<_, _>>>()?.into();
        }
        Some((excerpt, rest))
    }

    /// Writes the whole object in the layout of the store. Returns where the revision goes.
    pub(super) fn join_into(&self, out: &mut Vec<u8>, excerpt: &Value) -> u32 {
        let at = head_into(out, excerpt);
        members_into(out, &self.metadata, &excerpt["metadata"]);
        for (part, members) in [("spec", &self.spec), ("status", &self.status)] {
            out.extend_from_slice(["},\"", part, "\":{"].concat().as_bytes());
            members_into(out, members, &excerpt[part]);
        }
        out.extend_from_slice(b"}}");
        at
    }
}

/// Writes the members of `kept` and `changed` in the order of their names.
fn members_into(out: &mut Vec<u8>, kept: &Members<'_>, changed: &Value) {
    let mut changed = changed.as_object().into_iter().flatten().peekable();
    for (&name, raw) in kept {
        while let Some((earlier, value)) = changed.next_if(|(other, _)| other.as_str() < name) {
            field_into(out, earlier, value);
        }
        match changed.next_if(|(other, _)| *other == name) {
            Some((_, value)) => field_into(out, name, value),
            None => field_into(out, name, raw),
        }
    }
    changed.for_each(|(name, value)| field_into(out, name, value));
}

#[cfg(test)]
mod tests {
    use super::{
        super::codec::{layout, serialize},
        *,
    };

    #[test]
    fn a_change_of_an_excerpt_gives_the_same_bytes_as_that_of_the_whole_object() {
        let change = |pod: &mut Value| {
            pod["spec"]["m"] = json!([pod["metadata"]["uid"], pod["spec"]["m"]]);
            skiff_formats::json::remove(pod, "status.m");
        };
        for part in [
            json!({}),
            json!({"m": null}),
            json!({"a": "\"é\n"}),
            json!({"a": {"m": 1}, "m": 2, "z": [{}]}),
        ] {
            let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": part, "status": part,
                "metadata": {"name": "p", "resourceVersion": "7", "uid": "u"}});
            let stored = serialize(&pod);
            let (mut excerpt, rest) = Outline::split(&stored, [&["uid"], &["m"], &["m"]]).unwrap();
            change(&mut excerpt);
            change(&mut pod);
            let mut out = Vec::new();
            let at = rest.join_into(&mut out, &excerpt);
            assert_eq!((out.into(), at), layout(&pod));
            pod["other"] = json!(1);
            assert!(Outline::split(&serialize(&pod), [&[]; 3]).is_none());
        }
    }
}
