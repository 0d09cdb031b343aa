//! The packets, nftables rules and actions of held SYNs, which `hold`, `egress` and `lan` share.

mod answer;
mod packet;
mod rules;

use std::io;

use skiff_netns_proxy::{Predial, parking::Ticket};

pub(crate) use answer::{Answerer, Dial, RawSockets, metrics};
pub(crate) use packet::{Handshake, Syn};
pub(crate) use rules::{ForwardTable, Groups, HOLD};

/// The answer to a held SYN.
pub(crate) enum SynAction {
    /// Send it on; the ticket keeps the connection that was dialled for it.
    Release(Option<Ticket>),
    /// Fail connect(2) as this error of the destination did.
    Refuse(io::Error),
    /// Leave it unanswered.
    Ignore,
}

impl From<Predial> for SynAction {
    fn from(predial: Predial) -> Self {
        match predial {
            Predial::Proceed(ticket) => Self::Release(ticket),
            Predial::Refused => Self::Refuse(io::ErrorKind::ConnectionRefused.into()),
            Predial::NotReady => Self::Ignore,
        }
    }
}
