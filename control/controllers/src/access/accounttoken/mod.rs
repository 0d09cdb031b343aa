//! Fills in the Secrets of the type `kubernetes.io/service-account-token`, and makes their ServiceAccount
//! their owner, so that they are deleted with it. The API server, which has the keys, adds the token once the
//! account's UID is recorded.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::StreamExt as _;
use k8s_openapi::{
    ByteString,
    api::core::v1::{Secret, ServiceAccount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::{
    ResourceName, WatchEvent,
    machinery::{self, About, Client, Key, Object, Outcome, Queue, Wait, Worker, client::difference},
};

const SECRETS: ResourceName<'static> = machinery::resource_of::<Secret>();
const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    /// The keys of the token Secrets. Other Secrets are not cached, because they may be many and large.
    secrets: Arc<Mutex<BTreeSet<Key>>>,
    ca: watch::Receiver<String>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || self.secrets.lock().iter().cloned().collect::<Vec<_>>();
        let mut ca = self.ca.clone();
        let renewing = async {
            while ca.changed().await.is_ok() {
                all().into_iter().for_each(|key| self.queue.add(key));
            }
        };
        let working = worker.process(&self.queue, 8, all, |key| self.reconcile(key));
        tokio::join!(working, renewing, self.follow());
    }
}

impl Controller {
    pub fn new(client: Client, ca: watch::Receiver<String>) -> Self {
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        let secrets: Arc<Mutex<BTreeSet<Key>>> = Arc::default();
        let q = queue.clone();
        let k = secrets.clone();
        client.caches.service_accounts.listen(move |old, new| {
            // A token Secret may be older than its account.
            if let (None, Some(account)) = (old, new) {
                let secrets = k.lock();
                let near = secrets.iter().filter(|key| key.namespace == account.namespace());
                near.for_each(|key| q.add(key.clone()));
            }
        });
        Self {
            client,
            queue,
            secrets,
            ca,
        }
    }

    /// Watches the token Secrets.
    async fn follow(&self) {
        #[derive(Deserialize)]
        struct Head {
            metadata: ObjectMeta,
            r#type: Option<String>,
        }
        loop {
            let mut events = self.client.api.watch(SECRETS, |_| true);
            while let Some(batch) = events.next().await {
                for event in batch {
                    let WatchEvent::Applied(json) = event else {
                        continue;
                    };
                    // A Secret whose metadata cannot be decoded gets no token.
                    let head = serde_json::from_slice::<Head>(&json).ok();
                    if let Some(head) = head.filter(|head| head.r#type.as_deref() == Some(TYPE)) {
                        let namespace = head.metadata.namespace;
                        let name = head.metadata.name;
                        let key = Key::new(namespace.unwrap_or_default(), name.unwrap_or_default());
                        self.secrets.lock().insert(key.clone());
                        self.queue.add(key);
                    }
                }
            }
            // The watch ends by itself only when the server stops.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let namespace = key.namespace.as_str();
        let name = key.name.as_str();
        let Some(secret) = self.client.find(SECRETS, namespace, name).await? else {
            self.secrets.lock().remove(&key);
            return Ok(None);
        };
        let account = secret["metadata"]["annotations"][ACCOUNT]
            .as_str()
            .unwrap_or_default();
        let found = self.client.caches.service_accounts.get(namespace, account);
        let wait = found.is_none().then(|| {
            let message = format!("Waiting for the ServiceAccount {account:?}, which does not exist.");
            Wait::new("WaitingForAccount", message)
        });
        let about = About {
            api_version: "v1".into(),
            kind: "Secret",
            namespace,
            name,
            uid: secret["metadata"]["uid"].as_str().unwrap_or_default(),
            resource_version: secret["metadata"]["resourceVersion"].as_str().unwrap_or_default(),
        };
        self.client.note_wait(&self.queue, &key, about, wait);
        let Some(account) = found else {
            return Ok(None);
        };
        let Some(mut patch) = missing(&secret, &account, &self.ca.borrow()) else {
            return Ok(None);
        };
        patch["metadata"]["resourceVersion"] = secret["metadata"]["resourceVersion"].clone();
        self.client.merge(SECRETS, namespace, name, &patch).await?;
        Ok(None)
    }
}

/// Returns the merge patch that completes a Secret for this account.
fn missing(secret: &Value, account: &ServiceAccount, ca: &str) -> Option<Value> {
    let metadata = &secret["metadata"];
    let noted = metadata["annotations"][ACCOUNT_UID].as_str();
    let is_of_former = noted.is_some_and(|uid| uid != account.uid());
    if is_of_former || secret["immutable"] == true || !metadata["deletionTimestamp"].is_null() {
        return None;
    }
    let mut new = secret.clone();
    new["metadata"]["annotations"][ACCOUNT_UID] = json!(account.uid());
    let owner =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "name": account.name(), "uid": account.uid()});
    let mut owners = metadata["ownerReferences"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    if !owners.iter().any(|other| other["uid"] == owner["uid"]) {
        owners.push(owner);
    }
    new["metadata"]["ownerReferences"] = json!(owners);
    new["data"]["ca.crt"] = json!(ByteString(ca.into()));
    new["data"]["namespace"] = json!(ByteString(account.namespace().into()));
    difference(secret, &new)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;

    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn secrets_of_accounts_are_filled_and_follow_the_ca() {
        let mut cluster = Cluster::new();
        let api = cluster.api.clone();
        let secret = |name: &str, r#type: &str| json!({"metadata": {"name": name, "namespace": "default", "annotations": {ACCOUNT: "ci"}}, "type": r#type});
        api.put::<Secret>(secret("token", TYPE));
        api.put::<Secret>(secret("plain", "Opaque"));
        cluster.start();
        let second = Duration::from_secs(1);
        tokio::time::sleep(second).await;
        let account: ServiceAccount = api.put(json!({"metadata": {"name": "ci", "namespace": "default"}}));
        for ca in ["CA", "another"] {
            cluster.root_ca.send_replace(ca.into());
            tokio::time::sleep(second).await;
            let filled: Secret = api.one("default", "token").unwrap();
            assert_eq!(filled.annotations()[ACCOUNT_UID], account.uid());
            let owners: Vec<_> = filled.metadata.owner_references.iter().flatten().collect();
            assert_eq!((owners.len(), owners[0].uid.as_str()), (1, account.uid()));
            let data = filled.data.unwrap();
            assert_eq!(
                (&*data["ca.crt"].0, &*data["namespace"].0),
                (ca.as_bytes(), &b"default"[..])
            );
        }
        assert!(api.one::<Secret>("default", "plain").unwrap().data.is_none());
        cluster.stop().await;
    }

    #[test]
    fn a_secret_of_a_former_account_is_left_to_its_end() {
        let account = |uid: &str| ServiceAccount {
            metadata: ObjectMeta {
                uid: Some(uid.to_owned()),
                ..ObjectMeta::default()
            },
            ..ServiceAccount::default()
        };
        let secret = json!({"metadata": {"annotations": {ACCOUNT_UID: "old"}}});
        assert!(missing(&secret, &account("old"), "CA").is_some());
        assert!(missing(&secret, &account("new"), "CA").is_none());
    }
}
