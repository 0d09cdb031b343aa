//! A page that is rendered again whenever the cache changes.

use std::{sync::Arc, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::{sync::watch, time::Instant};

use crate::{cache::LINGER, route::Route, server::App, views};

/// How long a new page waits for its data before it is shown incomplete.
const FIRST_RENDER_TIMEOUT: Duration = Duration::from_millis(700);
const MIN_RENDER_INTERVAL: Duration = Duration::from_millis(250);
/// Ages change without an event, and rendering keeps the page's feeds alive.
const MAX_RENDER_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a rendering is this multiple of its CPU time, so that a page of a busy, large cluster gets
/// fewer updates and a tenth of a core.
const PAUSE_FACTOR: u32 = 9;

pub struct LivePage {
    app: Arc<App>,
    route: Route,
    changes: watch::Receiver<()>,
    sent: String,
    opened: Instant,
    next_render: Instant,
}

impl LivePage {
    pub fn new(app: Arc<App>, route: Route) -> Self {
        let mut changes = app.cache.cluster.changes();
        changes.mark_changed();
        Self {
            app,
            route,
            changes,
            sent: String::new(),
            opened: Instant::now(),
            next_render: Instant::now(),
        }
    }

    /// Waits until the page differs from what was sent last. `None` if rendering panicked.
    pub async fn next(&mut self) -> Option<&str> {
        loop {
            tokio::time::sleep_until(self.next_render).await;
            let timeout = if self.sent.is_empty() {
                MIN_RENDER_INTERVAL
            } else {
                MAX_RENDER_INTERVAL
            };
            let _ = tokio::time::timeout(timeout, self.changes.changed()).await;
            let app = self.app.clone();
            let route = self.route.clone();
            let render = move || with_cpu_time(|| views::render(&app.cache, &app.context, &route));
            let (page, cpu_time) = tokio::task::spawn_blocking(render).await.ok()?;
            if self.sent.is_empty() && page.is_loading && self.opened.elapsed() < FIRST_RENDER_TIMEOUT {
                continue;
            }
            // The pause ends well before the page's feeds would stop.
            let pause = (cpu_time * PAUSE_FACTOR).clamp(MIN_RENDER_INTERVAL, LINGER / 2);
            self.next_render = Instant::now() + pause;
            if page.html != self.sent {
                self.sent = page.html;
                return Some(&self.sent);
            }
        }
    }
}

/// Calls `work`, and also returns the CPU time that it took on this thread.
fn with_cpu_time<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let started = clock_gettime(ClockId::ThreadCPUTime);
    let result = work();
    let used = clock_gettime(ClockId::ThreadCPUTime) - started;
    (result, used.try_into().unwrap_or_default())
}
