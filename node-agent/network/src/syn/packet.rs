//! Parses a held SYN and builds the packets that release or refuse it.

use std::{
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use crate::tunnel::offload::{ACK, RST, TCP, fold, ip_header, pseudo_sum, set_length, sum};

const ICMP: u8 = libc::IPPROTO_ICMP as u8;
const ICMPV6: u8 = libc::IPPROTO_ICMPV6 as u8;
/// Hop-by-hop options, routing header, destination options.
const V6_EXTENSIONS: [u8; 3] = [0, 43, 60];
const TCP_HEADER_BYTES: usize = 20;

/// Identifies one call of connect(2): its retransmitted SYNs have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Handshake {
    pub from: SocketAddr,
    pub to: SocketAddr,
    sequence: u32,
}

/// A SYN without IP options and without TCP Fast Open data, which the client sends again after the handshake.
#[derive(Debug)]
pub(crate) struct Syn {
    pub handshake: Handshake,
    /// With its options.
    tcp_header: Box<[u8]>,
}

impl Syn {
    /// Parses the start of an IP packet that the kernel found to be a SYN; `None` if a header is truncated.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let (from, to, tcp) = addresses_and_tcp(packet)?;
        let header = tcp.get(..usize::from(tcp.get(12)? >> 4) * 4)?;
        let fixed: &[u8; TCP_HEADER_BYTES] = header.first_chunk()?;
        let port = |at: usize| u16::from_be_bytes([fixed[at], fixed[at + 1]]);
        Some(Self {
            handshake: Handshake {
                from: SocketAddr::new(from, port(0)),
                to: SocketAddr::new(to, port(2)),
                sequence: u32::from_be_bytes([fixed[4], fixed[5], fixed[6], fixed[7]]),
            },
            tcp_header: header.into(),
        })
    }

    /// Builds the SYN again. Its checksum is computed here, since the pod left that to the interface.
    pub fn packet(&self) -> Vec<u8> {
        let Handshake { from, to, .. } = self.handshake;
        ip_packet(from.ip(), to.ip(), TCP, &self.tcp_header)
    }

    /// Builds the RST that fails connect(2) with `ECONNREFUSED`.
    pub fn reset(&self) -> Vec<u8> {
        let Handshake { from, to, sequence } = self.handshake;
        let mut header = [0; TCP_HEADER_BYTES];
        header[0..2].copy_from_slice(&to.port().to_be_bytes());
        header[2..4].copy_from_slice(&from.port().to_be_bytes());
        header[8..12].copy_from_slice(&sequence.wrapping_add(1).to_be_bytes());
        header[12] = 5 << 4;
        header[13] = RST | ACK;
        ip_packet(to.ip(), from.ip(), TCP, &header)
    }

    /// Builds the ICMP error that fails connect(2) with `ENETUNREACH` for `NetworkUnreachable`, else with
    /// `EHOSTUNREACH`.
    pub fn unreachable(&self, error: ErrorKind) -> Vec<u8> {
        let Handshake { from, to, .. } = self.handshake;
        // RFC 792 and RFC 4443, section 3.1.
        let (protocol, kind, host_code) = if to.is_ipv4() {
            (ICMP, 3, 1)
        } else {
            (ICMPV6, 1, 3)
        };
        let is_network = error == ErrorKind::NetworkUnreachable;
        let code = if is_network { 0 } else { host_code };
        let message = [&[kind, code, 0, 0, 0, 0, 0, 0][..], &self.packet()].concat();
        ip_packet(to.ip(), from.ip(), protocol, &message)
    }
}

