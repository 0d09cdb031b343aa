//! Moves host network devices into a container's network namespace, renames them, restores their addresses
//! and sets them up. Source: OCI runtime-spec, config-linux.md, "Network Devices".
//!
//! The runtime does not move the devices back when the container exits: the kernel returns physical devices
//! and deletes virtual ones.

use std::{
    collections::HashMap,
    io,
    os::fd::{AsRawFd, OwnedFd},
};

use libc::NETLINK_ROUTE;
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use netlink_packet_route::{
    RouteNetlinkMessage,
    address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope},
    link::{LinkAttribute, LinkFlags, LinkMessage},
};
use netlink_sys::{Socket, SocketAddr};
use oci_spec::runtime::LinuxNetDevice;

use super::network;
use crate::error::{Context, invalid};

/// Whether the kernel accepts this device name. Source: dev_valid_name in Linux, net/core/dev.c.
pub(crate) fn valid_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..")
        && name.len() < libc::IFNAMSIZ
        && !name
            .chars()
            .any(|c| matches!(c, '/' | ':') || c.is_ascii_whitespace() || c.is_control())
}

/// Devices that were moved into a container.
#[derive(Debug)]
pub(super) struct MovedDevices {
    outside: NetlinkNamespace,
    inside: NetlinkNamespace,
    /// Name outside and name inside.
    names: Vec<(String, String)>,
}

impl MovedDevices {
    /// Moves `devices` of this process's network namespace into `namespace`.
    ///
    /// # Errors
    /// If a device does not exist or its new name is taken. Devices that were already moved are moved back.
    pub fn move_into(devices: &HashMap<String, LinuxNetDevice>, namespace: OwnedFd) -> io::Result<Self> {
        let mut given = MovedDevices {
            outside: NetlinkNamespace::here()?,
            inside: NetlinkNamespace::enter(namespace)?,
            names: Vec::new(),
        };
        for (name, device) in devices {
            let wanted = device
                .name()
                .as_deref()
                .filter(|name| !name.is_empty())
                .unwrap_or(name);
            match given.outside.move_device(name, &given.inside, wanted) {
                Ok(new) => given.names.push((name.clone(), new)),
                Err(e) => {
                    given.move_back();
                    return Err(e).context(|| {
                        format!("move network device {name:?} into the container as {wanted:?}")
                    });
                }
            }
        }
        Ok(given)
    }

    /// Moves the devices back under their old names, best effort, after a failed creation.
    pub fn move_back(&mut self) {
        for (outside, inside) in self.names.drain(..) {
            // The kernel returns a physical device by itself when the namespace ends.
            let _ = self.inside.move_device(&inside, &self.outside, &outside);
        }
    }
}

/// A network namespace and a netlink socket in it.
#[derive(Debug)]
struct NetlinkNamespace {
    namespace: OwnedFd,
    socket: Socket,
}

impl NetlinkNamespace {
    fn here() -> io::Result<Self> {
        Ok(NetlinkNamespace {
            namespace: network::current()?,
            socket: socket()?,
        })
    }

    /// Enters `namespace` only to create the socket, which stays bound to it.
    fn enter(namespace: OwnedFd) -> io::Result<Self> {
        let own = network::current()?;
        let join = |to| network::enter(to).context(|| "join a network namespace".into());
        join(&namespace)?;
        let made = socket();
        join(&own)?;
        Ok(NetlinkNamespace {
            namespace,
            socket: made?,
        })
    }

