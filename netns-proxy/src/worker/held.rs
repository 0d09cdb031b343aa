//! Clients that wait for a backend ([`crate::hold`]): a tokio task has the attempt between two rounds of
//! dials.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    sync::Arc,
};

use tokio::{io::Interest, net::TcpStream};
use tracing::debug;

use super::{
    Command, Mailbox, Worker, Workers,
    attempt::{Attempt, Client},
};
use crate::{
    hold::{ActivityGuard, Via},
    port::Shared,
};

impl Workers {
    /// Serves a client that another process has accepted.
    pub fn adopt(&self, port: Arc<Shared>, socket: OwnedFd, from: SocketAddr, via: Via) {
        let attempt = Attempt::new(port, Client::Accepted(socket), from, via);
        self.mailboxes[0].post(Command::Take(Box::new(attempt)));
    }
}

impl Worker {
    /// Holds or refuses a client that no backend has accepted.
    pub(super) fn hold(&self, mut attempt: Box<Attempt>) {
        let is_denied = attempt.is_denied();
        let waits = match attempt
            .activity
            .as_mut()
            .filter(|activity| activity.may_be_held())
        {
            Some(activity) if is_denied => activity.outlasts_denial(),
            Some(_) => true,
            None => false,
        };
        if waits {
            self.runtime.spawn(wait(attempt, Arc::clone(self.mailbox())));
        } else {
            attempt.give_up();
        }
    }
}

async fn wait(mut attempt: Box<Attempt>, worker: Arc<Mailbox>) {
    let has_backends = attempt.has_tried();
    let Attempt {
        activity: Some(activity),
        client,
        port,
        from,
        ..
    } = &mut *attempt
    else {
        return;
    };
    let outcome = match client {
        Client::Accepted(socket) => pause_while_connected(activity, socket.as_fd(), has_backends).await,
        Client::Pending(sender) => tokio::select! {
            outcome = activity.pause(has_backends) => outcome.map_err(io::Error::other),
            () = sender.closed() => return,
        },
    };
    let outcome = match (outcome, client) {
        (Err(error), _) => Err(error),
        (Ok(()), _) if !activity.is_superseded() => {
            attempt.start_over();
            worker.post(Command::Serve(attempt, None));
            return;
        }
        (Ok(()), Client::Accepted(socket)) => activity.hand_over(&port.service, *from, &*socket).await,
        // The client's SYN is released to the successor's listener.
        (Ok(()), Client::Pending(_)) => Ok(()),
    };
    if let Err(error) = outcome {
        debug!(service = %port.service, %from, %error, "a held connection got no backend");
        attempt.give_up();
    }
}

/// Waits like [`ActivityGuard::pause`], but fails when the client resets the connection. The client's data
/// stays in the socket.
async fn pause_while_connected(
    activity: &mut ActivityGuard,
    socket: BorrowedFd<'_>,
    has_backends: bool,
) -> io::Result<()> {
    // The copy takes the place of the backend's socket in the budget.
    let socket = TcpStream::from_std(socket.try_clone_to_owned()?.into())?;
    let end_of_file = async {
        while let Ok(ready) = socket.ready(Interest::READABLE).await
            && !ready.is_read_closed()
        {
            // Clear the readiness without reading.
            let _ = socket.try_io(Interest::READABLE, || {
                Err::<(), _>(io::ErrorKind::WouldBlock.into())
            });
        }
    };
    tokio::select! {
        biased;
        outcome = activity.pause(has_backends) => return outcome.map_err(io::Error::other),
        () = end_of_file => activity.half_closed().map_err(io::Error::other)?,
    }
    tokio::select! {
        outcome = activity.pause(has_backends) => outcome.map_err(io::Error::other),
        _ = socket.ready(Interest::ERROR) => Err(io::ErrorKind::ConnectionReset.into()),
    }
}
