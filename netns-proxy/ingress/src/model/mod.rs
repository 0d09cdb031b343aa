//! The route model: the proxy's configuration as plain values. Ingresses and the Gateway API are both
//! translated into it.
//!
//! ```text
//! Site ─► SiteListener ─► Table ─► Route ─► Rule ─► BackendRef ─► BackendGroup
//! port    host, TLS                match    guards, filters, weights     endpoints
//! ```

mod backend;
mod filter;
mod guard;
mod route;
mod site;
mod template;
mod tenancy;

pub use skiff_formats::pattern::{Pattern, PatternError};

pub use self::{backend::*, filter::*, guard::*, route::*, site::*, template::*, tenancy::*};
