//! Registers and deregisters drivers.

use std::sync::Arc;

use futures::future::BoxFuture;
use skiff_plugins::{Handler, Plugin, Refusal};

use crate::{
    announce,
    context::{Context, Instance},
    driver::{self, CALL_TIMEOUT},
    error::Error,
    messages::NodeInfo,
};

impl Handler for Context {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }

    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            validate(&plugin.name, &plugin.versions)?;
            let info: NodeInfo =
                driver::call(&plugin.client, "/csi.v1.Node/NodeGetInfo", &(), CALL_TIMEOUT).await?;
            if info.node_id.is_empty() {
                return Err(Error::NoNodeId.into());
            }
            let instance = Arc::new(Instance {
                plugin: plugin.clone(),
                info,
            });
            self.drivers
                .send_modify(|drivers| drivers.entry(plugin.name.clone()).or_default().push(instance));
            if let Err(error) = announce::sync(self, &plugin.name).await {
                if matches!(error, Error::Topology { .. }) || matches!(error.status(), Some(403 | 422)) {
                    self.deregister(plugin).await;
                    return Err(error.into());
                }
                // A registrar exits when it is refused, which an outage of the API must not cause.
                self.announce.notify_one();
            }
            Ok(())
        })
    }

    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.drivers.send_modify(|drivers| {
                let instances = drivers.entry(plugin.name.clone()).or_default();
                instances.retain(|instance| instance.plugin != *plugin);
            });
            self.announce.notify_one();
        })
    }
}

/// Checks the versions, and the name, which becomes part of paths. Source: the CSI specification,
/// `GetPluginInfo`.
fn validate(name: &str, versions: &[String]) -> Result<(), Error> {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    let is_valid = name.len() <= 63
        && name.starts_with(is_alphanumeric)
        && name.ends_with(is_alphanumeric)
        && name
            .chars()
            .all(|letter| is_alphanumeric(letter) || "-.".contains(letter));
    if !is_valid {
        return Err(Error::DriverName(name.to_owned()));
    }
    if !versions
        .iter()
        .any(|version| version.trim_start_matches('v').starts_with("1."))
    {
        return Err(Error::Versions(versions.to_vec()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_needs_a_plain_name_and_version_1() {
        let accepts = |name, version: &str| validate(name, &["0.3.0".into(), version.into()]).is_ok();
        assert!(accepts("hostpath.csi.k8s.io", "1.0.0") && accepts("A-b", "v1.9"));
        assert!(!accepts("a", "10.0.0") && !accepts("a", "2.0.0"));
        for name in ["", "..", "a/b", "a^b", "a?b"] {
            assert!(!accepts(name, "1.0.0"), "{name}");
        }
    }
}
