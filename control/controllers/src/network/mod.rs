//! Controllers that publish the endpoints and addresses of Services and Ingresses.

pub mod endpointslice;
pub mod gateway;
pub mod ingress;
pub mod ipaddress;
pub mod loadbalancer;
pub mod servicecidr;
pub mod sleep;
