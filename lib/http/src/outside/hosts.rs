//! Names that a client resolves before it asks the C library. Source: hosts(5).

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// The entries of a file in the format of `/etc/hosts`. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Hosts(Arc<HashMap<String, Vec<IpAddr>>>);

impl Hosts {
    /// Reads a file's text. Like the resolvers of Go and glibc, it skips a line without a valid address.
    pub fn parse(text: &str) -> Self {
        let mut entries = HashMap::<_, Vec<_>>::new();
        for line in text.lines() {
            let entry = line.split_once('#').map_or(line, |(entry, _)| entry);
            let mut words = entry.split_whitespace();
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else {
                continue;
            };
            for name in words {
                entries.entry(key(name)).or_default().push(address);
            }
        }
        Self(Arc::new(entries))
    }

    /// Returns the addresses that the file gives a name.
    pub fn addresses(&self, name: &str) -> &[IpAddr] {
        self.0.get(&key(name)).map_or(&[], Vec::as_slice)
    }

    /// Removes the entries for a name.
    pub(super) fn remove(&mut self, name: &str) {
        Arc::make_mut(&mut self.0).remove(&key(name));
    }

    /// Resolves the host of a URL by the file, or else by the C library.
    pub async fn lookup(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        match self.addresses(host) {
            [] => Ok(tokio::net::lookup_host(format!("{host}:{port}")).await?.collect()),
            listed => Ok(listed.iter().map(|&address| (address, port).into()).collect()),
        }
    }
}

fn key(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

impl Resolve for Hosts {
    fn resolve(&self, name: Name) -> Resolving {
        let hosts = self.clone();
        // reqwest replaces the port 0 with the URL's.
        Box::pin(async move { Ok(Box::new(hosts.lookup(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_the_addresses_of_all_its_lines_and_other_lines_are_skipped() {
        let hosts = Hosts::parse("# a\r\n 192.0.2.1\ta B.test. # c\r\nnone c\n\n::1 b.test");
        let shown = |name| format!("{:?}", hosts.addresses(name));
        assert_eq!(shown("a"), "[192.0.2.1]");
        assert_eq!(shown("b.test"), "[192.0.2.1, ::1]");
        assert_eq!(shown("c"), "[]");
    }
}
