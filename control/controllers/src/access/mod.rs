//! Controllers of identities, credentials, roles and quotas.

pub mod accounttoken;
pub mod aggregation;
pub mod certificate;
pub mod policystatus;
pub mod resourcequota;
pub mod rootca;
pub mod serviceaccount;
