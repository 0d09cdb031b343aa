//! Nothing that the API accepts is silently ignored. `verdicts/README.md` describes the table that these
//! tests check.

mod detection;
mod manual;
mod mentions;
mod table;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use regex::Regex;
use skiff_schema::Type;

use table::{Name, OTHER_GROUPS, Support, WHOLE_KIND};

/// Returns the types of the served kinds, and those of the bodies of their subresources.
fn served_types() -> Vec<Type> {
    let mut types = Vec::new();
    for resource in crate::table() {
        types.push(resource.schema.ty().expect(&resource.kind));
        for (group, version, kind) in resource.subresources.iter().filter_map(|sub| sub.gvk) {
            let api_version = format!("{group}/{version}");
            // The options of streams have no published type. They are listed as `query`.
            types.extend(skiff_schema::lookup(api_version.trim_start_matches('/'), kind));
        }
    }
    types.extend(["DeleteOptions", "Status"].map(|kind| skiff_schema::lookup("v1", kind).expect(kind)));
    types
}

/// Returns the names that need a verdict: the fields of the served kinds, and those below honoured fields.
fn schema_names(verdicts: &BTreeMap<Name, Support>) -> BTreeSet<Name> {
    let mut names = BTreeSet::new();
    let mut pending = served_types();
    while let Some(of) = pending.pop() {
        let whole = (of.name().to_owned(), WHOLE_KIND.to_owned());
        if verdicts.contains_key(&whole) {
            names.insert(whole);
            continue;
        }
        let is_kind = of.members().any(|member| member.name == "metadata");
        for member in of.members() {
            // All kinds have these three fields, and the same code handles them.
            let is_common = is_kind && matches!(member.name, "apiVersion" | "kind" | "metadata");
            let group = if is_common { "meta.v1.Object" } else { of.name() };
            let name = (group.to_owned(), member.name.to_owned());
            if names.insert(name.clone()) || is_common {
                // A field that lacks its verdict is followed too, so that one run reports all that is
                // missing.
                let is_honoured = verdicts
                    .get(&name)
                    .is_none_or(|verdict| *verdict == Support::Honoured);
                if is_honoured {
                    pending.extend(member.of);
                }
            }
        }
    }
    names
}

/// Formats names as lines of the table.
fn lines<'a>(names: impl Iterator<Item = &'a Name>) -> String {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (group, name) in names {
        groups.entry(group).or_default().push(name);
    }
    let lines = groups
        .iter()
        .map(|(group, names)| format!("    {group} {}\n", names.join(" ")));
    lines.collect()
}

#[test]
fn every_field_of_the_schemas_has_one_verdict() {
    let verdicts = table::verdicts();
    let needed = schema_names(&verdicts);
    let missing = lines(needed.iter().filter(|name| !verdicts.contains_key(name)));
    let is_known = |name: &&Name| needed.contains(name) || OTHER_GROUPS.contains(&name.0.as_str());
    let unknown = lines(verdicts.keys().filter(|name| !is_known(name)));
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "without a verdict:\n{missing}not in the schemas, or only below a field that is not honoured:\n{unknown}"
    );
}

/// Returns whether `source` defines a test called `function`. An end-to-end test is named in `cases!`.
fn defines_test(file: &str, source: &str, function: &str) -> bool {
    let function = regex::escape(function);
    let has = |pattern: String| Regex::new(&pattern).unwrap().is_match(source);
    if !file.ends_with(".rs") {
        return has(format!(r"(?m)^(def )?{function}\("));
    }
    let has_attribute = has(format!(r"#\[(tokio::)?test\b[^\n]*\n\s*(async )?fn {function}\("));
    has_attribute || (has(format!(r"cases! \{{[^}}]*\b{function}\b")) && has(format!(r"fn {function}\(")))
}

#[test]
fn every_named_test_exists() {
    let tests: BTreeSet<_> = table::blocks()
        .into_iter()
        .filter_map(|block| block.test)
        .collect();
    let missing: Vec<_> = tests
        .iter()
        .filter(|(file, function)| {
            let source = fs::read_to_string(table::repository().join(file));
            !source.is_ok_and(|source| defines_test(file, &source, function))
        })
        .collect();
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
}

#[test]
fn a_helper_function_or_an_ignored_test_is_no_evidence() {
    let source = "cases! {\n both: listed;\n}\nfn listed() {}\nfn helper() {}\n#[test]\nfn plain() {}\n\
                  #[test]\n#[ignore]\nfn ignored() {}\n";
    let found =
        ["listed", "plain", "helper", "ignored", "absent"].map(|name| defines_test("a.rs", source, name));
    assert_eq!(found, [true, true, false, false, false]);
}
