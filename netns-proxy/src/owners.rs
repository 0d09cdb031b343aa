//! The Service that each cluster address belongs to now. The proxy may still have an earlier Service at that
//! address, because each namespace's changes wait in their own queue.

use std::{collections::HashMap, net::IpAddr};

#[derive(Default)]
pub(crate) struct AddressOwners {
    owners: HashMap<IpAddr, String>,
    addresses: HashMap<String, Vec<IpAddr>>,
}

impl AddressOwners {
    /// Replaces the addresses of an owner.
    pub fn assign(&mut self, owner: &str, addresses: Vec<IpAddr>) {
        for address in self.addresses.remove(owner).unwrap_or_default() {
            // The address may have been assigned to its next owner already.
            if self.owners.get(&address).is_some_and(|known| known == owner) {
                self.owners.remove(&address);
            }
        }
        if !addresses.is_empty() {
            let entries = addresses.iter().map(|address| (*address, owner.to_owned()));
            self.owners.extend(entries);
            self.addresses.insert(owner.to_owned(), addresses);
        }
    }

    /// Returns whether an address belongs to the proxy's service of this name; `None` if it has no owner.
    pub fn is_of(&self, address: IpAddr, service: &str) -> Option<bool> {
        let rest = service.strip_prefix(self.owners.get(&address)?);
        Some(rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_the_parts_of_its_latest_owner() {
        let address = IpAddr::from([10, 96, 0, 1]);
        let mut owners = AddressOwners::default();
        owners.assign("red/web", vec![address]);
        owners.assign("blue/web", vec![address]);
        owners.assign("red/web", Vec::new());
        let names = ["blue/web", "blue/web:part", "blue/web2", "red/web"];
        let found = names.map(|name| owners.is_of(address, name));
        assert_eq!(found, [true, true, false, false].map(Some));
        owners.assign("blue/web", Vec::new());
        assert!(owners.owners.is_empty() && owners.addresses.is_empty());
    }
}
