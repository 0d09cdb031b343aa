//! Clients that write continuously, and record the acknowledged writes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Api, Client,
    api::{ListParams, PostParams},
};
use serde_json::json;
use skiff_tests::{Host, Members, deadline, eventually};
use tokio::{runtime::Runtime, task::JoinSet};

/// Timeout after which a client tries another member.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const WRITERS: usize = 4;

/// A write that was acknowledged.
struct Write {
    name: String,
    revision: u64,
    begun: Instant,
    answered: Instant,
}

type Acknowledged = Arc<Mutex<Vec<Write>>>;

/// Numbered API servers to write through.
pub trait Servers {
    /// A client of one server that does not retry.
    fn client(&self, number: usize) -> Result<Client>;
    /// The runtime whose threads can reach the servers.
    fn runtime(&self) -> &Runtime;
}

impl Servers for Members {
    fn client(&self, number: usize) -> Result<Client> {
        self.block_on(self.connect(number))
    }

    fn runtime(&self) -> &Runtime {
        self.runtime()
    }
}

impl<const N: usize> Servers for [Host; N] {
    fn client(&self, number: usize) -> Result<Client> {
        self[number].client_that_asks_once()
    }

    fn runtime(&self) -> &Runtime {
        self[0].runtime()
    }
}

/// Running writers.
pub struct Writers<'a> {
    members: &'a dyn Servers,
    prefix: String,
    tasks: JoinSet<()>,
    stop: Arc<AtomicBool>,
    acknowledged: Acknowledged,
}

pub async fn maps(members: &Members, number: usize) -> Result<Api<ConfigMap>> {
    Ok(Api::namespaced(members.connect(number).await?, "default"))
}

pub fn map(name: &str) -> Result<ConfigMap> {
    Ok(serde_json::from_value(
        json!({"metadata": {"name": name}, "data": {"k": "v"}}),
    )?)
}

/// Checks that a write through this member is refused for this reason, and returns how long that took.
pub async fn refused(members: &Members, number: usize, reason: &str) -> Result<Duration> {
    let begun = Instant::now();
    let api = maps(members, number).await?;
    let refusal = api.create(&PostParams::default(), &map("refused")?).await;
    let Err(kube::Error::Api(answer)) = refusal else {
        bail!("a write without a majority: {refusal:?}");
    };
    ensure!(
        answer.code == 503 && answer.message.contains(reason),
        "{answer:?}"
    );
    let retry = answer.details.as_ref().map(|details| details.retry_after_seconds);
    ensure!(retry > Some(0), "{answer:?}");
    let took = begun.elapsed();
    skiff_test_skip::record_time("write-without-majority-refused", took, Duration::from_secs(12));
    Ok(took)
}

/// Waits until a write through this member succeeds. A member that was partitioned may briefly have a stale
/// view of who leads.
pub fn takes_writes(members: &Members, number: usize) -> Result<()> {
    eventually("a member that takes writes", || {
        members.block_on(async {
            let api = maps(members, number).await?;
            match api.create(&PostParams::default(), &map("taken")?).await {
                Err(kube::Error::Api(answer)) if answer.code == 409 => Ok(()),
                other => Ok(other.map(drop)?),
            }
        })
    })
}

