//! The log of a long-running process.

/// Starts logging to standard error. `SKIFF_LOG` is the filter, in the syntax of `RUST_LOG`.
pub fn start() {
    start_to(std::io::stderr);
}

/// Starts logging as [`start`] does, but to another writer.
pub fn start_to<W: std::io::Write + 'static>(writer: fn() -> W) {
    use tracing_subscriber::EnvFilter;
    // The log engine warns of a damaged file when it truncates the record that a killed server was writing.
    // The store detects and reports any other damage. rustls warns of every client that sends an IP address
    // as the server name.
    let filter = EnvFilter::try_from_env("SKIFF_LOG")
        .unwrap_or_else(|_| EnvFilter::new("info,raft_engine=error,rustls=error"));
    // The call fails only if logging has been started already.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(false)
        // It would report a failed write with `eprintln!`, which panics when the log file's disk is full.
        .log_internal_errors(false)
        .try_init();
}
