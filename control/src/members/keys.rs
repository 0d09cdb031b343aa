//! Rotates the keys of a running cluster: the CA, service-account tokens, join tokens, and the key that
//! encrypts Secrets.
//!
//! ```text
//! skiff server rotate-keys ─► record in the store ─► every member adopts it: files, TLS, certificates, kubeconfigs
//!                                                    the leader publishes it in the EndpointSlices ─► agents renew
//! skiff server rotate-keys --finish: once members, nodes and pods have the new keys ─► the record without the old ones
//! ```
//! Each step of a rotation is one write of the key record: a single transaction, encrypted with the key that
//! members have in a file. Each member reconciles itself with the record, also after a crash.
//! `pki/keyring.rs` describes how the two CAs relate. The next key for `pki/secrets.key` is stored beside the
//! record, encrypted with the previous one, until the rotation is finished; all Secrets are encrypted with a
//! new key under it.
//!
//! The record has a stage: the CA's number, and whether the previous CA is still trusted. Members only move
//! forward, so the restore of an older snapshot reverts no keys.
//!
//! `--finish` also ends what began under the old CA. TLS sessions are dropped, because a resumed one is not
//! verified again. Connections whose certificate the old CA issued are closed, and cached ServiceAccount
//! tokens are verified again.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_api::{AUTHORITY, DATA_KEYS_PREFIX, Registry, Status, keyspace};
use skiff_store::{Error, Op, Txn};

use super::{Membership, record};
use crate::pki::Keys;

const RECORD: &str = "/skiff/keys";
/// The prefix under which each member reports the keys that it has.
const KEY_REPORT_PREFIX: &str = "/skiff/keys-of/";
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for pods to get new tokens. Agents check the tokens of their pods each minute.
const TOKEN_REFRESH_TIME: Duration = Duration::from_secs(150);

pub(super) fn has_key(member: u64) -> Bytes {
    format!("{KEY_REPORT_PREFIX}{member}").into()
}

