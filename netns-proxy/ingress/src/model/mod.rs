//! The route model: the proxy's configuration as plain values. Ingresses and the Gateway API are both translated into it.
//!
//! ```text
//! Site ─► SiteListener ─► Table ─► Route ─► Rule ─► BackendRef ─► BackendGroup
//! port    host, TLS                match    guards, filters, weights     endpoints
//! ```

mod backend;
mod filter;
mod guard;
mod pattern;
mod route;
mod site;
mod template;

pub use self::{backend::*, filter::*, guard::*, pattern::*, route::*, site::*, template::*};
