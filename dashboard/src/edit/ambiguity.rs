//! Finds the spellings that kubectl reads differently from `skiff_formats::yaml`. The editor refuses them instead of choosing.

use std::collections::{HashMap, HashSet};

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// An open mapping or sequence.
#[derive(Default)]
struct Level {
    is_mapping: bool,
    anchor: usize,
    children: usize,
    /// Of a sequence, the keys of its items.
    keys: HashSet<String>,
    is_merging: bool,
}

/// Describes the first one. The text must have been parsed before, which bounds its aliases.
pub fn find(text: &str) -> Option<String> {
    let (mut levels, mut anchors) = (vec![Level::default()], HashMap::<usize, HashSet<String>>::new());
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let line = span.start.line();
        let keys = match event {
            Event::MappingStart(_, anchor, _) | Event::SequenceStart(_, anchor, _) => {
                levels.push(Level {
                    is_mapping: matches!(event, Event::MappingStart(..)),
                    anchor,
                    ..Level::default()
                });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                let level = levels.pop()?;
                anchors.insert(level.anchor, level.keys.clone());
                level.keys
            }
            Event::Alias(anchor) => anchors.get(&anchor).cloned().unwrap_or_default(),
            Event::Scalar(word, style, _, tag) => {
                let level = levels.last_mut()?;
                let is_key = level.is_mapping && level.children % 2 == 0;
                let is_plain = style == ScalarStyle::Plain && tag.is_none();
                if is_plain && is_ambiguous(&word, is_key) {
                    return Some(format!(
                        "line {line}: {word} may be read as a string, or as a boolean or number; quote it if it is a string"
                    ));
                }
                level.is_merging = is_key && is_plain && word == "<<";
                level
                    .keys
                    .extend((is_key && !level.is_merging).then(|| word.into()));
                HashSet::new()
            }
            _ => continue,
        };
        let parent = levels.last_mut()?;
        parent.children += 1;
        if parent.is_merging
            && let Some(key) = parent.keys.intersection(&keys).min()
        {
            return Some(format!(
                "line {line}: kubectl lets << replace the earlier key {key}; put << first"
            ));
        }
        if parent.is_merging || !parent.is_mapping {
            parent.keys.extend(keys);
        }
    }
    None
}

fn is_ambiguous(word: &str, is_key: bool) -> bool {
    let lower = word.to_ascii_lowercase();
    let is_boolean = ["y", "n", "yes", "no", "on", "off", "true", "false"].contains(&&*lower);
    let read = |text: &str| {
        let may_be_number = word.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first));
        may_be_number.then(|| {
            skiff_formats::yaml::parse::<serde_json::Value>(text.as_bytes())
                .ok()?
                .0
                .as_f64()
        })?
    };
    // kubectl ignores every underscore in a number.
    let number = || read(&word.replace('_', ""));
    match (is_key, is_boolean) {
        // kubectl converts a key, and prints it again.
        (true, true) => !["true", "false"].contains(&word),
        (true, false) => {
            let printed = word.parse::<i64>().ok().map(|whole| whole.to_string());
            printed
                .or_else(|| Some((number()? as f32).to_string()))
                .is_some_and(|printed| printed != word)
        }
        (false, true) => word[1..] != lower[1..] && word != word.to_ascii_uppercase(),
        (false, false) => word.contains('_') && number() != read(word),
    }
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn only_what_kubectl_reads_differently_is_found() {
        for text in [
            "yEs",
            "1_0.5",
            "{on: 1}",
            "{a: [], y: 1}",
            "{010: a}",
            "{1.0: a}",
            "{p: 2, <<: [*a]}",
        ] {
            assert!(
                find(&format!("- &a {{p: 1}}\n- {text}")).is_some_and(|found| found.starts_with("line 2")),
                "{text}"
            );
        }
        assert_eq!(
            find("[&a {p: Yes}, {q: OFF, <<: *a, p: 1_000}, {'on': on, 80: 0644, 1.5: 1_a, .env: y}]"),
            None
        );
    }
}
