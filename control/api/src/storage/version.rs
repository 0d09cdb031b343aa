//! The version of Kubernetes that the cluster emulates.
//!
//! The version is a record in the store, so it holds for all servers and in backups. A cluster without the
//! record has the latest version. The version only rises: a lower one would hide stored objects, and the next
//! update of an object would drop its later fields.

use bytes::Bytes;
use skiff_schema::KubernetesVersion;
use skiff_store::Op;

use super::{Storage, plain};
use crate::{emulation::Emulation, keyspace, status::Status};

const KEY: Bytes = Bytes::from_static(b"/skiff/emulated-version");

/// Why a server cannot have the version that it was given, or that of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    /// The cluster has a later version.
    #[error(
        "this cluster has the API of Kubernetes {current}, and --emulated-version {wanted} would lose objects \
         and fields: leave the setting out, or create another cluster"
    )]
    Lower {
        /// The cluster's version.
        current: KubernetesVersion,
        /// The given version.
        wanted: KubernetesVersion,
    },
    /// Another release of skiff has stored the version.
    #[error("this cluster emulates Kubernetes {0:?}, which this release of skiff cannot")]
    Unknown(String),
}

impl Storage {
    /// Returns the API that is served now.
    pub(crate) fn emulation(&self) -> &'static Emulation {
        self.inner.catalog.emulation()
    }

    /// Serves the version that this member knows, or else the given one. Call it before the first request.
    ///
    /// # Errors
    /// A sole server refuses a lower version. One of several goes on, because its command line is merely
    /// older than the cluster's last upgrade, and the others may need its vote.
    pub(crate) fn load_version(&self) -> Result<(), VersionError> {
        let wanted = self.profile().emulated_version;
        let current = self.cluster_version()?;
        if let Some((current, wanted)) = current.zip(wanted)
            && wanted < current
            && self.store().is_alone()
        {
            return Err(VersionError::Lower { current, wanted });
        }
        self.serve_version(current.or(wanted));
        Ok(())
    }

    /// Stores the given version unless the cluster has a later one, and serves the cluster's. Call it after a
    /// read barrier, and before the first object is created.
    ///
    /// # Errors
    /// Fails without a quorum, or if another server writes the version at the same time. Try again then.
    pub(crate) async fn store_version(&self) -> Result<(), Status> {
        let unknown = |error: VersionError| Status::internal(error.to_string());
        let record = self.store().get(&KEY);
        let current = self.cluster_version().map_err(unknown)?;
        match (self.profile().emulated_version, current) {
            (Some(wanted), Some(current)) if wanted < current => {
                tracing::warn!(%wanted, %current, "ignoring --emulated-version, which is below the cluster's");
            }
            (Some(wanted), _) if record.is_none() || current != Some(wanted) => {
                let unchanged = keyspace::unchanged_or_absent(KEY, record.as_ref());
                keyspace::commit(
                    self.store(),
                    Some(unchanged),
                    Op::Put(KEY, plain(wanted.to_string())),
                )
                .await?;
            }
            _ => {}
        }
        self.serve_version(self.cluster_version().map_err(unknown)?);
        Ok(())
    }

    /// Follows the raises that other servers make, until the latest version is served.
    pub(crate) async fn follow_version(&self) {
        while self.emulation().version() < KubernetesVersion::LATEST {
            let revision = self.store().revision();
            match self.cluster_version() {
                Ok(version) => self.serve_version(version),
                // A later release has raised the version, and the latest is the nearest to that.
                Err(VersionError::Unknown(_) | VersionError::Lower { .. }) => self.serve_version(None),
            }
            let changed = async { self.store().watch_key(&KEY, revision)?.changed().await };
            if let Err(skiff_store::Error::Closed(_)) = changed.await {
                return;
            }
        }
    }

    /// Returns the cluster's version as this member knows it, or `None` if the member has no objects yet.
    fn cluster_version(&self) -> Result<Option<KubernetesVersion>, VersionError> {
        if let Some(entry) = self.store().get(&KEY) {
            let text = String::from_utf8_lossy(&entry.value);
            let version = text
                .parse()
                .map_err(|_| VersionError::Unknown(text.to_string()))?;
            return Ok(Some(version));
        }
        let namespaces = skiff_store::key::prefix("", "namespaces", None);
        Ok((self.store().count(&namespaces) > 0).then_some(KubernetesVersion::LATEST))
    }

    fn serve_version(&self, version: Option<KubernetesVersion>) {
        let emulation = Emulation::for_version(version.unwrap_or(KubernetesVersion::LATEST));
        self.inner.catalog.replace_emulation(emulation);
    }
}
