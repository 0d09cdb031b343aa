//! Checks the dependencies between the workspace's crates, and between the modules of `src/`, against
//! `docs/architecture.md`. Those of the crates' tests are exempt.
//!
//! The crates' dependencies come from Cargo. Those of the modules are read from the source text: visibility
//! cannot order sibling modules, and Clippy's bans apply to a whole crate.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

use serde_json::Value;

/// The folders whose crates may be used by those of each top folder, besides its own. The root crate wires
/// them all together.
const MAY_USE: [(&str, &[&str]); 6] = [
    ("lib", &["runtime/sys"]),
    ("runtime", &["lib/support"]),
    ("netns-proxy", &["lib", "runtime/sys"]),
    ("node-agent", &["lib", "runtime", "netns-proxy"]),
    ("control", &["lib"]),
    // The dashboard answers with the server's code: selectors, table cells, schedules and drains.
    ("dashboard", &["lib", "control/resources"]),
];

/// Crates, and the folders that they must not reach through any chain of dependencies.
const MUST_NOT_REACH: [(&[&str], &[&str]); 7] = [
    (
        &[
            "node-agent/client",
            "node-agent/csi",
            "node-agent/volume",
            "node-agent/pull",
        ],
        &["node-agent/network", "netns-proxy"],
    ),
    (
        &[
            "node-agent/network",
            "node-agent/image",
            "node-agent/mirror",
            "node-agent/streaming",
        ],
        &["node-agent/client"],
    ),
    (
        &["node-agent/traffic"],
        &["node-agent/volume", "node-agent/image"],
    ),
    (&["control/api", "control/acme"], &["control/controllers"]),
    (
        &["control/controllers", "control/acme", "control/resources"],
        &["control/api", "control/store"],
    ),
    (
        &["control/raft", "control/store"],
        &["control/schema", "lib/protocol", "lib/formats"],
    ),
    (&["control/schema", "control/cel"], &["lib/protocol"]),
];

/// The direct dependencies of each crate within the workspace. A crate is named by its folder, which is empty
/// for the root crate.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn workspace() -> Graph {
    let output = Command::new("cargo")
        .args(["metadata", "--offline", "--no-deps", "--format-version=1"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let root = metadata["workspace_root"].as_str().unwrap();
    let folder = |path: &Path| path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
    let entry = |package: &Value| {
        let manifest = Path::new(package["manifest_path"].as_str().unwrap());
        let dependencies = package["dependencies"].as_array().unwrap().iter();
        let paths = dependencies
            .filter(|dependency| dependency["kind"] != "dev")
            .filter_map(|dependency| dependency["path"].as_str());
        (
            folder(manifest.parent().unwrap()),
            paths.map(|path| folder(Path::new(path))).collect(),
        )
    };
    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(entry)
        .collect()
}

fn is_within(folder: &str, parent: &str) -> bool {
    Path::new(folder).starts_with(parent)
}

fn reachable<'g>(graph: &'g Graph, from: &str) -> BTreeSet<&'g str> {
    let mut found = BTreeSet::new();
    let mut waiting = Vec::from_iter(&graph[from]);
    while let Some(next) = waiting.pop() {
        if found.insert(next.as_str()) {
            waiting.extend(&graph[next]);
        }
    }
    found
}

fn forbidden_edges(graph: &Graph) -> Vec<String> {
    let mut edges = Vec::new();
    for (user, dependencies) in graph.iter().filter(|(user, _)| !is_within(user, "tests")) {
        let rule = MAY_USE.iter().find(|(top, _)| is_within(user, top));
        for used in dependencies {
            let is_allowed = match rule {
                Some((top, others)) => {
                    is_within(used, top) || others.iter().any(|other| is_within(used, other))
                }
                None => user.is_empty() && !is_within(used, "tests"),
            };
            // The counters replace the allocator and memcmp of the program that links them.
            if !is_allowed || used == "runtime/sys/counters" {
                edges.push(format!("{user} uses {used}"));
            }
        }
    }
    for (users, folders) in MUST_NOT_REACH {
        for user in users {
            let reached = reachable(graph, user).into_iter();
            let forbidden = reached.filter(|used| folders.iter().any(|folder| is_within(used, folder)));
            edges.extend(forbidden.map(|used| format!("{user} reaches {used}")));
        }
    }
    edges
}

#[test]
fn no_crate_depends_on_one_that_the_architecture_forbids() {
    assert_eq!(forbidden_edges(&workspace()), [""; 0]);
}

#[test]
fn upward_sideways_and_indirect_edges_are_noticed() {
    let graph = workspace();
    for (user, used, complaint) in [
        ("runtime", "lib/protocol", "runtime uses lib/protocol"),
        (
            "runtime",
            "runtime/sys/counters",
            "runtime uses runtime/sys/counters",
        ),
        (
            "node-agent/spec",
            "control/schema",
            "node-agent/spec uses control/schema",
        ),
        (
            "node-agent/spec",
            "node-agent/network",
            "node-agent/csi reaches node-agent/network",
        ),
        (
            "control/acme",
            "control/controllers",
            "control/acme reaches control/controllers",
        ),
    ] {
        let mut graph = graph.clone();
        graph.get_mut(user).unwrap().insert(used.into());
        assert!(
            forbidden_edges(&graph).contains(&complaint.to_owned()),
            "{complaint}"
        );
    }
}

