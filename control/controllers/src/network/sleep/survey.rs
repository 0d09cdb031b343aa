//! Asks all nodes for their activity. Concurrent questions share one request per node.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use skiff_sleep_plan::{Questions, Reports};
use tokio::sync::{Notify, oneshot};

use crate::machinery::{Client, Key};

/// The most concurrent rounds. A node may take a second to answer one round.
const PARALLEL_ROUNDS: usize = 4;
/// The pause after a round. It limits each node to 40 requests a second, however many Services there are.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
const PARALLEL_NODES: usize = 64;

/// The reports of the nodes that answered, by node name.
pub type Answers = Arc<HashMap<String, Reports>>;

#[derive(Default)]
pub struct Survey {
    pending: Mutex<(Questions, Vec<oneshot::Sender<Answers>>)>,
    asked: Notify,
}

impl Survey {
    /// Returns the answers of a round that starts after this call.
    pub async fn ask(&self, questions: Questions) -> Answers {
        let (sender, answers) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            pending.0.extend(questions);
            pending.1.push(sender);
        }
        self.asked.notify_one();
        answers.await.unwrap_or_default()
    }

    /// Runs rounds until the future is dropped.
    #[tracing::instrument(name = "sleep_survey", skip_all)]
    pub async fn run(&self, client: &Client) {
        futures::future::join_all([(); PARALLEL_ROUNDS].map(|()| self.run_rounds(client))).await;
    }

    async fn run_rounds(&self, client: &Client) {
        loop {
            self.asked.notified().await;
            let (questions, senders) = std::mem::take(&mut *self.pending.lock());
            if senders.is_empty() {
                continue;
            }
            let questions = &questions;
            let ask = |node: Key| async move {
                let reports = client.api.activity(&node.name, questions).await;
                let reports =
                    reports.inspect_err(|error| tracing::debug!(%node, %error, "no report of activity"));
                // A node without a report keeps every Service awake.
                (node.name, reports.unwrap_or_default())
            };
            let answers: Answers = Arc::new(
                stream::iter(client.caches.nodes.keys())
                    .map(ask)
                    .buffer_unordered(PARALLEL_NODES)
                    .collect()
                    .await,
            );
            for sender in senders {
                let _ = sender.send(answers.clone());
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }
}
