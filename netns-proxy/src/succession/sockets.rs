//! The sockets that a process passes to its successor, and those that it got from its predecessor.
//!
//! The names are part of the protocol between releases: `NAMESPACE` for a listener of the
//! [`Handover`](crate::Handover), and `KIND/NAMESPACE/ADDRESS` for the others, where `NAMESPACE` is a
//! [`Namespace::id`].

use std::{
    collections::BTreeMap,
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::{SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsFd, AsRawFd as _, OwnedFd, RawFd},
};

use parking_lot::Mutex;
use rustix::{
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
        SendFlags, recvmsg, sendmsg,
    },
    process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open},
};

use crate::netns::{Locality, Namespace};

/// Device and inode.
pub(crate) type FileId = (u64, u64);

/// The offered descriptors. They are kept by number, because a duplicate would keep a port open after its
/// owner has closed it. An entry is stale if the number's file differs.
static OFFERED: Mutex<BTreeMap<RawFd, (String, FileId)>> = Mutex::new(BTreeMap::new());
static INHERITED: Mutex<BTreeMap<String, OwnedFd>> = Mutex::new(BTreeMap::new());

/// Returns the identity of an open file. One whose identity cannot be read is not offered to a successor.
pub(crate) fn file_id(file: impl AsFd) -> Option<FileId> {
    rustix::fs::fstat(file)
        .ok()
        .map(|stat| (stat.st_dev, stat.st_ino))
}

/// Offers a descriptor to the successor for as long as it stays open.
pub fn offer(name: String, file: &impl AsFd) {
    if let Some(id) = file_id(file) {
        OFFERED.lock().insert(file.as_fd().as_raw_fd(), (name, id));
    }
}

/// Duplicates the offered descriptors, one at a time.
///
/// # Errors
/// As pidfd_open(2) and pidfd_getfd(2).
pub fn offered() -> io::Result<impl Iterator<Item = io::Result<(String, OwnedFd)>>> {
    let process = pidfd_open(getpid(), PidfdFlags::empty())?;
    let offered = OFFERED.lock().clone().into_iter();
    Ok(offered.filter_map(move |(number, (name, id))| {
        match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Ok(file) => (file_id(&file) == Some(id)).then_some(Ok((name, file))),
            Err(rustix::io::Errno::BADF) => None,
            Err(error) => Some(Err(error.into())),
        }
    }))
}

/// Sends one message with a descriptor on a Unix socket.
///
/// # Errors
/// As sendmsg(2).
pub fn send(to: impl AsFd, text: &str, file: impl AsFd) -> io::Result<()> {
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    let text = [IoSlice::new(text.as_bytes())];
    rustix::io::retry_on_intr(|| sendmsg(&to, &text, &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Receives a message of up to 256 bytes, and its descriptor if it has one. The text is empty at the end of a
/// connection.
///
/// # Errors
/// As recvmsg(2).
pub fn receive(from: impl AsFd) -> io::Result<(String, Option<OwnedFd>)> {
    let mut text = [0; 256];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut buffers = [IoSliceMut::new(&mut text)];
    let receive = || recvmsg(&from, &mut buffers, &mut control, RecvFlags::CMSG_CLOEXEC);
    let length = rustix::io::retry_on_intr(receive)?.bytes;
    let files = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut received) => received.next(),
        _ => None,
    });
    Ok((
        String::from_utf8_lossy(&text[..length]).into_owned(),
        files.last(),
    ))
}

/// Keeps a descriptor of the predecessor until it is claimed.
pub(crate) fn inherit(name: String, file: OwnedFd) {
    INHERITED.lock().insert(name, file);
}

/// Takes a descriptor of the predecessor.
pub fn claim(name: &str) -> Option<OwnedFd> {
    INHERITED.lock().remove(name)
}

/// Closes the descriptors of the predecessor that were not claimed.
pub fn close_unclaimed() {
    INHERITED.lock().clear();
}

/// Listens like [`Namespace::tcp_listener`], but the socket passes from process to process.
///
/// # Errors
/// As bind(2) and listen(2).
pub async fn tcp_listener(namespace: &Namespace, address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let id = namespace.id()?;
    let listener = match claim(&format!("tcp/{id}/{address}")) {
        Some(inherited) => TcpListener::from(inherited),
        None => namespace.tcp_listener(address).await?,
    };
    offer(format!("tcp/{id}/{}", listener.local_addr()?), &listener);
    super::in_runtime(|| tokio::net::TcpListener::from_std(listener))
}

/// Binds like [`Namespace::udp_socket`], but the socket passes from process to process.
///
/// # Errors
/// As bind(2).
pub async fn udp_socket(
    namespace: &Namespace,
    address: SocketAddr,
    locality: Locality,
) -> io::Result<UdpSocket> {
    let id = namespace.id()?;
    let socket = match claim(&format!("udp/{id}/{address}")) {
        Some(inherited) => UdpSocket::from(inherited),
        None => namespace.udp(address, locality).await?,
    };
    offer(format!("udp/{id}/{}", socket.local_addr()?), &socket);
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_is_offered_until_it_is_closed_and_is_claimed_by_its_address() {
        let here = Namespace::current("test").unwrap();
        let old = udp_socket(&here, ([127, 0, 0, 1], 0).into(), Locality::Assigned)
            .await
            .unwrap();
        let address = old.local_addr().unwrap();
        let id = file_id(&old);
        let name = format!("udp/{}/{address}", here.id().unwrap());
        let find = || offered().unwrap().flatten().find(|(offered, _)| *offered == name);
        inherit(name.clone(), find().unwrap().1);
        let new = udp_socket(&here, address, Locality::Assigned).await.unwrap();
        assert_eq!(file_id(&new), id);
        drop((old, new));
        let _same_number = std::fs::File::open("/dev/null").unwrap();
        assert!(find().is_none());
    }
}