#[test]
fn the_architecture_page_names_every_crate_of_the_product() {
    let page = include_str!("../../docs/architecture.md");
    for folder in workspace()
        .keys()
        .filter(|folder| !folder.is_empty() && !is_within(folder, "tests"))
    {
        assert!(
            page.contains(&format!("| `{folder}` |")),
            "docs/architecture.md has no row for {folder}"
        );
    }
}

/// Returns the modules of `src/` in the order of their rows on the architecture page, the highest first.
fn modules_from_the_top() -> Vec<&'static str> {
    let page = include_str!("../../docs/architecture.md");
    let table = page
        .lines()
        .skip_while(|line| !line.starts_with("| layer of `src/` |"));
    let rows = table.take_while(|line| line.starts_with('|')).skip(2);
    let cells = rows.map(|row| row.split('|').nth(2).unwrap());
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

/// Returns each source file of `src/` with the path of its module.
fn sources(dir: &Path, module: &[String]) -> Vec<(Vec<String>, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let mut inner = module.to_vec();
        inner.push(path.file_stem().unwrap().to_str().unwrap().to_owned());
        if path.is_dir() {
            found.extend(sources(&path, &inner));
        } else {
            inner.pop_if(|name| name == "mod");
            found.push((inner, std::fs::read_to_string(path).unwrap()));
        }
    }
    found
}

/// Returns the paths that a module's code names through `crate::` or `super::`, from the root of the crate.
/// Its inline tests are left out.
fn used_paths(module: &[String], source: &str) -> Vec<Vec<String>> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: Vec<_> = product
        .lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    let code = code.join(" ");
    let lexer = regex::Regex::new(r"\w+|::|\S").unwrap();
    let mut tokens = lexer.find_iter(&code).map(|token| token.as_str()).peekable();
    let mut paths = Vec::new();
    while let Some(token) = tokens.next() {
        let root = match token {
            "crate" => &[],
            "super" => &module[..module.len() - 1],
            _ => continue,
        };
        if tokens.next_if_eq(&"::").is_some() {
            read_tree(&mut tokens, root.to_vec(), &mut paths);
        }
    }
    paths
}

/// Reads a path, or a tree of paths in braces, that continues `path`.
fn read_tree<'a>(
    tokens: &mut std::iter::Peekable<impl Iterator<Item = &'a str>>,
    mut path: Vec<String>,
    paths: &mut Vec<Vec<String>>,
) {
    match tokens.next().unwrap() {
        "{" => {
            while tokens.next_if_eq(&"}").is_none() {
                read_tree(tokens, path.clone(), paths);
                while tokens.next_if(|token| ![",", "}"].contains(token)).is_some() {}
                tokens.next_if_eq(&",");
            }
            return;
        }
        "super" => {
            path.pop();
        }
        name => path.push(name.to_owned()),
    }
    match tokens.next_if_eq(&"::") {
        Some(_) => read_tree(tokens, path, paths),
        None => paths.push(path),
    }
}

/// Returns the uses of a module from the same or a higher place on the page, and the commands that use each
/// other.
fn misplaced_uses(sources: &[(Vec<String>, String)]) -> BTreeSet<String> {
    let order = modules_from_the_top();
    let place = |name: &str| order.iter().position(|listed| *listed == name);
    let mut faults = BTreeSet::new();
    let mut commands = Graph::new();
    for (module, source) in sources {
        let user = &module[0];
        if place(user).is_none() {
            faults.insert(format!("docs/architecture.md has no row for {user}"));
        }
        for path in used_paths(module, source) {
            if place(&path[0]) < place(user) {
                faults.insert(format!("{user} uses {}", path[0]));
            }
            if let ([top, from, ..], [other_top, to, ..]) = (&module[..], &path[..])
                && [top, other_top] == ["commands"; 2]
                && from != to
            {
                commands.entry(to.clone()).or_default();
                commands.entry(from.clone()).or_default().insert(to.clone());
            }
        }
    }
    let cyclic = commands
        .keys()
        .filter(|command| reachable(&commands, command).contains(command.as_str()));
    faults.extend(cyclic.map(|command| format!("commands::{command} is in a cycle")));
    faults
}

fn source_folder() -> Vec<(Vec<String>, String)> {
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &[])
}

#[test]
fn each_module_of_the_command_line_uses_only_those_below_it() {
    let sources = source_folder();
    assert_eq!(misplaced_uses(&sources), BTreeSet::new());
    for listed in modules_from_the_top() {
        assert!(
            sources.iter().any(|(module, _)| module[0] == listed),
            "src/ has no module {listed}"
        );
    }
}

#[test]
fn an_upward_use_of_a_module_is_noticed_however_it_is_written() {
    for (module, code, complaint) in [
        (
            "paths",
            "use crate::{output::{self, say}, monitor::launch as start};",
            "paths uses monitor",
        ),
        (
            "settings::file",
            "fn f() { super::super::cli::Cli::command(); }",
            "settings uses cli",
        ),
        (
            "commands::check",
            "use super::up;",
            "commands::check is in a cycle",
        ),
        ("novel", "", "docs/architecture.md has no row for novel"),
    ] {
        let mut sources = source_folder();
        sources.push((module.split("::").map(str::to_owned).collect(), code.to_owned()));
        assert!(misplaced_uses(&sources).contains(complaint), "{complaint}");
    }
}