impl<'a> Writers<'a> {
    /// Starts writing through these members, moving to the next after an error or a timeout.
    pub fn start(members: &'a dyn Servers, through: &[usize], prefix: &str) -> Result<Self> {
        let clients: Result<Vec<Client>> = through.iter().map(|number| members.client(*number)).collect();
        let clients = clients?;
        let stop = Arc::<AtomicBool>::default();
        let acknowledged = Acknowledged::default();
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            let clients = clients.clone();
            let stop = stop.clone();
            let acknowledged = acknowledged.clone();
            let prefix = format!("{prefix}-{writer}");
            tasks.spawn_on(
                write(clients, writer, prefix, stop, acknowledged),
                members.runtime().handle(),
            );
        }
        Ok(Self {
            members,
            prefix: format!("{prefix}-"),
            tasks,
            stop,
            acknowledged,
        })
    }

    /// Waits for this many more acknowledged writes.
    pub fn more(&self, count: usize) -> Result<()> {
        let now = locked(&self.acknowledged).len();
        eventually("more acknowledged writes", || {
            let then = locked(&self.acknowledged).len();
            ensure!(then >= now + count, "{then} of {}", now + count);
            Ok(())
        })
    }

    /// Returns the time from `since` until the first write that began after it was acknowledged.
    pub fn gap(&self, since: Instant) -> Result<Duration> {
        self.more(WRITERS + 1)?;
        let acknowledged = locked(&self.acknowledged);
        let times: Vec<Instant> = acknowledged.iter().map(|write| write.answered).collect();
        // The gap is the longest pause that ends after `since`, because writes in flight may still be
        // answered just after that time.
        let pauses = times.windows(2).filter(|pair| pair[1] > since);
        let longest = pauses.map(|pair| pair[1] - pair[0].max(since)).max();
        longest.context("nothing was acknowledged")
    }

    /// Stops, and checks that all members have the same history, with every acknowledged write. Returns
    /// the number of those writes.
    pub fn finish(mut self, asked: &[usize]) -> Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        self.members.runtime().block_on(async {
            let all = async { while self.tasks.join_next().await.is_some() {} };
            tokio::time::timeout(deadline(), all).await
        })?;
        let acknowledged = locked(&self.acknowledged);
        let histories = eventually("the same history at all members", || {
            let histories: Result<Vec<_>> = asked.iter().map(|number| self.history(*number)).collect();
            let histories = histories?;
            // An abandoned write may commit between two reads.
            ensure!(
                histories.windows(2).all(|pair| pair[0] == pair[1]),
                "{histories:?}"
            );
            Ok(histories)
        })?;
        let history = histories.first().context("nobody was asked")?;
        let lost: Vec<&str> = acknowledged
            .iter()
            .filter(|write| history.get(&write.name) != Some(&write.revision))
            .map(|write| write.name.as_str())
            .collect();
        ensure!(
            lost.is_empty(),
            "acknowledged, and not at members {asked:?}: {lost:?}"
        );
        in_order(&acknowledged)?;
        Ok(acknowledged.len())
    }

    /// Returns the revision of each write, as a member has it.
    fn history(&self, number: usize) -> Result<BTreeMap<String, u64>> {
        let api: Api<ConfigMap> = Api::namespaced(self.members.client(number)?, "default");
        let runtime = self.members.runtime();
        let list =
            runtime.block_on(runtime.spawn(async move { api.list(&ListParams::default()).await }))??;
        let made = list.into_iter().filter_map(|map| {
            let revision = revision(&map)?;
            let name = map.metadata.name?;
            name.starts_with(&self.prefix).then_some((name, revision))
        });
        Ok(made.collect())
    }
}

fn revision(map: &ConfigMap) -> Option<u64> {
    map.metadata.resource_version.as_ref()?.parse().ok()
}

/// Checks that a write that began after another was acknowledged has the later revision.
fn in_order(acknowledged: &[Write]) -> Result<()> {
    let by = |time: fn(&Write) -> Instant| {
        let mut writes: Vec<&Write> = acknowledged.iter().collect();
        writes.sort_by_key(|write| time(write));
        writes
    };
    let mut answered = by(|write| write.answered).into_iter().peekable();
    let mut newest: Option<&Write> = None;
    for write in by(|write| write.begun) {
        while let Some(before) = answered.next_if(|before| before.answered < write.begun) {
            if newest.is_none_or(|newest| newest.revision < before.revision) {
                newest = Some(before);
            }
        }
        if let Some(before) = newest {
            ensure!(
                before.revision < write.revision,
                "{} began when {} was answered, and has revision {}, not after {}",
                write.name,
                before.name,
                write.revision,
                before.revision
            );
        }
    }
    Ok(())
}

async fn write(
    clients: Vec<Client>,
    first: usize,
    prefix: String,
    stop: Arc<AtomicBool>,
    acknowledged: Acknowledged,
) {
    let mut through = first;
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let name = format!("{prefix}-{number}");
        let api: Api<ConfigMap> = Api::namespaced(clients[through % clients.len()].clone(), "default");
        let Ok(object) = map(&name) else { return };
        let parameters = PostParams::default();
        let begun = Instant::now();
        let attempt = tokio::time::timeout(WRITE_TIMEOUT, api.create(&parameters, &object));
        match attempt.await {
            Ok(Ok(made)) => locked(&acknowledged).push(Write {
                name,
                revision: revision(&made).unwrap_or_default(),
                begun,
                answered: Instant::now(),
            }),
            _ => {
                through += 1;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
