//! The veth pair between the node namespace and the host's, for root.

use std::{
    fs, io,
    net::Ipv4Addr,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use skiff_netns_proxy::netns::Namespace;
use skiff_support::AtomicFile;

use crate::{Error, link, run_in};

/// The node namespace's end of the pair.
pub(super) const UPLINK: &str = "uplink";
/// The name prefix of all networks' host interfaces.
const PREFIX: &str = "skiff-";
const NUMBERS: u32 = 4096;
/// The file in the network's directory that holds the network's number, if that differs from the directory's
/// hash.
const NUMBER_FILE: &str = "uplink-number";

/// Whether an interface or nftables table of the host is that of a node network.
pub(crate) fn is_own_name(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Names and addresses of one node network on this host: several may run side by side.
#[derive(Clone, Debug)]
pub(super) struct Names {
    /// The host's end of the pair, and the table in the host namespace.
    pub host: String,
    pub host_address: Ipv4Addr,
    pub node_address: Ipv4Addr,
    number: u32,
    /// The interface group of the host's end. It tells the owners apart where two directories have the same
    /// number.
    group: u32,
}

impl Names {
    /// Returns the names of the network in `dir`, from its claimed number or else from the directory's hash.
    /// No two networks share a directory.
    pub fn read(dir: &Path) -> Result<Self, Error> {
        // The hash must not stand in for a number that cannot be read, because another network may have it.
        let claimed = match fs::read_to_string(dir.join(NUMBER_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(Error::during("read the number of the host's interface"))?,
        };
        // Only a power loss leaves a file without a number, and no interface outlasts that.
        let number = claimed.trim().parse().unwrap_or_else(|_| hash(dir));
        Ok(Self::numbered(dir, number))
    }

    fn numbered(dir: &Path, number: u32) -> Self {
        let number = number % NUMBERS;
        // Four addresses each of 169.254.64.0/18: link-local, and away from the pods' gateway.
        let base = u32::from(Ipv4Addr::new(169, 254, 64, 0)) + number * 4;
        Self {
            host: format!("{PREFIX}{number:03x}"),
            host_address: Ipv4Addr::from(base + 1),
            node_address: Ipv4Addr::from(base + 2),
            number,
            group: (hash(dir) >> 1).max(1),
        }
    }

    /// Moves the network in `dir` to the next free number if another network uses its number. Creating the
    /// interface claims a number.
    pub async fn claim(dir: &Path, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        let into = node
            .as_fd()
            .try_clone_to_owned()
            .map_err(Error::during("keep the node namespace"))?;
        let dir = dir.to_owned();
        run_in(host, move || {
            let first = Self::read(&dir)?.number;
            for names in (first..first + NUMBERS).map(|number| Self::numbered(&dir, number)) {
                link::ensure(&[link::add_veth(&names.host, names.group, UPLINK, into.as_fd())])?;
                let found = link::find(&names.host).map_err(Error::during("find the host's interface"))?;
                match found.map(|interface| interface.group) {
                    // An interface that release 0.2.0 or an earlier one has left has no group.
                    Some(group) if names.number == first && [0, names.group].contains(&group) => {
                        return Ok(());
                    }
                    // The interface has just disappeared with an earlier agent's namespace.
                    None if names.number == first => return Ok(()),
                    Some(group) if group == names.group => {
                        let saved = AtomicFile::new(&dir.join(NUMBER_FILE))
                            .unsynced()
                            .write(names.number.to_string());
                        return saved.map_err(Error::during("record the number of the host's interface"));
                    }
                    _ => {}
                }
            }
            Err(Error::during("name the host's interface")(
                io::ErrorKind::AddrInUse.into(),
            ))
        })
        .await
    }

    /// Creates the veth pair, or adopts an earlier agent's.
    pub async fn connect(&self, node: &Namespace, host: &Namespace) -> Result<(), Error> {
        let uplink = node
            .run(|| link::find(UPLINK))
            .await
            .flatten()
            .map_err(Error::during("find the uplink interface"))?;
        let into: OwnedFd = node
            .as_fd()
            .try_clone_to_owned()
            .map_err(Error::during("keep the node namespace"))?;
        let name = self.host.clone();
        let group = self.group;
        run_in(host, move || {
            let known = link::find(&name).map_err(Error::during("find the host's interface"))?;
            let paired = match (&uplink, &known) {
                (Some(inside), Some(outside)) => {
                    inside.peer == Some(outside.index) && outside.peer == Some(inside.index)
                }
                _ => false,
            };
            if paired && let Some(adopted) = known {
                link::ensure(&[link::set_group(adopted.index, group)])?;
            } else {
                link::delete(&name)?;
                link::ensure(&[link::add_veth(&name, group, UPLINK, into.as_fd())])?;
            }
            Ok(())
        })
        .await
    }

    /// Removes the pair, and with it all addresses and routes by it. Idempotent.
    pub async fn disconnect(self, host: &Namespace) -> Result<(), Error> {
        run_in(host, move || link::delete(&self.host)).await
    }
}

fn hash(dir: &Path) -> u32 {
    crate::stable_hash(dir.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use ipnet::Ipv4Net;

    use super::*;

    #[test]
    fn names_fit_an_interface_and_addresses_are_hosts_of_one_small_network() {
        for dir in ["/run/skiff/network", "/run/user/1000/skiff/network", ""] {
            let names = Names::numbered(Path::new(dir), hash(Path::new(dir)));
            assert!(names.host.len() <= 15, "{names:?}");
            let range = Ipv4Net::new(names.host_address, 30).unwrap().trunc();
            assert!(
                range.hosts().eq([names.host_address, names.node_address]),
                "{names:?}"
            );
            assert_eq!(names.host_address.octets()[..2], [169, 254]);
        }
    }

    #[test]
    fn the_hash_stands_in_only_for_a_number_that_was_never_claimed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(Names::read(dir).unwrap().number, hash(dir) % NUMBERS);
        fs::write(dir.join(NUMBER_FILE), "7").unwrap();
        assert_eq!(Names::read(dir).unwrap().host, "skiff-007");
        fs::remove_file(dir.join(NUMBER_FILE)).unwrap();
        fs::create_dir(dir.join(NUMBER_FILE)).unwrap();
        Names::read(dir).unwrap_err();
    }
}
