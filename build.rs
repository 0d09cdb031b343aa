//! How the program is linked. `./build` makes it static; `cargo build` with the machine's C library, and then this links the other C
//! libraries we use into it, so that the one file runs wherever there is a libc.
//!
//! Both would be found at run time otherwise: libseccomp by its crate's choice, libgcc (which unwinds the stack) by the standard
//! library's. An archive that comes first on the linker's command line makes the shared library superfluous, and rustc tells the
//! linker to leave out what is not needed. libseccomp and the C library are under the LGPL 2.1: with our sources anybody can link others.

use std::{path::Path, process::Command};

/// Has the linker take an option for the program.
fn link(option: &str) {
    println!("cargo:rustc-link-arg-bins={option}");
}

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=SKIFF_SYMBOLS");
    let is = |name: &str, what: &str| std::env::var(name).is_ok_and(|value| value.contains(what));
    if is("PROFILE", "release") {
        // Profilers need the symbols.
        if std::env::var_os("SKIFF_SYMBOLS").is_none() {
            // Cargo forgets `strip` for a package whose profile has settings of its own, and ours is made small.
            link("-Wl,--strip-all");
            // Functions that came to the same code are one, which saves a fortieth of the program. The linker of other architectures can't.
            if is("CARGO_CFG_TARGET_ARCH", "x86_64") {
                link("-Wl,--icf=all");
            }
        }
    }
    if is("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        // GCC's start code registers the table for unwinding where the program's headers lead to it as well, and touches it for that.
        for function in ["__register_frame_info", "__deregister_frame_info"] {
            link(&format!("-Wl,--wrap={function},--defsym=__wrap_{function}=0"));
        }
        return;
    }
    // At a fixed address: relocating 100 000 pointers at each start costs 4 MB of memory in every process and a part of the
    // time in which a container starts. Stack, heap and libraries still lie anywhere (docs/security.md).
    link("-no-pie");
    for (archive, library) in [
        ("libseccomp.a", "static:+whole-archive=seccomp"),
        ("libgcc_eh.a", "static:+whole-archive=gcc_eh"),
    ] {
        // Where the archive is not installed the program needs the shared library.
        let Some(folder) = folder_of(archive) else {
            continue;
        };
        println!("cargo:rustc-link-search=native={folder}");
        println!("cargo:rustc-link-lib={library}");
    }
}

/// Where the C compiler finds an archive.
fn folder_of(archive: &str) -> Option<String> {
    let asked = Command::new("cc")
        .arg(format!("-print-file-name={archive}"))
        .output()
        .ok()?;
    let path = String::from_utf8(asked.stdout).ok()?;
    let path = std::fs::canonicalize(Path::new(path.trim())).ok()?;
    // An unknown name comes back as it is.
    path.is_absolute()
        .then(|| path.parent().map(|folder| folder.display().to_string()))?
}