impl Membership {
    /// Adopts the keys in the record whenever they are newer than this member's.
    #[tracing::instrument(skip_all)]
    pub async fn follow_keys(self: std::sync::Arc<Self>) {
        loop {
            let watch = self.store.watch(record::PREFIX, self.store.revision());
            let followed = async {
                self.take_keys().await.map_err(|status| status.message)?;
                self.report_keys().await.map_err(|error| error.to_string())?;
                self.renew_data_key().await.map_err(|status| status.message)
            };
            if let Err(error) = followed.await {
                tracing::warn!(error, "failed to load the cluster's keys; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            let event = match watch {
                Ok(mut watch) => watch.next().await.map(drop),
                Err(error) => Err(error),
            };
            match event {
                Ok(()) => {}
                Err(Error::Closed(_)) => return,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn take_keys(&self) -> Result<(), Status> {
        let _adopting = self.key_adoption.lock().await;
        let Some(entry) = self.store.get(RECORD.as_bytes()) else {
            return Ok(());
        };
        let registry = self.registry().await?;
        // The file key must be adopted before this member reports that it has the keys.
        registry.take_file_key()?;
        let plain = registry.open_for_members(RECORD.as_bytes(), &entry.value);
        let keys: Option<Keys> = plain.and_then(|plain| serde_json::from_slice(&plain).ok());
        let keys = keys.ok_or_else(|| {
            Status::internal("cannot decrypt the keys in the store with this member's pki/secrets.key")
        })?;
        let adopted = self.pki.adopt(&keys).map_err(Status::internal)?;
        if adopted {
            registry
                .set_service_account_keys(&self.pki.service_account_keys())
                .map_err(Status::internal)?;
            // The announcement must come last: it rewrites the token Secrets, which must get tokens of the
            // new key.
            self.pki.announce();
            tracing::info!(stage = %self.pki.stage(), "loaded the cluster's keys");
            // Certificates of a CA that is no longer trusted are refused; the leader notifies the nodes.
            self.revocations.send_modify(|count| *count += 1);
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Reports which keys this member has. Does nothing in a cluster whose keys were never rotated.
    async fn report_keys(&self) -> Result<(), Error> {
        let key = has_key(self.me());
        let stage = Bytes::from(self.pki.stage().to_string());
        let said = self.store.get(&key);
        // A restored store lacks the record if the keys were first rotated after its backup.
        let was_rotated = self.store.get(RECORD.as_bytes()).is_some() || self.pki.stage().generation > 1;
        if !was_rotated || said.is_some_and(|entry| entry.value == stage) {
            return Ok(());
        }
        keyspace::commit(&self.store, None, Op::Put(key, keyspace::plain(stage))).await
    }

    /// Replaces the key that encrypts Secrets if it is older than the latest restore, which may have undone
    /// its rotation.
    async fn renew_data_key(&self) -> Result<(), Status> {
        let Some(restore) = self.store.get(record::LAST_RESTORE.as_bytes()) else {
            return Ok(());
        };
        let keys = keyspace::entries(&self.store, DATA_KEYS_PREFIX)?;
        let registry = self.registry().await?;
        // A snapshot may have been restored without the cluster's `pki`. A key that is made then would be
        // unreadable once the user has brought that directory back.
        let is_due = match keys.iter().max_by_key(|key| key.mod_revision) {
            Some(newest) => {
                newest.mod_revision < restore.mod_revision
                    && registry.open_for_members(&newest.key, &newest.value).is_some()
            }
            None => self.pki.stage().generation > 1,
        };
        if is_due {
            registry.rotate_secrets_key().await?;
        }
        Ok(())
    }

    /// Generates new keys. The current ones stay valid.
    #[tracing::instrument(skip_all)]
    pub(super) async fn rotate_keys(&self) -> Result<Value, Status> {
        self.store.read_barrier().await?;
        self.take_keys().await?;
        if !self.pki.stage().is_settled {
            return Err(Status::conflicting(
                "the keys from before the last rotation are still valid: run `skiff server rotate-keys --finish` first",
            ));
        }
        let keys = self.pki.renewed(SystemTime::now()).map_err(Status::internal)?;
        let registry = self.registry().await?;
        let answer = self.write_keys(&keys, registry.new_file_key()?).await?;
        // A failure is only logged, because `finish_keys` re-encrypts the Secrets again.
        if let Err(status) = registry.seal_by_present_file().await {
            tracing::warn!(%status, "failed to re-encrypt Secrets with a new key");
        }
        Ok(answer)
    }

    /// Invalidates the previous keys.
    #[tracing::instrument(skip_all)]
    pub(super) async fn finish_keys(&self, force: bool) -> Result<Value, Status> {
        self.store.read_barrier().await?;
        self.take_keys().await?;
        if self.pki.stage().is_settled {
            return Err(Status::conflicting(
                "there is nothing to finish: no key rotation is in progress",
            ));
        }
        let registry = self.registry().await?;
        let missing = self.without_new_keys(registry).await?;
        if !missing.is_empty() && !force {
            return Err(Status::conflicting(format!(
                "still using the previous keys: {}; try again later, remove those that are permanently gone, or pass --force to lock them out",
                missing.join(", ")
            )));
        }
        registry.seal_by_present_file().await?;
        self.write_keys(&self.pki.settled(), registry.drop_file_key())
            .await
    }

    /// Writes the keys and the change to the file key in one transaction.
    async fn write_keys(&self, keys: &Keys, file_key_change: Op) -> Result<Value, Status> {
        let name = Bytes::from_static(RECORD.as_bytes());
        let compare = record::unchanged(&self.store, RECORD);
        let plain = serde_json::to_vec(keys).map_err(Status::internal)?;
        let sealed = self.registry().await?.seal_for_members(&name, &plain)?;
        let txn = Txn {
            compare: vec![compare],
            ops: vec![Op::Put(name, keyspace::plain(sealed)), file_key_change],
        };
        self.store.commit(txn).await?;
        self.take_keys().await?;
        Ok(json!({ "stage": self.pki.stage().to_string() }))
    }

    /// Lists the members, nodes and pods that would be refused if the previous keys were invalidated now.
    async fn without_new_keys(&self, registry: &Registry) -> Result<Vec<String>, Status> {
        let stage = self.pki.stage().to_string();
        let mut missing = Vec::new();
        if record::all_if_readable(&self.store).is_none() {
            missing.push("a member whose record cannot be parsed".to_owned());
        }
        for stored in record::all(&self.store) {
            let said = self.store.get(&has_key(stored.record.id));
            if said.is_none_or(|entry| entry.value != stage.as_bytes()) {
                missing.push(format!("member {} ({})", stored.record.id, stored.record.name));
            }
        }
        let nodes = registry.built_in("", "nodes")?;
        let signs = self.pki.pins().into_iter().next().unwrap_or_default();
        for node in registry.list_values(nodes, "").await? {
            if node["metadata"]["annotations"][AUTHORITY] != signs.as_str() {
                let name = node["metadata"]["name"].as_str().unwrap_or_default();
                missing.push(format!("node {name}"));
            }
        }
        let age = self.pki.since_renewal(SystemTime::now()).unwrap_or_default();
        if let Some(left) = TOKEN_REFRESH_TIME.checked_sub(age) {
            missing.push(format!("pods, for another {} s", left.as_secs() + 1));
        }
        Ok(missing)
    }
}
