//! A test that keeps the server from starting a task or thread whose death nothing would notice.

use std::{collections::BTreeMap, fs, path::Path};

/// The code that runs in the server's process, from the root of the repository.
const SOURCES: [&str; 7] = [
    "control",
    "lib",
    "src/backup/schedule.rs",
    "src/commands/heap.rs",
    "src/commands/server.rs",
    "src/kubeconfig",
    "src/manifests.rs",
];
/// These files and folders hold tests.
const SKIPPED: [&str; 6] = ["benches", "examples", "simulation", "testing", "tests", "spawns"];
const BARE_SPAWNS: [&str; 6] = [
    "tokio::spawn(",
    "task::spawn(",
    "runtime.spawn(",
    "runtime().spawn(",
    "thread::spawn(",
    "thread::Builder::",
];

/// The most bare spawns in each file, named from `control/` or the root, by the reason for which they need no
/// `Tasks`.
const ALLOWED: &[(&str, usize)] = &[
    // These tasks serve one request or connection, whose other end sees them die.
    ("api/src/dialer/pool.rs", 1),
    ("api/src/dialer/port_forward.rs", 1),
    ("api/src/handlers/members.rs", 1),
    ("api/src/handlers/stream/forward.rs", 1),
    ("api/src/handlers/stream/tunnel.rs", 1),
    ("api/src/handlers/websocket.rs", 1),
    ("api/src/listener/metered.rs", 1),
    ("api/src/response/unsent.rs", 1),
    ("cel/src/cost.rs", 1),
    ("lib/formats/src/decode/undecodable.rs", 1),
    ("lib/http/src/connection.rs", 1),
    ("src/peers/mod.rs", 1),
    // These tasks are timers, or only host a runtime.
    ("api/src/connection/shards.rs", 2),
    ("api/src/usage/scrape.rs", 1),
    ("store/src/rounds.rs", 1),
    // The endpoint hub logs its end, and starts again on demand.
    ("api/src/endpoints/hub.rs", 1),
    // The failure of the driver's tasks is reported to Raft's core, or closes the store.
    ("raft/src/driver.rs", 3),
    // Without this thread, files are freed at once.
    ("raft/src/freeing.rs", 1),
    // This file implements `Tasks` itself.
    ("lib/tasks/src/lib.rs", 1),
];

fn count(root: &Path, path: &Path, found: &mut BTreeMap<String, usize>) {
    let stem = path.file_stem().unwrap().to_string_lossy();
    if SKIPPED.contains(&&*stem) || stem.ends_with("_tests") {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            count(root, &entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let product = text.split("mod tests {").next().unwrap();
        let spawns: usize = BARE_SPAWNS.iter().map(|call| product.matches(call).count()).sum();
        if spawns > 0 {
            found.insert(path.strip_prefix(root).unwrap().display().to_string(), spawns);
        }
    }
}

#[test]
fn every_bare_spawn_of_the_server_has_a_reason() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = BTreeMap::new();
    for source in SOURCES {
        count(root, &root.join(source), &mut found);
    }
    assert!(!found.is_empty(), "the search finds nothing at all");
    for (file, most) in ALLOWED {
        found.retain(|path, spawns| path.trim_start_matches("control/") != *file || *spawns > *most);
    }
    assert!(
        found.is_empty(),
        "spawn these with skiff_tasks::Tasks, or add them to ALLOWED with a reason: {found:?}"
    );
}
