//! The test of an honoured field mentions that field. Whether it also sees the effect is left to review.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::LazyLock,
};

use regex::Regex;

use super::{
    lines,
    table::{self, OTHER_GROUPS, Support},
};

/// Matches the first line of a function or a constant in Rust, Python or Bash.
static DEFINITION: LazyLock<Regex> = LazyLock::new(|| {
    let keyword = r"(?:pub\S* )?(?:async |const )?(?:fn|const|static|macro_rules!|def) (\w+)";
    Regex::new(&format!(r"^ *(?:{keyword}|(\w+)\(\) \{{)")).unwrap()
});

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// Returns the code of each function and constant, without its name and its comment lines. In a file of the
/// product, only the test module counts.
fn definitions(source: &str) -> BTreeMap<&str, String> {
    let tests = source.split_once("#[cfg(test)]\nmod tests {");
    let lines: Vec<_> = tests
        .map_or(source, |(_, tests)| tests)
        .lines()
        .filter(|line| !line.trim_start().starts_with("//") && !line.trim_start().starts_with("# "))
        .collect();
    let mut definitions = BTreeMap::<_, String>::new();
    for (index, &first) in lines.iter().enumerate() {
        let Some(name) = DEFINITION.captures(first).and_then(|it| it.get(1).or(it.get(2))) else {
            continue;
        };
        let body = lines[index + 1..].iter().take_while(|line| {
            indentation(line) > indentation(first) || !(line.trim() == "}" || DEFINITION.is_match(line))
        });
        let code = definitions.entry(name.as_str()).or_default();
        code.push_str(&first[name.end()..]);
        code.extend(body.flat_map(|line| ["\n", *line]));
    }
    definitions
}

/// Returns the code of a test, and of the functions and constants of its file that it uses, directly or not.
fn used_code(source: &str, test: &str) -> String {
    let mut unused = definitions(source);
    let mut pending = Vec::from_iter(unused.remove(test));
    let mut code = String::new();
    while let Some(next) = pending.pop() {
        pending.extend(words(&next).filter_map(|word| unused.remove(word)));
        code += &next;
    }
    code
}

/// Returns the text of the files that `code` reads with `include_str!`.
fn included_text(code: &str, folder: &Path) -> String {
    let paths = code.split("include_str!(\"").skip(1);
    paths
        .filter_map(|rest| rest.split_once('"'))
        .map(|(path, _)| fs::read_to_string(folder.join(path)).unwrap())
        .collect()
}

/// Whether `code` has the field as a whole word: as it is spelled in JSON and YAML, or in snake case.
fn mentions(code: &str, field: &str) -> bool {
    if field.contains(['-', '$']) {
        return code.contains(field);
    }
    let lowercase = field.to_lowercase();
    words(code).any(|word| word == field || (word.contains('_') && word.replace('_', "") == lowercase))
}

#[test]
fn the_test_of_an_honoured_field_mentions_it() {
    let mut report = String::new();
    for block in table::blocks() {
        let (Support::Honoured, Some((file, test))) = (block.support, &block.test) else {
            continue;
        };
        let path = table::repository().join(file);
        let mut code = used_code(&fs::read_to_string(&path).expect(file), test);
        code += &included_text(&code, path.parent().unwrap());
        let missing = block.names.iter().filter(|(group, name)| {
            let is_field = group == "query" || !OTHER_GROUPS.contains(&group.as_str());
            is_field && !mentions(&code, name.rsplit('.').next().unwrap())
        });
        let missing: BTreeSet<_> = missing.collect();
        if !missing.is_empty() {
            report += &format!("{file}::{test}\n{}", lines(missing.into_iter()));
        }
    }
    assert!(
        report.is_empty(),
        "these tests do not mention their fields; name or write one that sets the field and sees its \
         effect:\n{report}"
    );
}

#[test]
fn only_the_code_that_a_test_uses_is_a_mention() {
    let source = "fn product() { hostPID }\n#[cfg(test)]\nmod tests {\n    const POD: &str = \"podIPs: []\";\n    \
                  fn helper() {\n        POD.host_ipc\n    }\n    fn other() {\n        nodeName\n    }\n    \
                  fn tty() {\n        // subPath\n        helper(product(), hostPorts, Image);\n    }\n}\n";
    let code = used_code(source, "tty");
    for field in ["podIPs", "hostIPC"] {
        assert!(mentions(&code, field), "{field}");
    }
    for field in ["hostPID", "nodeName", "subPath", "tty", "hostPort", "image"] {
        assert!(!mentions(&code, field), "{field}");
    }
}
