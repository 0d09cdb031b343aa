//! Reads the verdicts from the folder `verdicts` and from the gaps.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use crate::gaps::{self, Gap, Subject};

/// The first words of the lines that name no type of the schemas.
pub(super) const OTHER_GROUPS: [&str; 7] =
    ["query", "label", "annotation", "taint", "gate", "plugin", "verb"];

/// The field name under which a whole kind has its verdict.
pub(super) const WHOLE_KIND: &str = "*";

/// A type and one of its fields, or one of [`OTHER_GROUPS`] and a name.
pub(super) type Name = (String, String);

/// The verdict on a name: how far skiff supports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Support {
    Honoured,
    Data,
    Warned,
    Refused,
}

impl From<gaps::Handling> for Support {
    fn from(verdict: gaps::Handling) -> Self {
        match verdict {
            gaps::Handling::Warned => Self::Warned,
            gaps::Handling::Refused => Self::Refused,
        }
    }
}

/// A block of a file in the folder `verdicts`.
pub(super) struct Block {
    pub(super) support: Support,
    /// The file and the function of the test. A block of `data` or with an upstream test has none.
    pub(super) test: Option<(String, String)>,
    pub(super) sentence: Option<String>,
    pub(super) names: Vec<Name>,
}

pub(super) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

pub(super) fn blocks() -> Vec<Block> {
    let folder = fs::read_dir(repository().join("control/resources/verdicts")).unwrap();
    let mut files: Vec<_> = folder.map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    let mut blocks: Vec<Block> = Vec::new();
    for file in files {
        for line in fs::read_to_string(file).unwrap().lines() {
            if line.trim().is_empty() || line.trim_start().starts_with('#') {
                continue;
            }
            if line.starts_with(' ') {
                blocks.last_mut().expect(line).names.extend(names_of_line(line));
            } else {
                blocks.push(block_of_header(line));
            }
        }
    }
    blocks
}

fn block_of_header(line: &str) -> Block {
    let (head, sentence) = match line.split_once(": ") {
        // The name of a test in Kubernetes' e2e suite may contain any text.
        _ if line.starts_with("honoured upstream [sig-") => ("upstream", None),
        Some((head, sentence)) => (head, Some(sentence.to_owned())),
        None => (line, None),
    };
    let (word, test) = head.split_once(' ').unwrap_or((head, ""));
    let test = test
        .split_once("::")
        .map(|(file, function)| (file.to_owned(), function.to_owned()));
    let support = match (word, &test, &sentence) {
        ("honoured", Some(_), None) | ("upstream", None, None) => Support::Honoured,
        ("data", None, Some(_)) => Support::Data,
        ("warned", Some(_), _) => Support::Warned,
        ("refused", Some(_), _) => Support::Refused,
        _ => panic!("this line is not the header of a block: {line}"),
    };
    Block {
        support,
        test,
        sentence,
        names: Vec::new(),
    }
}

pub(super) fn names_of_line(line: &str) -> impl Iterator<Item = Name> {
    let (group, names) = line.trim().split_once(' ').expect(line);
    names
        .split_whitespace()
        .map(|name| (group.to_owned(), name.to_owned()))
}

pub(super) fn names_of_subject(subject: Subject) -> Vec<Name> {
    let (group, names) = match subject {
        Subject::Kind(kind) => (kind, &[WHOLE_KIND][..]),
        Subject::Fields(of, fields) => (of, fields),
        Subject::Keys(_, map, keys) if map.ends_with("annotations") => ("annotation", keys),
        Subject::Keys(_, _, keys) => ("label", keys),
    };
    names
        .iter()
        .map(|name| (group.to_owned(), (*name).to_owned()))
        .collect()
}

fn subject_names(gap: &Gap) -> Vec<Name> {
    let mut names: Vec<_> = gap.subjects.iter().copied().flat_map(names_of_subject).collect();
    // Several types can have the same annotation.
    names.sort();
    names.dedup();
    names
}

/// Returns the verdict on each name. A gap with a condition covers only some values, so it gives the verdict
/// only on a name that has no other.
pub(super) fn verdicts() -> BTreeMap<Name, Support> {
    let mut all = Vec::new();
    for block in blocks() {
        all.extend(block.names.into_iter().map(|name| (name, block.support)));
    }
    for gap in gaps::all() {
        let mut names: Vec<_> = gap.related.iter().flat_map(|line| names_of_line(line)).collect();
        if gap.condition.is_none() {
            names.extend(subject_names(gap));
        }
        all.extend(names.into_iter().map(|name| (name, gap.handling.into())));
    }
    let mut verdicts = BTreeMap::new();
    let mut repeated = Vec::new();
    for (name, verdict) in all {
        if verdicts.insert(name.clone(), verdict).is_some() {
            repeated.push(name);
        }
    }
    assert!(repeated.is_empty(), "these names have two verdicts: {repeated:?}");
    for gap in gaps::all().filter(|gap| gap.condition.is_some()) {
        for name in subject_names(gap) {
            verdicts.entry(name).or_insert(gap.handling.into());
        }
    }
    verdicts
}
