//! The task that keeps the wanted Secrets current.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, api::ListParams};
use skiff_ingress::Certificate;
use skiff_netns_proxy::namespace_of;
use skiff_protocol::ingress::secret_changes::bucket;
use skiff_support::backoff::jittered;
use skiff_support::chain;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::debug;

use super::{
    CREDENTIALS, Credentials, SecretState,
    queue::Queue,
    signal::{self, Signal},
};

/// The limit on concurrent reads, each of which takes a connection.
pub(super) const MAX_READS: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause of a failed read before it returns to the queue.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The limit on the certificates and credentials of one namespace, which every node holds. A usual chain has
/// 2 to 6 KiB.
const NAMESPACE_BYTES: usize = 32 << 20;

const TLS: &str = "kubernetes.io/tls";
const OPAQUE: &str = "Opaque";

/// A read failed, and has been logged.
struct ReadFailed;

type ReadResult = Result<Option<Secret>, ReadFailed>;

struct Loader {
    client: Client,
    /// The bucket of each wanted Secret.
    wanted: BTreeMap<String, u16>,
    loaded: watch::Sender<BTreeMap<String, SecretState>>,
    /// The size of each certificate in use, and the sum for each namespace.
    sizes: HashMap<String, usize>,
    namespace_sizes: HashMap<String, usize>,
    due: Queue,
    reads: FuturesUnordered<BoxFuture<'static, (String, ReadResult)>>,
    /// The Secrets being read, and whether each became due again. Concurrent reads of one Secret could finish
    /// in the wrong order.
    reading: HashMap<String, bool>,
    signals: BoxStream<'static, Signal>,
}

/// Keeps `loaded` current until the sender of `wanted` is dropped.
#[tracing::instrument(name = "ingress secrets", skip_all)]
pub(super) async fn run(
    client: Client,
    mut wanted: watch::Receiver<BTreeSet<String>>,
    loaded: watch::Sender<BTreeMap<String, SecretState>>,
) {
    let mut loader = Loader {
        client,
        loaded,
        wanted: BTreeMap::new(),
        sizes: HashMap::new(),
        namespace_sizes: HashMap::new(),
        due: Queue::default(),
        reads: FuturesUnordered::new(),
        reading: HashMap::new(),
        signals: stream::pending().boxed(),
    };
    loop {
        tokio::select! {
            changed = wanted.changed() => {
                if changed.is_err() {
                    return;
                }
                let keys = wanted.borrow_and_update().clone();
                loader.want(keys);
            }
            Some(signal) = loader.signals.next() => loader.signalled(&signal),
            Some((key, result)) = loader.reads.next() => loader.finish(&key, result),
        }
        loader.start_reads();
    }
}

impl Loader {
    fn want(&mut self, keys: BTreeSet<String>) {
        if keys.is_empty() {
            self.signals = stream::pending().boxed();
        } else if self.wanted.is_empty() {
            self.signals = signal::follow(self.client.clone());
        }
        let dropped: Vec<_> = self.wanted.extract_if(.., |key, _| !keys.contains(key)).collect();
        for (key, _) in dropped {
            self.set_size(&key, 0);
        }
        // The controller has dropped these Secrets itself, so it is not notified.
        self.loaded.send_if_modified(|loaded| {
            loaded.retain(|key, _| keys.contains(key));
            false
        });
        self.due.retain(|key| keys.contains(key));
        for key in keys {
            if !self.wanted.contains_key(&key) {
                self.due.push(&key);
                let bucket = bucket(key.trim_end_matches(CREDENTIALS));
                self.wanted.insert(key, bucket);
            }
        }
    }

    fn signalled(&mut self, signal: &Signal) {
        for (key, bucket) in &self.wanted {
            if !matches!(signal, Signal::Changed(buckets) if !buckets.contains(bucket)) {
                self.due.push(key);
            }
        }
    }