/// Source, destination, and the packet from its TCP header on.
fn addresses_and_tcp(packet: &[u8]) -> Option<(IpAddr, IpAddr, &[u8])> {
    if let Some(length) = ip_header(packet) {
        let address = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?).into());
        return (packet[9] == TCP).then_some((address(12)?, address(16)?, &packet[length..]));
    }
    let address = |at: usize| Some(Ipv6Addr::from(*packet.get(at..)?.first_chunk::<16>()?).into());
    let mut next = *packet.get(6)?;
    let mut rest = packet.get(40..)?;
    while V6_EXTENSIONS.contains(&next) {
        let &[following, length] = rest.first_chunk()?;
        (next, rest) = (following, rest.get((usize::from(length) + 1) * 8..)?);
    }
    (packet[0] >> 4 == 6 && next == TCP).then_some((address(8)?, address(24)?, rest))
}

/// Wraps a TCP segment or ICMP message in an IP header and fills in the checksums. Both addresses are of one
/// family.
fn ip_packet(from: IpAddr, to: IpAddr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    const HOPS: u8 = 64;
    const DO_NOT_FRAGMENT: u8 = 0x40;
    let mut packet = match from {
        IpAddr::V4(_) => vec![0x45, 0, 0, 0, 0, 0, DO_NOT_FRAGMENT, 0, HOPS, protocol, 0, 0],
        IpAddr::V6(_) => vec![0x60, 0, 0, 0, 0, 0, protocol, HOPS],
    };
    for address in [from, to] {
        match address {
            IpAddr::V4(address) => packet.extend(address.octets()),
            IpAddr::V6(address) => packet.extend(address.octets()),
        }
    }
    let header = packet.len();
    packet.extend(payload);
    set_length(&mut packet, header);
    let checksum = header + if protocol == TCP { 16 } else { 2 };
    packet[checksum..checksum + 2].fill(0);
    let pseudo = match protocol {
        ICMP => 0,
        _ => pseudo_sum(&packet, protocol, payload.len()),
    };
    let value = !fold(sum(pseudo, &packet[header..]));
    packet[checksum..checksum + 2].copy_from_slice(&value.to_ne_bytes());
    packet
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tunnel::offload::SYN;

    /// From port 40000 to 80, with a maximum segment size.
    const HEADER: [u8; 24] = [
        156,
        64,
        0,
        80,
        255,
        255,
        255,
        255,
        0,
        0,
        0,
        0,
        6 << 4,
        SYN,
        1,
        0,
        0,
        0,
        0,
        0,
        2,
        4,
        5,
        180,
    ];

    fn syn(from: &str, to: &str, data: &[u8]) -> Vec<u8> {
        ip_packet(
            from.parse().unwrap(),
            to.parse().unwrap(),
            TCP,
            &[&HEADER, data].concat(),
        )
    }

    #[test]
    fn a_syn_keeps_its_options_and_loses_its_data_and_a_truncated_one_is_ignored() {
        for (from, to) in [("10.42.3.2", "10.43.0.1"), ("fd00:42::2", "fd00:43::1")] {
            let plain = syn(from, to, b"");
            let parsed = Syn::parse(&syn(from, to, b"fast open")).unwrap();
            assert_eq!(parsed.packet(), plain);
            assert_eq!(parsed.handshake.to, SocketAddr::new(to.parse().unwrap(), 80));
            assert!((0..plain.len()).all(|end| Syn::parse(&plain[..end]).is_none()));
        }
    }

    #[test]
    fn ipv6_extension_headers_are_skipped() {
        let plain = syn("fd00:42::2", "fd00:43::1", b"");
        let mut extended = [&plain[..40], &[TCP, 0, 1, 4, 0, 0, 0, 0], &plain[40..]].concat();
        extended[6] = 60;
        assert_eq!(Syn::parse(&extended).unwrap().packet(), plain);
        extended[41] = 200;
        assert!(Syn::parse(&extended).is_none());
    }

    #[test]
    fn a_reset_acknowledges_the_last_sequence_number_with_zero() {
        let reset = Syn::parse(&syn("10.42.3.2", "10.43.0.1", b"")).unwrap().reset();
        assert_eq!(reset[20..24], [0, 80, 156, 64]);
        assert_eq!((&reset[28..32], reset[33]), (&[0; 4][..], RST | ACK));
    }
}
