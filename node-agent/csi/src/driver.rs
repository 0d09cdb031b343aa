//! Calls to a driver.

use std::time::Duration;

use prost::Message;
use skiff_plugins::{Client, Code};

use crate::{
    error::Error,
    layout::Place,
    messages::{Capabilities, Capability, VolumePath},
};

/// The timeout of calls that change a volume, as in the kubelet.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout of calls that change nothing.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A driver and the capabilities that it has just reported.
pub(crate) struct Driver {
    pub client: Client,
    pub capabilities: Vec<i32>,
}

impl Driver {
    /// Asks for the capabilities, which may change without a new registration when the driver's container is
    /// replaced.
    pub async fn query(client: Client) -> Result<Self, Error> {
        let response: Capabilities =
            call(&client, "/csi.v1.Node/NodeGetCapabilities", &(), QUERY_TIMEOUT).await?;
        let capabilities = response.capabilities.into_iter();
        let capabilities = capabilities.filter_map(|one| Some(one.rpc?.value)).collect();
        Ok(Self { client, capabilities })
    }

    pub fn has(&self, capability: Capability) -> bool {
        self.capabilities.contains(&(capability as i32))
    }

    /// Makes a call that changes a volume.
    pub async fn call(&self, path: &'static str, request: &impl Message) -> Result<(), Error> {
        call(&self.client, path, request, CALL_TIMEOUT).await
    }
}

pub(crate) async fn call<R: Message + Default>(
    client: &Client,
    path: &'static str,
    request: &impl Message,
    timeout: Duration,
) -> Result<R, Error> {
    let method = path.trim_start_matches("/csi.v1.Node/");
    let response = Box::pin(client.call(path, request, timeout)).await;
    response.map_err(|source| Error::Call { method, source })
}

/// Unpublishes or unstages a volume. `NotFound` counts as success: a driver forgets an inline volume in a
/// call whose response may have been lost. The caller's removal of the path proves that no mount is left.
pub(crate) async fn undo(
    client: &Client,
    method: &'static str,
    handle: &str,
    place: &Place,
) -> Result<(), Error> {
    let request = VolumePath {
        volume_id: handle.to_owned(),
        path: place.for_driver(),
    };
    match call(client, method, &request, CALL_TIMEOUT).await {
        Err(error) if error.code() == Some(Code::NotFound) => Ok(()),
        result => result,
    }
}
