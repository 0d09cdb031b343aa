//! Links the C libraries other than libc statically, so that the binary runs wherever there is a libc.
//! `./build` makes it fully static; `cargo build` uses the machine's C library.
//!
//! Otherwise two libraries would be loaded at run time: libseccomp by its crate's choice, and libgcc (which
//! unwinds the stack) by the standard library's. An archive that comes first on the linker's command line
//! makes the shared library superfluous, and rustc tells the linker to drop unneeded ones. libseccomp and the
//! C library are under the LGPL 2.1: our sources let users relink with other versions.

use std::{path::Path, process::Command};

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-env=SKIFF_COMMIT={}", commit().unwrap_or_default());
    // The compiler has no `cfg` for the optimisation level, and `debug_assertions` can be set independently
    // of it.
    println!("cargo:rustc-check-cfg=cfg(unoptimized)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo:rustc-cfg=unoptimized");
    }
    let is = |name: &str, what: &str| std::env::var(name).is_ok_and(|value| value.contains(what));
    // Folding identical functions saves 2.5% of the binary. Only lld and similar linkers support it.
    if is("PROFILE", "release") && linker_accepts("-Wl,--icf=all") {
        println!("cargo:rustc-link-arg-bins=-Wl,--icf=all");
    }
    if is("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        // Every process reads the whole relocation table at its start, and packing shrinks the table by 5 MB.
        // A C library before 2.36 links a packed program but cannot start it.
        const PACK: &str = "-Wl,-z,pack-relative-relocs";
        let probe = Path::new(&std::env::var("OUT_DIR").unwrap_or_default()).join("probe");
        if linker_accepts(PACK) && Command::new(probe).output().is_ok_and(|ran| ran.status.success()) {
            println!("cargo:rustc-link-arg-bins={PACK}");
        }
        return;
    }
    for (archive, library) in [
        ("libseccomp.a", "static:+whole-archive=seccomp"),
        ("libgcc_eh.a", "static:+whole-archive=gcc_eh"),
    ] {
        // Without the archive, the binary needs the shared library.
        let Some(folder) = folder_of(archive) else {
            continue;
        };
        println!("cargo:rustc-link-search=native={folder}");
        println!("cargo:rustc-link-lib={library}");
    }
}

/// Returns the commit for `/version`: `SKIFF_COMMIT`, or else git's HEAD. Only a release build follows new
/// commits.
fn commit() -> Option<String> {
    println!("cargo:rerun-if-env-changed=SKIFF_COMMIT");
    if let Ok(given) = std::env::var("SKIFF_COMMIT") {
        return Some(given);
    }
    let rev_parse = |args: &[&str]| {
        let output = Command::new("git").arg("rev-parse").args(args).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    let reflog = rev_parse(&["--git-path", "logs/HEAD"])?;
    // Cargo treats a missing file as changed.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") && Path::new(&reflog).exists() {
        println!("cargo:rerun-if-changed={reflog}");
    }
    rev_parse(&["HEAD"])
}

/// Returns whether an empty program, `$OUT_DIR/probe`, links the way cargo will link ours, with one more
/// argument.
fn linker_accepts(argument: &str) -> bool {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let source = Path::new(&variable("OUT_DIR")).join("probe.rs");
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let linker = variable("RUSTC_LINKER");
    std::fs::write(&source, "fn main() {}").is_ok()
        && Command::new(variable("RUSTC"))
            .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
            .args((!linker.is_empty()).then(|| format!("-Clinker={linker}")))
            .args(["--target", &variable("TARGET"), "--out-dir", &variable("OUT_DIR")])
            .arg(format!("-Clink-arg={argument}"))
            .arg(&source)
            .output()
            .is_ok_and(|linked| linked.status.success())
}

/// Returns the directory in which the C compiler finds an archive.
fn folder_of(archive: &str) -> Option<String> {
    let asked = Command::new("cc")
        .arg(format!("-print-file-name={archive}"))
        .output()
        .ok()?;
    let path = String::from_utf8(asked.stdout).ok()?;
    // The compiler prints an unknown name unchanged, and such a path does not resolve.
    let path = std::fs::canonicalize(path.trim()).ok()?;
    Some(path.parent()?.display().to_string())
}