    fn start_reads(&mut self) {
        while self.reads.len() < MAX_READS
            && let Some(key) = self.due.pop()
        {
            if let Some(is_due_again) = self.reading.get_mut(&key) {
                *is_due_again = true;
                continue;
            }
            self.reading.insert(key.clone(), false);
            let client = self.client.clone();
            let read = async move {
                let result = read(client, &key).await;
                (key, result)
            };
            self.reads.push(read.boxed());
        }
    }

    fn finish(&mut self, key: &str, result: ReadResult) {
        let is_due_again = self.reading.remove(key) == Some(true);
        if !self.wanted.contains_key(key) {
            return;
        }
        if is_due_again || result.is_err() {
            self.due.push(key);
        }
        let state = match result {
            Err(ReadFailed) => return,
            Ok(Some(secret)) => self.parse(key, &secret),
            Ok(None) => {
                self.set_size(key, 0);
                SecretState::Missing
            }
        };
        self.loaded
            .send_if_modified(|loaded| loaded.insert(key.to_owned(), state).as_ref() != loaded.get(key));
    }

    fn parse(&mut self, key: &str, secret: &Secret) -> SecretState {
        let data = |name: &str| {
            let bytes = secret.data.as_ref().and_then(|data| data.get(name));
            bytes.map_or(&[][..], |bytes| &bytes.0)
        };
        let size = if key.ends_with(CREDENTIALS) {
            let entries = secret.data.iter().flatten();
            entries.map(|(key, value)| key.len() + value.0.len()).sum()
        } else {
            data("tls.crt").len()
        };
        let own = self.sizes.get(key).unwrap_or(&0);
        let others = self.namespace_sizes.get(namespace_of(key)).unwrap_or(&0) - own;
        let error = if others + size > NAMESPACE_BYTES {
            format!(
                "the certificates and credentials of its namespace exceed {} MiB",
                NAMESPACE_BYTES >> 20
            )
        } else if key.ends_with(CREDENTIALS) {
            self.set_size(key, size);
            return SecretState::Credentials(Credentials::parse(secret));
        } else {
            match Certificate::from_pem(data("tls.crt"), data("tls.key")) {
                Ok(certificate) => {
                    self.set_size(key, size);
                    return SecretState::Valid(certificate.into());
                }
                Err(error) => chain(&error),
            }
        };
        let previous = self
            .loaded
            .borrow()
            .get(key)
            .and_then(SecretState::certificate)
            .cloned();
        SecretState::Invalid { error, previous }
    }

    fn set_size(&mut self, key: &str, size: usize) {
        let before = match size {
            0 => self.sizes.remove(key),
            _ => self.sizes.insert(key.to_owned(), size),
        };
        let namespace = namespace_of(key);
        let sum = self.namespace_sizes.remove(namespace).unwrap_or(0) + size - before.unwrap_or(0);
        if sum > 0 {
            self.namespace_sizes.insert(namespace.to_owned(), sum);
        }
    }
}

/// Reads a Secret; `None` if it does not exist or has neither of the two types.
async fn read(client: Client, key: &str) -> ReadResult {
    let secret = key.trim_end_matches(CREDENTIALS);
    let (namespace, name) = secret.split_once('/').unwrap_or_default();
    let api = Api::<Secret>::namespaced(client, namespace);
    // The likelier type is tried first.
    let types = if secret == key {
        [TLS, OPAQUE]
    } else {
        [OPAQUE, TLS]
    };
    for kind in types {
        // The Node authorizer allows exactly this selector.
        let selected = ListParams::default().fields(&format!("metadata.name={name},type={kind}"));
        match timeout(READ_TIMEOUT, api.list(&selected)).await {
            Ok(Ok(list)) if list.items.is_empty() => continue,
            Ok(Ok(list)) => return Ok(list.items.into_iter().next()),
            Ok(Err(error)) => debug!(%error, key, "reading a Secret failed; retrying"),
            Err(_) => debug!(key, "reading a Secret timed out; retrying"),
        }
        sleep(jittered(RETRY_DELAY)).await;
        return Err(ReadFailed);
    }
    Ok(None)
}
