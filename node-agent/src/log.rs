//! Writes the agent's log on a thread of its own. Standard error is often a file in the data directory, and a
//! frozen disk would otherwise stop every thread that logs.

use std::{
    io::{self, Write},
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    time::Duration,
};

use skiff_tasks::shares::{Allowance, Charge};

/// The limit on the bytes that wait to be written. Lines beyond a namespace's share are dropped.
const QUEUE_BYTES: usize = 1 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<Queue> = OnceLock::new();
static DROPPED: AtomicUsize = AtomicUsize::new(0);

enum Entry {
    Line(Vec<u8>, Charge),
    /// A marker whose sender is dropped when all earlier lines are written.
    Flush(Sender<()>),
}

struct Queue {
    entries: Sender<Entry>,
    room: Allowance,
}

impl Queue {
    fn new() -> (Self, Receiver<Entry>) {
        let (entries, receiver) = mpsc::channel();
        let room = Allowance::new(QUEUE_BYTES);
        (Self { entries, room }, receiver)
    }

    /// Queues a line, and returns whether there was room.
    fn push(&self, line: &[u8]) -> bool {
        let Some(charge) = self.room.take(namespace_of(line), line.len()) else {
            return false;
        };
        self.entries.send(Entry::Line(line.to_vec(), charge)).is_ok()
    }
}

/// Returns the first `namespace` field of a line, which is that of its pod's span if it has one. Other lines
/// have one share together.
fn namespace_of(line: &[u8]) -> &str {
    let (_, value) = str::from_utf8(line)
        .unwrap_or_default()
        .split_once("namespace=")
        .unwrap_or_default();
    value
        .trim_start_matches('"')
        .split(['"', ' ', '}', '\n'])
        .next()
        .unwrap_or_default()
}

/// Standard error for a logger. Once the agent may have threads, a write never blocks.
#[derive(Clone, Copy, Debug)]
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = QUEUE.get() else {
            return io::stderr().write(line);
        };
        if !queue.push(line) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts the thread. The process must have entered its namespaces.
pub(crate) fn start_writer() -> io::Result<()> {
    let (queue, entries) = Queue::new();
    std::thread::Builder::new().name("log".into()).spawn(move || {
        for entry in entries {
            match entry {
                Entry::Line(line, _charge) => {
                    // A failure to write the log has nowhere to be reported.
                    let _ = io::stderr().write_all(&line);
                }
                Entry::Flush(waiter) => drop(waiter),
            }
            if let count @ 1.. = DROPPED.swap(0, Ordering::Relaxed) {
                let _ = writeln!(
                    io::stderr(),
                    "skiff agent: dropped {count} log lines, because the log was too slow"
                );
            }
        }
    })?;
    let _ = QUEUE.set(queue);
    Ok(())
}

/// Waits until the queued lines are written, for a second at most.
pub(crate) fn flush() {
    let (waiter, written) = mpsc::channel();
    let Some(queue) = QUEUE.get() else { return };
    if queue.entries.send(Entry::Flush(waiter)).is_ok() {
        let _ = written.recv_timeout(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_while_the_disk_hangs_loses_no_line_of_another_namespace_or_of_the_node() {
        let (queue, _unwritten) = Queue::new();
        let line = |namespace| {
            format!("INFO pod{{namespace=\"{namespace}\" name=\"p\"}}: failed error=\"namespace=blue\"\n")
        };
        let flood = (0..).take_while(|_| queue.push(line("red").as_bytes()));
        assert!(flood.count() * line("red").len() <= QUEUE_BYTES / 2 + line("red").len());
        assert!(!queue.push(format!("WARN {:99} namespace=red\n", "a longer line").as_bytes()));
        for _ in 0..1000 {
            assert!(queue.push(line("blue").as_bytes()) && queue.push(b"INFO node registered\n"));
        }
    }
}
