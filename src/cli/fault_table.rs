//! Checks that the end-to-end test which interrupts commands knows every command of a parser.

use std::{collections::BTreeSet, path::Path};

use clap::{Command, CommandFactory as _};
use serde_json::Value;

const TABLE: &str = "tests/ci/e2e/faults/commands/table.yaml";

/// Panics unless each command of `root` has either a row or a reason why it has none.
pub fn assert_covers(root: &Command) {
    assert_eq!(mismatches(root), [""; 0], "correct {TABLE}");
}

fn mismatches(root: &Command) -> Vec<String> {
    let bytes = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(TABLE)).unwrap();
    let (table, _): (Value, _) = skiff_formats::yaml::parse(&bytes).unwrap();
    let rows = table["rows"].as_object().unwrap().values();
    let tested = BTreeSet::from_iter(rows.filter_map(|row| invoked(root, row["run"].as_str().unwrap())));
    let lists = table["without-a-row"].as_object().unwrap().values();
    let excused = lists
        .flat_map(|list| list.as_array().unwrap())
        .map(|name| name.as_str().unwrap().to_owned());
    let excused = BTreeSet::from_iter(excused.filter(|name| name.split(' ').next() == Some(root.get_name())));
    let all = BTreeSet::from_iter(runnable(root));
    let known = &tested | &excused;
    let missing = all.difference(&known).map(|name| format!("{name} needs a row"));
    let stale = known.difference(&all).map(|name| format!("{name} is no command"));
    let both = tested
        .intersection(&excused)
        .map(|name| format!("{name} has a row"));
    missing.chain(stale).chain(both).collect()
}

/// Returns the command of `root` that a shell line runs, after any variables of `env`.
fn invoked(root: &Command, line: &str) -> Option<String> {
    let mut words = line
        .split(' ')
        .skip_while(|word| *word == "env" || word.contains('='));
    let mut path = vec![words.next().filter(|word| *word == root.get_name())?];
    let mut command = root;
    while let Some(below) = words.next().and_then(|word| command.find_subcommand(word)) {
        command = below;
        path.push(command.get_name());
    }
    Some(path.join(" "))
}

/// Returns the commands that need no further subcommand, including the hidden ones.
fn runnable(command: &Command) -> Vec<String> {
    let name = command.get_name();
    let below = command.get_subcommands().flat_map(runnable);
    let mut all = Vec::from_iter(below.map(|path| format!("{name} {path}")));
    if !command.is_subcommand_required_set() {
        all.push(name.to_owned());
    }
    all
}

#[test]
fn every_command_is_interrupted_by_the_end_to_end_test_or_has_a_reason_not_to_be() {
    let root = super::Cli::command();
    assert_covers(&root);
    assert_eq!(
        mismatches(&root.subcommand(Command::new("new"))),
        ["skiff new needs a row"]
    );
}
