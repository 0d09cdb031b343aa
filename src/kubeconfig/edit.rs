//! Edits the top-level fields of a YAML file as text, which keeps its comments, order and layout.

use std::ops::Range;

pub fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

/// Joins lines with the line ending of `original`.
pub fn join(lines: &[String], original: &str) -> String {
    let ending = if original.contains("\r\n") { "\r\n" } else { "\n" };
    lines.join(ending) + ending
}

/// Replaces the item at `position` of a top-level block list, or inserts one at its start. The caller
/// verifies the result.
pub fn put_item(text: &str, list: &str, position: Option<usize>, item: &str) -> String {
    let mut lines = lines(text);
    let key = format!("{list}:");
    let start = lines
        .iter()
        .position(|line| line.starts_with(&key))
        .unwrap_or_else(|| {
            lines.push(key.clone());
            lines.len() - 1
        });
    if let Some(rest) = ["null", "[]"]
        .iter()
        .find_map(|empty| lines[start][key.len()..].trim_start().strip_prefix(empty))
    {
        lines[start] = format!("{key}{rest}");
    }
    let (indent, items) = items(&lines, start + 1);
    let replaced = position.and_then(|position| items.get(position).cloned());
    let replaced = replaced.unwrap_or(start + 1..start + 1);
    let comments = lines[replaced.clone()]
        .iter()
        .filter(|line| is_comment(line))
        .cloned();
    let line = |(index, line)| format!("{:indent$}{} {line}", "", if index == 0 { '-' } else { ' ' });
    let new: Vec<_> = item.lines().enumerate().map(line).chain(comments).collect();
    lines.splice(replaced, new);
    join(&lines, text)
}

/// Removes the item at `position` of a top-level block list, but no line that holds only a comment. The
/// caller verifies the result.
pub fn remove_item(text: &str, list: &str, position: usize) -> String {
    let mut lines = lines_with_endings(text);
    let key = format!("{list}:");
    let Some(start) = lines.iter().position(|line| line.starts_with(&key)) else {
        return text.to_owned();
    };
    let (_, items) = items(&lines, start + 1);
    let Some(item) = items.get(position) else {
        return text.to_owned();
    };
    if items.len() == 1 {
        lines[start].insert_str(key.len(), " []");
    }
    for line in &mut lines[item.clone()] {
        if !is_comment(line) {
            line.clear();
        }
    }
    lines.concat()
}

/// Replaces the value of a top-level key with the empty string, and keeps a comment after it. The caller
/// verifies the result.
pub fn clear_value(text: &str, key: &str) -> String {
    let mut lines = lines_with_endings(text);
    let key = format!("{key}:");
    if let Some(line) = lines.iter_mut().find(|line| line.starts_with(&key)) {
        // A `#` may also be part of a quoted value, so a comment starts only where the text before it is
        // complete.
        let comment = line.match_indices('#').map(|(at, _)| at).find(|&at| {
            line[..at].ends_with([' ', '\t'])
                && skiff_formats::yaml::parse_all(&line.as_bytes()[..at]).is_ok()
        });
        let end = line[..comment.unwrap_or(line.len())].trim_end().len();
        line.replace_range(key.len()..end, " \"\"");
    }
    lines.concat()
}

fn lines_with_endings(text: &str) -> Vec<String> {
    text.split_inclusive('\n').map(str::to_owned).collect()
}

fn is_comment(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

/// Returns the indentation and the lines of each item of the block list that starts at line `from`.
fn items(lines: &[String], from: usize) -> (usize, Vec<Range<usize>>) {
    let mut indent = None;
    let mut items = Vec::<Range<usize>>::new();
    for (number, line) in lines
        .iter()
        .enumerate()
        .skip(from)
        .filter(|(_, line)| !is_comment(line))
    {
        let depth = line.len() - line.trim_start().len();
        let is_item = line.trim_start().starts_with('-') && !line.starts_with("---");
        match items.last_mut() {
            Some(last) if Some(depth) > indent => last.end = number + 1,
            _ if is_item => {
                indent = Some(depth);
                items.push(number..number + 1);
            }
            _ => break,
        }
    }
    (indent.unwrap_or(0), items)
}
