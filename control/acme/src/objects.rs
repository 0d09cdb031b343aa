//! Reads and writes API objects as JSON.
//!
//! The leader keeps its state in `kube-system`, so that the next leader goes on with the same orders and
//! waits:
//!
//! | object | content |
//! | --- | --- |
//! | Secret `skiff-acme-account-HASH` | the account for one directory |
//! | Secret `skiff-acme.NAMESPACE` | pending orders with their keys, failures, expiry times and counts |
//! | ConfigMap `skiff-acme-challenges` | the answers, which are written before the CA is asked to validate |

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use skiff_control_client::{Api, ApiError, ResourceName};
use skiff_formats::json::{has, list, text};
use skiff_protocol::ingress::challenges::NAMESPACE;

use crate::error::Error;

pub const SECRETS: ResourceName<'static> = core("secrets");
/// The name prefix of the controller's own Secrets.
pub const STATE_PREFIX: &str = "skiff-acme";
pub const STATE_TYPE: &str = "skiff.dev/acme";
const STATE_KEY: &str = "v1.json";

pub const fn core(plural: &'static str) -> ResourceName<'static> {
    ResourceName {
        group: "",
        version: "v1",
        plural,
    }
}

/// Reads an object that may not exist.
pub async fn find(
    api: &dyn Api,
    resource: ResourceName<'_>,
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<Value>>, ApiError> {
    match api.get(resource, namespace, name).await {
        Err(error) if error.code == 404 => Ok(None),
        found => found.map(Some),
    }
}

/// Creates a Secret, or replaces the version that was read. Fails if another client has written it meanwhile.
pub async fn write_secret(api: &dyn Api, secret: &Value) -> Result<Arc<Value>, ApiError> {
    if has(secret, "metadata.resourceVersion") {
        api.update(SECRETS, "", secret).await
    } else {
        let json = api.create(SECRETS, secret.clone()).await?;
        Ok(Arc::new(
            serde_json::from_slice(&json).expect("the API returns JSON"),
        ))
    }
}

/// Returns a value of a Secret, which is empty if it is absent. The API server stores only valid Base64.
pub fn secret_data(secret: &Value, key: &str) -> Vec<u8> {
    BASE64_STANDARD
        .decode(secret["data"][key].as_str().unwrap_or_default())
        .unwrap_or_default()
}

pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

/// Whether a condition is true in the status of a listener, or of a route's parent.
pub fn is_true(status: &Value, kind: &str) -> bool {
    list(status, "conditions")
        .iter()
        .any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Returns SHA-256 in hexadecimal.
pub fn digest(data: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(data))
}

/// Returns the value of a [`State`]; `None` if the Secret holds something else.
pub fn parse_state<T: DeserializeOwned>(secret: &Value) -> Option<T> {
    if text(secret, "type") != STATE_TYPE {
        return None;
    }
    serde_json::from_slice(&secret_data(secret, STATE_KEY)).ok()
}

/// A value in a Secret of `kube-system`, out of the tenants' reach.
pub struct State<T> {
    pub value: T,
    secret: Value,
    /// The JSON of `value` as it was last read or written.
    saved: Value,
}

impl<T: Default + Serialize + DeserializeOwned> State<T> {
    /// Reads the Secret whose name ends in `suffix`. If it has to be created, it will be deleted with its
    /// `owners`.
    pub async fn load(api: &dyn Api, suffix: &str, owners: &[Value]) -> Result<Self, Error> {
        let name = format!("{STATE_PREFIX}{suffix}");
        let (value, secret) = match find(api, SECRETS, NAMESPACE, &name).await? {
            Some(secret) => (
                parse_state(&secret).ok_or(Error::State(name))?,
                Arc::unwrap_or_clone(secret),
            ),
            None => {
                let metadata = json!({"namespace": NAMESPACE, "name": name, "ownerReferences": owners});
                (
                    T::default(),
                    json!({"apiVersion": "v1", "kind": "Secret", "type": STATE_TYPE, "metadata": metadata}),
                )
            }
        };
        Ok(Self {
            saved: json!(value),
            value,
            secret,
        })
    }

    /// Writes the value if it has changed. A former leader gets a conflict here.
    pub async fn save(&mut self, api: &dyn Api) -> Result<(), ApiError> {
        let value = json!(self.value);
        if value != self.saved {
            self.secret["data"][STATE_KEY] = BASE64_STANDARD.encode(value.to_string()).into();
            self.secret = Arc::unwrap_or_clone(write_secret(api, &self.secret).await?);
            self.saved = value;
        }
        Ok(())
    }
}
