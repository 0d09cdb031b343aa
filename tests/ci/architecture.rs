//! Checks the dependencies between the workspace's crates against `docs/architecture.md`. Those of tests are exempt.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

use serde_json::Value;

/// The folders whose crates may be used by those of each top folder, besides its own. The root crate wires them all together.
const MAY_USE: [(&str, &[&str]); 6] = [
    ("lib", &["runtime/sys"]),
    ("runtime", &["lib/support"]),
    ("netns-proxy", &["lib", "runtime/sys"]),
    ("node-agent", &["lib", "runtime", "netns-proxy"]),
    ("control", &["lib"]),
    // The dashboard shows a CronJob's next run, and computes it with the server's parser.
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

/// The direct dependencies of each crate within the workspace. A crate is named by its folder, which is empty for the root crate.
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
            if !is_allowed {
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
