//! Names of users and hosts.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Makes the C library look up users in `/etc/passwd`, and hosts in `/etc/hosts` and by DNS, whatever
/// `/etc/nsswitch.conf` names.
///
/// Other sources are modules of the host's C library, and a program that was linked with another one may
/// crash when it loads them. Call it before the first look-up. Source: glibc manual, "NSS Basics"; `nss.h`.
pub fn disable_nss_modules() {
    for (database, services) in [
        (c"passwd", c"files"),
        (c"group", c"files"),
        (c"hosts", c"files dns"),
    ] {
        // SAFETY: both are C strings that live for ever. It fails only for databases that it does not know.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn hosts_of_the_file_are_found() {
        super::disable_nss_modules();
        let mut found = std::net::ToSocketAddrs::to_socket_addrs("localhost:1").unwrap();
        assert!(found.all(|address| address.ip().is_loopback()));
    }
}
