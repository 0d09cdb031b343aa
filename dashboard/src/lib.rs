//! The web dashboard: an ordinary API client that serves live pages on loopback. The main path starts at
//! [`Dashboard::serve`], which runs the routes of `server.rs`.
//!
//! The browser loads a static shell and opens one server-sent event stream per page (`server`). Each event is
//! the page rendered again (`views`) from watches and polls that run only while a page reads them (`cache`).
//! `guard` decides which requests are served. Only `actions`, `drain`, `edit` and `terminal` change the
//! cluster.
//! The crate `skiff-diagnosis` explains problems, and provides the API client, the watches and the model of
//! objects.

mod actions;
mod cache;
mod drain;
mod edit;
mod format;
mod guard;
mod helm;
mod live;
mod logs;
mod order;
mod query;
mod route;
mod server;
mod styled;
mod terminal;
mod views;

use std::{convert::Infallible, io, net::Ipv4Addr, sync::Arc};

use skiff_diagnosis::{api, object, secret_filter};
use tokio::net::TcpListener;

pub use crate::cache::ForwardedAddresses;
use crate::{cache::Cache, guard::Guard, server::App};

/// A dashboard that is bound to its port.
pub struct Dashboard {
    listener: TcpListener,
    app: Arc<App>,
}

impl Dashboard {
    /// Listens on `127.0.0.1:port`, or on a free port for 0. Pages show `context` as the name of the cluster.
    ///
    /// # Errors
    /// When the port cannot be bound.
    pub async fn bind(
        cluster: skiff_diagnosis::cache::Cache,
        context: String,
        port: u16,
        forwarded: Option<ForwardedAddresses>,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let app = Arc::new(App {
            guard: Guard::new(listener.local_addr()?),
            cache: Cache::new(cluster, forwarded),
            context,
        });
        Ok(Self { listener, app })
    }

    /// Returns the URL with this run's token. Its holder has the client's rights: keep it off command lines.
    pub fn url(&self) -> String {
        self.app.guard.url()
    }

    /// Returns a URL that is safe on a browser's command line: it works once, and only for this process's
    /// user.
    pub fn launch_url(&self) -> String {
        self.app.guard.launch_url()
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) -> Infallible {
        server::serve(self.listener, self.app).await
    }
}
