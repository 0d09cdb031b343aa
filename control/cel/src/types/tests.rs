use super::*;
use crate::{Environment, Program};

fn check(source: &str) -> Result<Output, CompileError> {
    let schema = &serde_json::from_str(include_str!("recorded_schema.json")).unwrap();
    Program::compile(source, &Environment::new(&["self", "oldSelf"]))?;
    RuleScope {
        schema,
        is_root: true,
        optional_old_self: false,
    }
    .check(source)
}

/// `tests/compare/record_rules.py` records the answers.
#[test]
fn rules_get_the_answers_of_kubernetes() {
    /// Kubernetes' messages about the expansion of a macro, a pattern or a format clause, which skiff words
    /// differently.
    const REWORDED: [&str; 5] = [
        "'_?_:_'",
        "@mapInsert",
        "'hasValue'",
        "matches argument",
        "during formatting",
    ];
    let mut wrong = Vec::new();
    for line in include_str!("recorded.tsv").lines() {
        let (rule, expected) = line.split_once('\t').unwrap();
        let answer = check(rule);
        let agrees = match &answer {
            Ok(Output::Bool | Output::Dynamic) => expected == "ok",
            Ok(_) => expected.ends_with("must evaluate to a bool"),
            Err(error) => {
                error.0.contains(&format!(": {expected}\n"))
                    || REWORDED.iter().any(|part| expected.contains(part))
            }
        };
        if !agrees {
            wrong.push(format!("{line}\t{answer:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_list_functions_that_are_newer_than_the_recording_are_typed() {
    for source in [
        "self.ints.distinct().reverse().slice(0, 1).sort() == lists.range(1)",
        "self.items.sortBy(i, i.name) == [self.items].flatten()",
    ] {
        assert_eq!(check(source), Ok(Output::Bool), "{source}");
    }
    assert!(check("self.items.sortBy(i, i.nmae) == []").is_err());
}

#[test]
fn large_types_and_deep_expressions_are_checked_in_bounded_space() {
    let doubling = format!("[1]{} == []", ".map(x, {x: x})".repeat(100));
    assert_eq!(check(&doubling), Ok(Output::Bool));
    for depth in [10, 20, 40, 240] {
        assert_eq!(
            check(&format!("{}1 == 1", "1 + ".repeat(depth))),
            Ok(Output::Bool)
        );
    }
}
