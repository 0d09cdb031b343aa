//! Runs every fuzz target on its seeds, and on mutations of them that are the same in each run.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

const MUTATIONS_PER_SEED: usize = 100;

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("cannot list {folder:?}: {error}"));
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!files.is_empty(), "{folder:?} is empty");
    files.sort();
    files
}

/// Returns a copy of `seed`, which must not be empty, with one random change.
fn mutate(seed: &[u8], random: &mut StdRng) -> Vec<u8> {
    let mut input = seed.to_vec();
    let at = random.random_range(0..seed.len());
    match random.random_range(0..4) {
        0 => input[at] = random.random(),
        1 => input.insert(at, seed[random.random_range(0..seed.len())]),
        2 => {
            input.remove(at);
        }
        _ => input.truncate(at),
    }
    input
}

#[test]
fn every_fuzz_target_passes_on_its_seeds_and_their_mutations() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut failures = Vec::new();
    for source in files_in(&package.join("targets")) {
        let target = source.file_stem().unwrap();
        let inputs = tempfile::tempdir().unwrap();
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_dbus")).with_file_name(target));
        for path in files_in(&package.join("seeds").join(target)) {
            let seed = fs::read(&path).unwrap();
            command.arg(&path);
            let mut random = StdRng::seed_from_u64(0);
            for number in 0..MUTATIONS_PER_SEED {
                let name = format!("{}-{number}", path.file_name().unwrap().display());
                let input = inputs.path().join(name);
                fs::write(&input, mutate(&seed, &mut random)).unwrap();
                command.arg(input);
            }
        }
        let output = command.output().unwrap();
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            failures.push(format!("{target:?}: {}\n{stderr}", output.status));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
