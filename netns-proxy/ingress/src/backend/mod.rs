//! The backend side of the proxy: groups, pooled connections, and the sending of one request.

mod body;
mod call;
mod caller;
mod group;
mod pool;
mod spelling;

pub(crate) use self::{
    body::RequestBody,
    call::{Call, ResponseConnection, StageTimeouts, within},
    caller::Caller,
    group::Group,
    pool::Pool,
};
