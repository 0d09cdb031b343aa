//! The messages of the device plugin API; those of one shape share a type. Source: k8s.io/kubelet,
//! `pkg/apis/deviceplugin/v1beta1`.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: &str = "v1beta1";

#[derive(Message)]
pub(crate) struct RegisterRequest {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub endpoint: String,
    #[prost(string, tag = "3")]
    pub resource_name: String,
}

#[derive(Message)]
pub(crate) struct Options {
    #[prost(bool, tag = "1")]
    pub pre_start_required: bool,
    #[prost(bool, tag = "2")]
    pub get_preferred_allocation_available: bool,
}

#[derive(Message)]
pub(crate) struct DeviceList {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
}

#[derive(Message)]
pub(crate) struct Device {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub health: String,
}

#[derive(Message)]
pub(crate) struct Ids {
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}

#[derive(Message)]
pub(crate) struct IdsByContainer {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Ids>,
}

#[derive(Message)]
pub(crate) struct PreferenceRequests {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<PreferenceRequest>,
}

#[derive(Message)]
pub(crate) struct PreferenceRequest {
    #[prost(string, repeated, tag = "1")]
    pub available: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub must_include: Vec<String>,
    #[prost(int32, tag = "3")]
    pub size: i32,
}

#[derive(Message)]
pub(crate) struct Responses {
    #[prost(message, repeated, tag = "1")]
    pub containers: Vec<Response>,
}

/// The response to `Allocate` for one container. Its field names are part of a stored format.
#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct Response {
    #[prost(btree_map = "string, string", tag = "1")]
    pub envs: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    pub mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "3")]
    pub devices: Vec<DeviceSpec>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "5")]
    pub cdi_devices: Vec<CdiDevice>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct Mount {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct DeviceSpec {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(string, tag = "3")]
    pub permissions: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Message)]
pub(crate) struct CdiDevice {
    #[prost(string, tag = "1")]
    pub name: String,
}
