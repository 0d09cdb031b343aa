//! The canonical spelling of each type of setting, which its flag parses to the same value again.

use std::{
    net::{IpAddr, Ipv4Addr},
    num::NonZeroU16,
    path::PathBuf,
    time::Duration,
};

use clap::ValueEnum;
use skiff_control::{Component, DualRange, KubernetesVersion, Pool};
use skiff_node_agent::{KubeletPort, Taint, Thresholds};
use skiff_protocol::ports::NodePortRange;

use super::{Egress, ProxyMode, SwapBehavior, TlsVersion};

/// The type of a setting's field.
pub trait Text {
    /// Returns one text for each occurrence of the flag.
    fn texts(&self) -> Vec<String>;
}

impl<T: Text> Text for Option<T> {
    fn texts(&self) -> Vec<String> {
        self.iter().flat_map(T::texts).collect()
    }
}

impl<T: Text> Text for Vec<T> {
    fn texts(&self) -> Vec<String> {
        self.iter().flat_map(T::texts).collect()
    }
}

impl<T: std::fmt::Display> Text for (String, T) {
    fn texts(&self) -> Vec<String> {
        vec![format!("{}={}", self.0, self.1)]
    }
}

/// Implements [`Text`] for types with one text, which the function returns.
macro_rules! spell {
    ($function:expr => $($type:ty),+) => {
        $(impl Text for $type {
            fn texts(&self) -> Vec<String> {
                let function: fn(&Self) -> String = $function;
                vec![function(self)]
            }
        })+
    };
}

spell!(ToString::to_string => bool, u8, u16, u32, u64, usize, NonZeroU16, String, IpAddr, Ipv4Addr, ipnet::IpNet);
spell!(ToString::to_string => DualRange, KubernetesVersion, NodePortRange, Pool, KubeletPort, Taint, Thresholds);
spell!(variant => Egress, ProxyMode, SwapBehavior, TlsVersion);
spell!(|path| path.display().to_string() => PathBuf);
spell!(|component| component.name().to_owned() => Component);
spell!(duration => Duration);

fn variant(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no variant is skipped");
    value.get_name().to_owned()
}

/// Formats a duration in the largest unit that loses nothing.
fn duration(duration: &Duration) -> String {
    const UNITS: [(u128, &str); 4] = [
        (3_600_000_000_000, "h"),
        (60_000_000_000, "m"),
        (1_000_000_000, "s"),
        (1_000_000, "ms"),
    ];
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".into();
    }
    let whole = UNITS.into_iter().find(|(size, _)| nanos.is_multiple_of(*size));
    let (size, unit) = whole.unwrap_or((1, "ns"));
    format!("{}{unit}", nanos / size)
}
