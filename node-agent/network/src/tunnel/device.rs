//! An interface of the node namespace whose packets we read and write: a TUN device, or a veth pair with a
//! packet socket at its far end where /dev/net/tun is closed to us. Both carry large packets behind an
//! offload header.
//!
//! `tun-rs` does not support the offload header on a packet socket, which is why this module exists.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
};

use super::offload::{HEADER_BYTES, Header};
use crate::{Error, link, nftables::Family};

/// Name of the tunnel's interface.
pub(crate) const INTERFACE: &str = "tunnel";
/// The far end of the interface, if that is a veth pair.
const FAR_END: &str = "tunnel-far";

/// Length of an Ethernet header.
const ETHERNET_BYTES: usize = 14;
/// The size of the read buffer, which exceeds any packet with its preceding headers.
const MAX_FRAME_BYTES: usize = 66 * 1024;

/// The kind of tunnel interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A TUN device.
    Tun,
    /// A veth pair and a packet socket, because the TUN device could not be opened, for this reason.
    Veth(String),
}

/// The interface as we read and write it.
pub(crate) struct Device {
    file: File,
    /// For a veth pair, the Ethernet header of frames to the interface, without the protocol.
    ethernet: Option<[u8; ETHERNET_BYTES]>,
    pub kind: Kind,
}

impl Device {
    /// Makes the interface for packets of these families in the calling thread's namespace; an earlier
    /// agent's interface is removed first.
    pub fn open(mtu: u32, families: &[Family]) -> Result<Self, Error> {
        link::delete(INTERFACE)?;
        let device = match skiff_sys::net::open_tun(INTERFACE) {
            Ok(tun) => Self {
                file: tun.into(),
                ethernet: None,
                kind: Kind::Tun,
            },
            Err(error) => Self::open_veth(families, &error)?,
        };
        set_mtu(mtu)?;
        let index = link::index_of(INTERFACE)?;
        link::ensure(&[link::set_up(index)])?;
        Ok(device)
    }

    /// Uses the interface of a predecessor, so that its routes and queued packets stay.
    pub fn adopt(mtu: u32, file: OwnedFd) -> Result<Self, Error> {
        set_mtu(mtu)?;
        // The descriptor is either a packet socket or a TUN device.
        if rustix::net::sockopt::socket_type(&file).is_err() {
            return Ok(Self {
                file: file.into(),
                ethernet: None,
                kind: Kind::Tun,
            });
        }
        let reason = File::options().write(true).open("/dev/net/tun").err();
        Self::from_veth(
            file,
            &reason.unwrap_or_else(|| io::Error::other("unusable when the node started")),
        )
    }

    fn open_veth(families: &[Family], reason: &io::Error) -> Result<Self, Error> {
        link::ensure(&[link::add_veth_without_arp(INTERFACE, FAR_END)])?;
        let far = link::index_of(FAR_END)?;
        link::ensure(&[link::set_up(far)])?;
        let protocol = match families {
            [Family::V4] => libc::ETH_P_IP,
            _ => libc::ETH_P_ALL,
        };
        let socket = skiff_sys::net::packet_socket(far, protocol as u16)
            .map_err(Error::during("open a packet socket for the tunnel"))?;
        Self::from_veth(socket, reason)
    }

    fn from_veth(socket: OwnedFd, reason: &io::Error) -> Result<Self, Error> {
        let near = link::find(INTERFACE)
            .and_then(|found| found.ok_or_else(|| io::ErrorKind::NotFound.into()))
            .map_err(Error::during("find the tunnel's interface"))?;
        let mut ethernet = [0; ETHERNET_BYTES];
        // The frame is addressed to the interface itself, because the kernel would not route a frame for
        // another host.
        ethernet[..6].copy_from_slice(&near.hardware_address.unwrap_or_default());
        Ok(Self {
            file: OwnedFd::into(socket),
            ethernet: Some(ethernet),
            kind: Kind::Veth(format!("/dev/net/tun: {reason}")),
        })
    }

    /// Bytes in front of a packet that is written: offload header and, maybe, Ethernet header.
    pub fn room(&self) -> usize {
        HEADER_BYTES + self.ethernet.map_or(0, |_| ETHERNET_BYTES)
    }

    /// Reads a packet: its offload header, and where in `buffer` it is. `WouldBlock` when there is none.
    /// `buffer` is made as long as it has to be.
    pub fn read(&self, buffer: &mut Vec<u8>) -> io::Result<(Header, std::ops::Range<usize>)> {
        buffer.resize(MAX_FRAME_BYTES, 0);
        let length = (&self.file).read(buffer)?;
        let room = self.room();
        // The buffer is longer than a header, so this always parses.
        let mut header = Header::parse(buffer).unwrap_or_default();
        if self.ethernet.is_some() {
            header.checksum_start = header.checksum_start.saturating_sub(ETHERNET_BYTES as u16);
        }
        Ok((header, room.min(length)..length))
    }

    /// Writes a frame: [`Self::room`] bytes, of which the offload header is filled in, then the packet. A
    /// frame that the kernel has no room for is dropped.
    pub fn write(&self, frame: &mut [u8]) -> io::Result<()> {
        if let Some(ethernet) = &self.ethernet {
            if let (Some(mut header), Some(head)) = (Header::parse(frame), frame.first_chunk_mut()) {
                let ahead = ETHERNET_BYTES as u16;
                if header.flags != 0 {
                    header.checksum_start += ahead;
                    header.header_length += ahead;
                }
                header.write(head);
            }
            let is_v6 = frame.get(self.room()).is_some_and(|first| first >> 4 == 6);
            let protocol = if is_v6 { libc::ETH_P_IPV6 } else { libc::ETH_P_IP };
            let head = &mut frame[HEADER_BYTES..HEADER_BYTES + ETHERNET_BYTES];
            head.copy_from_slice(ethernet);
            head[12..].copy_from_slice(&(protocol as u16).to_be_bytes());
        }
        match (&self.file).write(frame) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            other => other.map(drop),
        }
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl AsRawFd for Device {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// Sets the MTU of an interface made by [`Device::open`].
pub(crate) fn set_mtu(mtu: u32) -> Result<(), Error> {
    let mut requests = vec![link::set_mtu(link::index_of(INTERFACE)?, mtu)];
    // The far end receives regardless of its MTU, but its MTU must not limit the other direction. Only a veth
    // pair has a far end.
    if let Ok(far) = link::index_of(FAR_END) {
        requests.push(link::set_mtu(far, mtu));
    }
    link::ensure(&requests)
}
