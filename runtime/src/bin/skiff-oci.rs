//! `skiff-oci`: the OCI runtime alone, for podman, containerd and Docker. It behaves like `skiff oci` and
//! starts faster.

use std::process::ExitCode;

fn main() -> ExitCode {
    // Hooks would inherit the signals that our caller has blocked.
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    ExitCode::from(u8::try_from(skiff_runtime::cli::main(&args)).unwrap_or(1))
}
