//! The `skiff-oci` binary. `tests/oci` runs containers with it.

use std::process::Command;

fn run(args: &[&str]) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_skiff-oci"));
    command.args(args).output().unwrap()
}

#[test]
fn takes_runtime_arguments_and_returns_runtime_exit_codes() {
    let output = run(&["--version"]);
    assert!(output.stdout.starts_with(b"skiff-oci version "), "{output:?}");
    let root = tempfile::tempdir().unwrap();
    let output = run(&["--root", root.path().to_str().unwrap(), "exec", "missing", "true"]);
    assert_eq!(output.status.code(), Some(255), "{output:?}");
    assert_eq!(output.stderr, b"exec failed: container does not exist\n");
}
