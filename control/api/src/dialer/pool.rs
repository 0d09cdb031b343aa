//! Idle HTTP/1.1 connections, by backend and TLS parameters.

use std::{collections::HashMap, sync::Arc, time::Duration};

use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Backend, Trust};
use crate::{front_proxy::Identity, response::Body, tunnels::spawn_for_stream};

/// A connection is closed after one to two of these without a request: sooner than most servers would, so
/// that a request seldom meets their close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_IDLE_PER_KEY: usize = 32;

/// The backend, the name in its certificate, who must have signed that, and our client certificate.
pub(super) type Key = (Backend, String, Trust, Option<Identity>);
type IdleConnections = HashMap<Key, Vec<(SendRequest<Body>, Instant)>>;

#[derive(Default)]
pub(super) struct Pool(Arc<Mutex<IdleConnections>>);

impl Pool {
    /// Takes the connection that was used last.
    pub(super) fn take(&self, key: &Key) -> Option<SendRequest<Body>> {
        Some(self.0.lock().get_mut(key)?.pop()?.0)
    }

    /// Keeps a connection, once its current response has been read to the end.
    pub(super) fn keep(&self, key: Key, mut sender: SendRequest<Body>) {
        let idle = self.0.clone();
        spawn_for_stream(async move {
            if sender.ready().await.is_ok() {
                let mut idle = idle.lock();
                let senders = idle.entry(key).or_default();
                if senders.len() < MAX_IDLE_PER_KEY {
                    senders.push((sender, Instant::now()));
                }
            }
        });
    }

    /// Closes idle connections, until the future is dropped.
    pub(super) async fn reap(&self) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            self.0.lock().retain(|_, senders| {
                senders.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
                !senders.is_empty()
            });
        }
    }
}