    /// Moves a device from here to `to`, as `wanted` (`%d` stands for the first free number there); returns
    /// its name there.
    fn move_device(&self, name: &str, to: &NetlinkNamespace, wanted: &str) -> io::Result<String> {
        let index = self
            .index(name)?
            .ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))?;
        let template = wanted.contains("%d");
        if !template && to.index(wanted)?.is_some() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the container already has a network device of that name",
            ));
        }
        let addresses = self.addresses(index)?;
        let before = to.links()?;
        self.move_link(index, to, wanted)?;
        let (index, new) = to
            .links()?
            .into_iter()
            .find(|link| {
                if template {
                    !before.contains(link)
                } else {
                    link.1 == wanted
                }
            })
            .ok_or_else(|| io::Error::other("the device disappeared during the move"))?;
        if let Err(e) = to.configure(index, addresses) {
            // The failure to set the device up is the error to report.
            let _ = to.move_link(index, self, name);
            return Err(e);
        }
        Ok(new)
    }

    /// Restores a device's addresses and sets it up.
    fn configure(&self, index: u32, addresses: Vec<AddressMessage>) -> io::Result<()> {
        for mut address in addresses {
            address.header.index = index;
            self.ask(
                RouteNetlinkMessage::NewAddress(address),
                NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE,
            )
            .context(|| "restore its addresses".into())?;
        }
        let mut link = LinkMessage::default();
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        self.set(index, link).context(|| "bring the device up".into())
    }

    /// Moves a device into the namespace `to`, under the name `name`.
    fn move_link(&self, index: u32, to: &NetlinkNamespace, name: &str) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.attributes = vec![
            LinkAttribute::NetNsFd(to.namespace.as_raw_fd()),
            LinkAttribute::IfName(name.to_owned()),
        ];
        self.set(index, link)
    }

    fn set(&self, index: u32, mut link: LinkMessage) -> io::Result<()> {
        link.header.index = index;
        self.ask(RouteNetlinkMessage::SetLink(link), NLM_F_ACK).map(drop)
    }

    fn index(&self, name: &str) -> io::Result<Option<u32>> {
        Ok(self
            .links()?
            .into_iter()
            .find(|(_, known)| known == name)
            .map(|(index, _)| index))
    }

    /// Index and name of every device here.
    fn links(&self) -> io::Result<Vec<(u32, String)>> {
        let all = self.ask(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)?;
        Ok(all
            .into_iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewLink(link) => Some(link),
                _ => None,
            })
            .filter_map(|link| {
                let name = link
                    .attributes
                    .into_iter()
                    .find_map(|attribute| match attribute {
                        LinkAttribute::IfName(name) => Some(name),
                        _ => None,
                    })?;
                Some((link.header.index, name))
            })
            .collect())
    }

    /// Returns the addresses to preserve: permanent ones of global scope, without attributes that apply only
    /// in this namespace.
    fn addresses(&self, index: u32) -> io::Result<Vec<AddressMessage>> {
        let all = self.ask(
            RouteNetlinkMessage::GetAddress(AddressMessage::default()),
            NLM_F_DUMP,
        )?;
        Ok(all
            .into_iter()
            .filter_map(|message| match message {
                RouteNetlinkMessage::NewAddress(address) => Some(address),
                _ => None,
            })
            .filter(|address| address.header.index == index && is_kept(address))
            .map(|mut address| {
                address.attributes.retain(|attribute| {
                    !matches!(
                        attribute,
                        AddressAttribute::CacheInfo(_)
                            | AddressAttribute::Label(_)
                            | AddressAttribute::Other(_)
                    )
                });
                address
            })
            .collect())
    }

    /// Sends a request and collects all replies.
    fn ask(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        request.header.sequence_number = 1;
        let mut bytes = Vec::new();
        request
            .emit(&mut bytes)
            .map_err(|e| invalid(format!("invalid rtnetlink request: {e}")))?;
        self.socket.send(&bytes, 0)?;
        let mut answers = Vec::new();
        loop {
            let (bytes, _) = self.socket.recv_from_full()?;
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest)
                    .map_err(|e| invalid(format!("invalid rtnetlink response: {e}")))?;
                // Each is padded to four bytes.
                let length = (message.header.length as usize).max(1).next_multiple_of(4);
                rest = rest.get(length..).unwrap_or_default();
                match message.payload {
                    NetlinkPayload::Done(_) => return Ok(answers),
                    NetlinkPayload::Error(e) if e.is_ack() => return Ok(answers),
                    NetlinkPayload::Error(e) => return Err(io::Error::from_raw_os_error(e.code.abs())),
                    NetlinkPayload::InnerMessage(inner) => answers.push(inner),
                    _ => (),
                }
            }
        }
    }
}

fn is_kept(address: &AddressMessage) -> bool {
    let permanent = address.header.flags.contains(AddressHeaderFlags::Permanent)
        || address.attributes.iter().any(|attribute| {
            matches!(attribute, AddressAttribute::Flags(flags) if flags.contains(AddressFlags::Permanent))
        });
    permanent && address.header.scope == AddressScope::Universe
}

fn socket() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_ROUTE).context(|| "create a netlink socket".into())?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_the_kernel_takes() {
        for name in ["eth0", "a", "fifteen-letters", "eth%d"] {
            assert!(valid_name(name), "{name}");
        }
        for name in ["", ".", "..", "a/b", "a:b", "a b", "sixteen--letters"] {
            assert!(!valid_name(name), "{name}");
        }
    }
}
