//! A test that keeps the top-level modules in layers, so that their imports form no cycle.
//!
//! It searches the source text, because the compiler allows cycles within a crate, and Clippy cannot ban an
//! import for some modules only. A crate for each layer would make their shared internals public.

use std::{collections::BTreeSet, fs, path::Path};

/// The top-level modules, from top to bottom. A module may import only modules of later rows.
const LAYERS: &[&str] = &[
    "server",
    "listener",
    "filters",
    "router",
    "handlers",
    "app",
    "flow sleep",
    "aggregation",
    "audit endpoints images mounted_objects token_cache usage watch",
    "connection discovery openapi registry table",
    "admission conversion oidc redact",
    "dialer",
    "storage",
    "metrics response",
    "request tunnels",
    "administration budget earlier_releases emulation members selector",
    "component confirmation front_proxy keyspace old_peers profile range recent series status",
];

fn layer(module: &str) -> Option<usize> {
    let has_module = |row: &&str| row.split(' ').any(|name| name == module);
    LAYERS.iter().position(has_module)
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

/// Returns the code of a file or folder, without tests and comment lines.
fn product_code(path: &Path) -> String {
    if path.file_stem().unwrap() == "tests" {
        return String::new();
    }
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .map(|entry| product_code(&entry.unwrap().path()))
            .collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return String::new();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.split("mod tests {").next().unwrap().split_inclusive('\n');
    lines
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect()
}

/// Returns the first segment of each path that starts with `crate::`, also within a group such as
/// `crate::{a::B, c}`.
fn imports(code: &str) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        names.extend(words(path).next());
        if !path.starts_with('{') {
            continue;
        }
        let mut depth = 0;
        for (at, character) in path.char_indices() {
            match character {
                '{' => depth += 1,
                '}' if depth == 1 => break,
                '}' => depth -= 1,
                ',' if depth == 1 && !path[at + 1..].trim_start().starts_with('}') => {
                    names.extend(words(&path[at..]).next());
                }
                _ => {}
            }
        }
    }
    names
}

/// Returns the module from which the crate root re-exports `name`, or else `name` itself.
fn origin<'a>(root: &'a str, name: &'a str) -> &'a str {
    let mut exports = root
        .split("pub use ")
        .skip(1)
        .map(|rest| rest.split(';').next().unwrap());
    let export =
        exports.find(|export| name.starts_with(char::is_uppercase) && words(export).any(|word| word == name));
    export.and_then(|export| words(export).next()).unwrap_or(name)
}

#[test]
fn a_module_imports_only_from_lower_layers() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let root = product_code(&sources.join("lib.rs"));
    let mut violations = Vec::new();
    for entry in fs::read_dir(&sources).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        let code = product_code(&path);
        if code.is_empty() || module == "lib" {
            continue;
        }
        let own = layer(module).unwrap_or_else(|| panic!("add `{module}` to LAYERS"));
        for name in imports(&code) {
            let imported = origin(&root, name);
            if imported != module && layer(imported).is_some_and(|other| other <= own) {
                violations.push(format!("{module} imports {imported}"));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "these imports go against LAYERS: {violations:?}"
    );
}

#[test]
fn imports_are_found_in_groups_in_expressions_and_behind_re_exports() {
    let code =
        "use crate::{\n a::{B, inner},\n c, Member,\n};\nuse other::{x, y};\nfn f() { crate::d::e(1, z) }";
    assert_eq!(imports(code), BTreeSet::from(["Member", "a", "c", "d"]));
    let root = "pub use m::{Member, Other};\npub struct Config;";
    assert_eq!([origin(root, "Member"), origin(root, "Config")], ["m", "Config"]);
}
