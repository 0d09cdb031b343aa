//! Flags of the node's devices.

use std::path::PathBuf;

use skiff_node_agent::{DeviceConfig, is_resource_name};

use crate::settings::{key::settings, values::absolute};

const MAX_SHARES: u16 = 1000;

settings! {
    #[derive(Default)]
    pub struct DeviceArgs {
        /// Directory of CDI files, whose devices pods can request; later ones take precedence [default:
        /// /etc/cdi and /var/run/cdi]
        #[arg(long, value_name = "DIR", value_parser = absolute)]
        cdi_dir: Vec<PathBuf> => Remembered,
        /// Number of containers that share each device of a CDI kind, such as nvidia.com/gpu=4; 0 offers none
        /// [default: 1]
        #[arg(long, value_name = "KIND=N", value_delimiter = ',', value_parser = share)]
        device_share: Vec<(String, u16)> => Remembered,
    }
}

fn share(text: &str) -> Result<(String, u16), String> {
    let parsed = text
        .split_once('=')
        .and_then(|(kind, count)| Some((kind.trim().to_owned(), count.trim().parse().ok()?)));
    parsed
        .filter(|(kind, count)| is_resource_name(kind) && *count <= MAX_SHARES)
        .ok_or_else(|| {
            format!("expected a CDI kind and a number up to {MAX_SHARES}, such as nvidia.com/gpu=4")
        })
}

impl DeviceArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> DeviceConfig {
        DeviceConfig {
            cdi_dirs: self.cdi_dir.clone(),
            shares: self.device_share.iter().cloned().collect(),
        }
    }
}
