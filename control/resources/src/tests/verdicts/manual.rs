//! Writes the manual's list of warned and refused names from the verdicts.

use std::{collections::BTreeMap, env, fmt::Write as _, fs};

use super::table::{self, Name, OTHER_GROUPS, Support, WHOLE_KIND};
use crate::gaps;

const PAGE: &str = "docs/reference/differences.md";
const BEGIN: &str = "<!-- A test writes the text below from control/resources/verdicts. -->\n";
const END: &str = "<!-- The written text ends here. -->\n";

/// Describes names, such as "`a` and `b` of PodSpec; the gate `C`".
fn describe(names: &[Name]) -> String {
    let mut groups: Vec<(&str, Vec<String>)> = Vec::new();
    for (group, name) in names {
        let short = group.rsplit('.').next().unwrap();
        let (group, name) = match name.as_str() {
            WHOLE_KIND => ("kind", short.to_owned()),
            _ => (short, format!("`{name}`")),
        };
        match groups.iter_mut().find(|(known, _)| *known == group) {
            Some((_, names)) if names.contains(&name) => {}
            Some((_, names)) => names.push(name),
            None => groups.push((group, vec![name])),
        }
    }
    let phrases = groups.iter().map(|(group, names)| {
        let plural = if names.len() > 1 { "s" } else { "" };
        let names = names.join(", ");
        match *group {
            "query" => format!("the option{plural} {names}"),
            _ if *group == "kind" || OTHER_GROUPS.contains(group) => format!("the {group}{plural} {names}"),
            _ => format!("{names} of {group}"),
        }
    });
    phrases.collect::<Vec<_>>().join("; ")
}

fn word(verdict: Support) -> String {
    format!("{verdict:?}").to_lowercase()
}

fn list() -> String {
    let mut text = String::from("\n| subject | verdict | message |\n| --- | --- | --- |\n");
    for gap in gaps::all() {
        let subjects: Vec<_> = gap
            .subjects
            .iter()
            .copied()
            .flat_map(table::names_of_subject)
            .collect();
        let mut subject = describe(&subjects);
        if let Some(condition) = &gap.condition {
            write!(subject, " {}", condition.description).unwrap();
        }
        let related: Vec<_> = gap
            .related
            .iter()
            .flat_map(|line| table::names_of_line(line))
            .collect();
        if !related.is_empty() {
            write!(subject, " (and so {})", describe(&related)).unwrap();
        }
        let verdict = word(gap.handling.into());
        writeln!(text, "| {subject} | {verdict} | {}; {} |", gap.effect, gap.remedy).unwrap();
    }
    for block in table::blocks() {
        if let (Support::Warned | Support::Refused, Some(sentence)) = (block.support, &block.sentence) {
            writeln!(
                text,
                "| {} | {} | {sentence} |",
                describe(&block.names),
                word(block.support)
            )
            .unwrap();
        }
    }
    let mut counts: BTreeMap<Support, usize> = BTreeMap::new();
    for verdict in table::verdicts().into_values() {
        *counts.entry(verdict).or_default() += 1;
    }
    let counts: Vec<_> = counts
        .iter()
        .map(|(verdict, count)| format!("{count} {}", word(*verdict)))
        .collect();
    writeln!(text, "\nThe verdicts on all names are: {}.\n", counts.join(", ")).unwrap();
    text
}

#[test]
fn the_manual_lists_every_warned_and_refused_name() {
    let path = table::repository().join(PAGE);
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).unwrap();
    let (listed, after) = rest.split_once(END).unwrap();
    let expected = list();
    if env::var_os("UPDATE_MANUAL").is_some() {
        fs::write(&path, [before, BEGIN, &expected, END, after].concat()).unwrap();
    } else {
        assert!(
            listed == expected,
            "{PAGE} is outdated; run `UPDATE_MANUAL=1 ./test verdicts::`"
        );
    }
}
