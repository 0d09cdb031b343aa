//! Tests that complete the ban on bare spawns in `control/clippy.toml`. The ban keeps the server from
//! starting a task or thread whose death nothing would notice.

use std::{fs, path::Path};

/// The code of the root package that runs in the server's process.
const SERVER_SOURCES: [&str; 5] = [
    "src/backup/schedule.rs",
    "src/commands/heap.rs",
    "src/commands/server.rs",
    "src/kubeconfig",
    "src/manifests.rs",
];
const BARE_SPAWNS: [&str; 6] = [
    "tokio::spawn(",
    "task::spawn(",
    "runtime.spawn(",
    "runtime().spawn(",
    "thread::spawn(",
    "thread::Builder::",
];

fn assert_no_bare_spawn(path: &Path) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            assert_no_bare_spawn(&entry.unwrap().path());
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let product = text.split("mod tests {").next().unwrap();
        let found = BARE_SPAWNS.iter().find(|call| product.contains(**call));
        assert_eq!(found, None, "{path:?}: spawn with skiff_tasks::Tasks");
    }
}

/// The lint cannot cover these files. The root package's `clippy.toml` is also that of the agent, the proxy
/// and the runtime, whose spawns are not restricted.
#[test]
fn the_servers_code_in_the_root_package_has_no_bare_spawn() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    for source in SERVER_SOURCES {
        assert_no_bare_spawn(&root.join(source));
    }
}

/// Clippy has no way for one configuration to include another.
#[test]
fn the_servers_clippy_configuration_repeats_every_ban_of_the_root() {
    let server = include_str!("../clippy.toml");
    let root = include_str!("../../clippy.toml");
    for line in root.lines().filter(|line| !line.starts_with('#')) {
        assert!(server.contains(line), "add to control/clippy.toml: {line}");
    }
}
