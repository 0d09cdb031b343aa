//! The `skiff` binary as cargo links it. `./build` checks its static binaries itself.

use std::{fs::File, io::Read, os::unix::process::CommandExt, process::Command};

const BINARY: &str = env!("CARGO_BIN_EXE_skiff");

#[test]
fn is_position_independent() {
    const ET_DYN: u16 = 3;
    let mut header = [0; 18];
    File::open(BINARY).unwrap().read_exact(&mut header).unwrap();
    assert_eq!(&header[..4], b"\x7fELF");
    assert_eq!(u16::from_ne_bytes([header[16], header[17]]), ET_DYN);
}

/// `.cargo/config.toml` asks rustc for partial RELRO, and relies on the linker for the rest.
#[test]
fn has_full_relro() {
    let mut readelf = Command::new("readelf");
    let output = readelf
        .args(["--segments", "--dynamic", BINARY])
        .output()
        .unwrap();
    let headers = String::from_utf8(output.stdout).unwrap();
    assert!(
        headers.contains("GNU_RELRO") && headers.contains("BIND_NOW"),
        "{headers}"
    );
}

#[test]
fn contains_the_oci_runtime() {
    for (name, args, expected) in [
        ("skiff", &["oci", "--version"][..], "skiff oci version "),
        ("/usr/bin/skiff-oci", &["--version"], "skiff-oci version "),
    ] {
        let output = Command::new(BINARY).arg0(name).args(args).output().unwrap();
        assert!(output.stdout.starts_with(expected.as_bytes()), "{output:?}");
    }
}
