//! The RuntimeClass handlers that this node has.
//!
//! All of them are skiff's own OCI runtime. A pod that asks for any other handler, such as gVisor or Kata,
//! expects an isolation that the node cannot give, and is never started.

use k8s_openapi::api::{core::v1::Pod, node::v1::RuntimeClass};
use kube::{Api, Client};

pub(crate) const NVIDIA: &str = "nvidia";

/// Names of the handlers; the empty one is the default.
pub const HANDLERS: [&str; 5] = ["", "crun", NVIDIA, "runc", "skiff"];

/// The reason why a pod's sandbox cannot be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("get RuntimeClass {class:?}")]
    Get { class: String, source: Box<kube::Error> },
    #[error("RuntimeClass {0:?} not found")]
    NotFound(String),
    #[error("no runtime for {handler:?} is configured (RuntimeClass {class:?}); this node has the handlers {}", HANDLERS[1..].join(", "))]
    UnknownHandler { class: String, handler: String },
}

/// Returns the handler of the pod's RuntimeClass, if this node has it.
pub(crate) async fn handler(client: &Client, pod: &Pod) -> Result<String, Error> {
    let name = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.clone());
    let Some(class) = name.filter(|name| !name.is_empty()) else {
        return Ok(String::new());
    };
    match Api::<RuntimeClass>::all(client.clone()).get_opt(&class).await {
        Ok(Some(found)) if HANDLERS.contains(&found.handler.as_str()) => Ok(found.handler),
        Ok(Some(RuntimeClass { handler, .. })) => Err(Error::UnknownHandler { class, handler }),
        Ok(None) => Err(Error::NotFound(class)),
        Err(source) => Err(Error::Get {
            class,
            source: Box::new(source),
        }),
    }
}
