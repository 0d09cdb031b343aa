//! A page that is rendered again whenever the cache changes.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};

use crate::{route::Route, server::App, views};

/// How long a new page waits for its data before it is shown incomplete.
const FIRST_RENDER_TIMEOUT: Duration = Duration::from_millis(700);
const MIN_RENDER_INTERVAL: Duration = Duration::from_millis(250);
/// Ages change without an event, and rendering keeps the page's feeds alive.
const MAX_RENDER_INTERVAL: Duration = Duration::from_secs(2);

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
            let started = Instant::now();
            let render = move || views::render(&app.cache, &app.context, &route);
            let page = tokio::task::spawn_blocking(render).await.ok()?;
            if self.sent.is_empty() && page.is_loading && self.opened.elapsed() < FIRST_RENDER_TIMEOUT {
                continue;
            }
            // A busy, large cluster gets fewer updates instead of a whole core.
            self.next_render =
                Instant::now() + (started.elapsed() * 4).clamp(MIN_RENDER_INTERVAL, MAX_RENDER_INTERVAL);
            if page.html != self.sent {
                self.sent = page.html;
                return Some(&self.sent);
            }
        }
    }
}
