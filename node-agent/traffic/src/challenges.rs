//! Answers ACME HTTP-01 challenges from the ConfigMap that the leader writes.
//!
//! A watch could lag behind the CA's request, and would cost something at idle. A request therefore waits for
//! a read that began after it arrived. Requests share reads, which bounds the load that strangers can put on
//! the API server.

use std::{net::IpAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use skiff_ingress::{Challenges, Proxy};
use skiff_protocol::ingress::challenges::{CONFIG_MAP, NAMESPACE, find, is_token};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use crate::context::Context;

/// The pause after each read.
const READ_INTERVAL: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for its answer, which is long enough for the election of a leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// Lets the proxy answer challenges.
pub(crate) fn start(context: &Context, proxy: &Proxy) {
    let answers = Arc::new(Answers::default());
    proxy.set_challenges(answers.clone());
    let api = Api::namespaced(context.node.client.clone(), NAMESPACE);
    context.tasks.spawn(answers.refresh(move || read(api.clone())));
}

/// Returns the lines of all namespaces, or `None` if the server did not answer.
async fn read(api: Api<ConfigMap>) -> Option<String> {
    match timeout(READ_TIMEOUT, api.get_opt(CONFIG_MAP)).await.ok()? {
        Ok(map) => {
            let by_namespace = map.and_then(|map| map.data).unwrap_or_default();
            Some(by_namespace.into_values().collect())
        }
        Err(error) => {
            tracing::debug!(%error, "cannot read the ACME challenges");
            None
        }
    }
}

#[derive(Default)]
struct Answers {
    demand: Notify,
    /// The last successful read. A failed read wakes the receivers too.
    latest: watch::Sender<Reading>,
}

#[derive(Default)]
struct Reading {
    began: Option<Instant>,
    lines: String,
}

impl Answers {
    async fn refresh<F: Future<Output = Option<String>>>(self: Arc<Self>, read: impl Fn() -> F) {
        loop {
            self.demand.notified().await;
            let began = Some(Instant::now());
            let lines = read().await;
            self.latest.send_modify(|latest| {
                if let Some(lines) = lines {
                    *latest = Reading { began, lines };
                }
            });
            sleep(READ_INTERVAL).await;
        }
    }
}

impl Challenges for Answers {
    fn answer<'a>(
        &'a self,
        host: &'a str,
        token: &'a str,
        site_address: Option<IpAddr>,
    ) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            if !is_token(token) {
                return None;
            }
            let arrived = Some(Instant::now());
            let mut latest = self.latest.subscribe();
            let settled = latest.wait_for(|reading| {
                let is_fresh = reading.began >= arrived;
                if !is_fresh {
                    self.demand.notify_one();
                }
                is_fresh || find(&reading.lines, host, token, site_address).is_some()
            });
            let reading = timeout(ANSWER_TIMEOUT, settled).await.ok()?.ok()?;
            find(&reading.lines, host, token, site_address).map(str::to_owned)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use skiff_protocol::ingress::challenges::line;

    use super::*;

    const TOKEN: &str = "0123456789abcdefghijkl";

    #[tokio::test(start_paused = true)]
    async fn a_flood_shares_its_reads_and_hides_no_new_challenge() {
        static READS: AtomicUsize = AtomicUsize::new(0);
        let answers = Arc::new(Answers::default());
        tokio::spawn(answers.clone().refresh(|| async {
            match READS.fetch_add(1, Ordering::Relaxed) {
                0 => Some(String::new()),
                1 => None,
                _ => Some(line("shop.test", &format!("{TOKEN}.key"), &[])),
            }
        }));
        let flood = futures::future::join_all((0..1000).map(|_| answers.answer("shop.test", TOKEN, None)));
        assert!(flood.await.iter().all(Option::is_none));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(
            answers.answer("shop.test", TOKEN, None).await,
            Some(format!("{TOKEN}.key"))
        );
        assert_eq!(answers.answer("other.test", TOKEN, None).await, None);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(READS.load(Ordering::Relaxed), 3);
    }
}
