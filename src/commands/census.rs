//! Lets `tests/bench/churn` read the live heap of a server or an agent that has the variable
//! `SKIFF_TEST_COUNT_HEAP`.
//!
//! The count is not a metric, because a request for it would then pass through the heaps that it measures.

use std::{
    io::{self, BufWriter, Write as _},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
};

use skiff_allocator::census;
use skiff_support::absence::if_present;

/// Starts counting, if the variable is set.
pub fn start_if_asked() {
    if std::env::var_os("SKIFF_TEST_COUNT_HEAP").is_some() {
        census::start();
    }
}

/// While the heap is counted, answers each connection to `ROLE-heap.sock` in the run directory.
pub fn serve(run: &Path, role: &str) {
    if census::is_on()
        && let Err(error) = listen(&run.join(format!("{role}-heap.sock")))
    {
        tracing::warn!(%error, "failed to serve the count of the heap");
    }
}

fn listen(path: &Path) -> io::Result<()> {
    if_present(std::fs::remove_file(path))?;
    let listener = UnixListener::bind(path)?;
    let answer_all = move || {
        let _span = tracing::info_span!("census").entered();
        for client in listener.incoming() {
            if let Err(error) = client.and_then(answer) {
                tracing::warn!(%error, "failed to send the count of the heap");
            }
        }
    };
    std::thread::Builder::new()
        .name("census".into())
        .spawn(answer_all)?;
    Ok(())
}

/// Writes lines of a class and its live bytes. A class is the size of Rust's blocks, or `c` for C's.
fn answer(client: UnixStream) -> io::Result<()> {
    let mut client = BufWriter::new(client);
    if let Some(bytes) = census::foreign_bytes() {
        writeln!(client, "c {bytes}")?;
    }
    for (size, bytes) in census::live_bytes() {
        writeln!(client, "{size} {bytes}")?;
    }
    client.flush()
}
