//! The addresses that belong to the other namespace.

use std::{
    fs, io,
    net::IpAddr,
    os::{fd::AsFd, unix::net::UnixDatagram},
    time::{Duration, Instant},
};

use ipnet::IpNet;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use skiff_sys::sockopt;

use super::Redirect;

const MAX_AGE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Routes {
    /// The address ranges in file order, each with whether it is the cluster's.
    ranges: Vec<(IpNet, bool)>,
    loaded: Option<Instant>,
    /// The cookie of the namespace.
    pub namespace: u64,
}

impl Routes {
    /// Reads the files and moves this process into the namespace, unless that was just done. After an error
    /// the old routes hold.
    pub fn refresh(&mut self, settings: &Redirect) -> io::Result<()> {
        if self.loaded.is_some_and(|at| at.elapsed() < MAX_AGE) {
            return Ok(());
        }
        let text = fs::read_to_string(&settings.routes)?;
        let namespace = fs::File::open(&settings.namespace)?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        self.namespace = sockopt::namespace_cookie(UnixDatagram::unbound()?.as_fd())?;
        let parse = |line: &str| {
            let (side, range) = line.split_once(' ')?;
            Some((range.parse().ok()?, side == "cluster"))
        };
        self.ranges = text.lines().filter_map(parse).collect();
        self.loaded = Some(Instant::now());
        Ok(())
    }

    pub fn is_cluster(&self, address: IpAddr) -> bool {
        let first = self.ranges.iter().find(|(range, _)| range.contains(&address));
        first.is_some_and(|(_, is_cluster)| *is_cluster)
    }
}
