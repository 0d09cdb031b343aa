//! The threads that keep the controllers, Raft's streams and the API from waiting for each other.
//!
//! A tokio worker looks at sockets and timers only after a number of task polls, and a controller's poll may
//! take milliseconds. On a shared runtime that can add up to the election timeout. The kernel, in contrast,
//! prefers the thread that has slept.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Task polls between two looks at sockets and timers. Tokio's default is 61.
const EVENT_INTERVAL: u32 = 7;

/// An async runtime that may be dropped inside another runtime. Its tasks end with it.
pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    /// Starts a runtime with `count` threads.
    pub fn start(name: &str, count: usize) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.thread_name(name).worker_threads(count);
        Ok(Self(Some(
            builder.event_interval(EVENT_INTERVAL).enable_all().build()?,
        )))
    }

    /// Returns the handle that spawns tasks on these threads.
    pub fn handle(&self) -> &Handle {
        self.0.as_ref().expect("only the drop takes it").handle()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
