//! The backend side of the proxy: groups, pooled connections, and the sending of one request.

mod body;
mod call;
mod caller;
mod group;
mod outside;
mod pool;
mod spelling;

pub use self::outside::is_permitted_outside;
pub(crate) use self::{
    body::RequestBody,
    call::{Call, ResponseConnection, StageTimeouts, within},
    caller::Caller,
    group::Group,
    outside::OutsideResolver,
    pool::Pool,
};
