//! Each gap is found at every place of every kind at which an object can use it.

use serde_json::{Value, json};
use skiff_schema::{Container, Type};

use crate::{
    Resource,
    gaps::{self, Finding, Gap, Subject},
    value::set,
    warn::MAX_WARNINGS,
};

/// Returns, for each place of the type `wanted` in the type `of`, the path and an object with `value` there.
fn placements(of: Type, wanted: &str, value: &Value, above: &[Type]) -> Vec<(String, Value)> {
    if of.name() == wanted {
        return vec![(String::new(), value.clone())];
    }
    let above = [above, &[of]].concat();
    let mut found = Vec::new();
    for member in of.members() {
        let Some(inner) = member.of.filter(|inner| !above.contains(inner)) else {
            continue;
        };
        for (path, value) in placements(inner, wanted, value, &above) {
            let (step, value) = match member.container {
                Container::Single => ("", value),
                Container::List => ("[0]", json!([value])),
                Container::Map => ("[key]", json!({"key": value})),
            };
            found.push((
                format!("{}{step}.{path}", member.name),
                json!({member.name: value}),
            ));
        }
    }
    found
}

/// Returns objects of the subject's type that use the gap. `index` is the position of the subject.
fn examples(gap: &Gap, index: usize) -> Vec<Value> {
    if let Some(condition) = &gap.condition {
        return vec![serde_json::from_str(condition.examples[index]).unwrap()];
    }
    let with = |path: &str, value: Value| {
        let mut owner = json!({});
        set(&mut owner, path, value);
        owner
    };
    match gap.subjects[index] {
        Subject::Kind(_) => vec![json!({"metadata": {"name": "a"}})],
        Subject::Fields(_, fields) => fields.iter().map(|field| with(field, json!("x"))).collect(),
        Subject::Keys(_, map, keys) => {
            let keys = keys.iter().map(|key| key.replace('*', "x"));
            keys.map(|key| with(map, json!({key: "x"}))).collect()
        }
    }
}

fn findings_of(gap: &Gap, resource: &Resource, object: &Value, old: Option<&Value>) -> Vec<Finding> {
    let mut found = gaps::find(resource, object, old);
    let message = format!("{}; {}", gap.effect, gap.remedy);
    found.retain(|finding| finding.message.ends_with(&message) && finding.handling == gap.handling);
    found
}

/// Returns each served kind that can hold `owner`, an object of the subject's type, with the path and the
/// whole object.
fn everywhere(subject: Subject, owner: &Value) -> Vec<(&'static Resource, String, Value)> {
    let mut found = Vec::new();
    for resource in crate::table() {
        let places = placements(resource.schema.ty().unwrap(), subject.type_name(), owner, &[]);
        found.extend(
            places
                .into_iter()
                .map(|(path, object)| (&**resource, path, object)),
        );
    }
    assert!(!found.is_empty(), "no kind holds {}", subject.type_name());
    found
}

#[test]
fn a_gap_is_found_wherever_it_is_used_and_only_when_it_is_new() {
    for gap in gaps::all() {
        for (index, subject) in gap.subjects.iter().enumerate() {
            for owner in examples(gap, index) {
                for (resource, path, mut object) in everywhere(*subject, &owner) {
                    // Admission sees the defaulted object, so a field that defaulting drops gets no verdict.
                    resource.strategy.default(&mut object);
                    for old in [None, Some(&json!({}))] {
                        let found = findings_of(gap, resource, &object, old);
                        let is_found = found.iter().any(|finding| finding.field.starts_with(&path));
                        assert!(is_found, "{}: {object} gives {found:?}", resource.kind);
                    }
                    assert_eq!(gaps::find(resource, &object, Some(&object)), []);
                }
            }
        }
    }
}

#[test]
fn a_use_outside_the_condition_or_an_empty_value_is_no_gap() {
    for gap in gaps::all() {
        for (index, subject) in gap.subjects.iter().enumerate() {
            let owner = match (&gap.condition, subject) {
                (Some(condition), _) => serde_json::from_str(condition.counterexamples[index]).unwrap(),
                (None, Subject::Fields(_, fields)) => json!({fields[0]: {}}),
                (None, _) => continue,
            };
            for (resource, _, object) in everywhere(*subject, &owner) {
                assert_eq!(findings_of(gap, resource, &object, None), [], "{object}");
            }
        }
    }
}

#[test]
fn every_gap_names_skiff_and_has_a_remedy() {
    for gap in gaps::all() {
        assert!(gap.effect.contains("skiff"), "{}", gap.effect);
        assert!(
            !gap.remedy.is_empty() && !gap.subjects.is_empty(),
            "{}",
            gap.effect
        );
    }
}

#[test]
fn the_findings_of_an_object_are_bounded() {
    let volumes = vec![json!({"gitRepo": {"repository": "r"}}); 3 * MAX_WARNINGS];
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"volumes": volumes}});
    assert_eq!(
        gaps::find(crate::tests::row(&pod), &pod, None).len(),
        MAX_WARNINGS
    );
}
