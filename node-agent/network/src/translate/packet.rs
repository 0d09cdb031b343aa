//! Parses packets that show that a backend did not accept a connection, and builds those that restart it.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::{
    nftables::ICMP_PROHIBITED,
    tunnel::offload::{ACK, RST, SYN, TCP, UDP, fold, ip_header, pseudo_sum, sum},
};

const ICMP: u8 = libc::IPPROTO_ICMP as u8;
const ICMP_UNREACHABLE: u8 = 3;
/// The ICMP code "fragmentation needed", which means that one packet was too long for the path.
const ICMP_TOO_LONG: u8 = 4;
const ICMP_HEADER_BYTES: usize = 8;

/// The two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    pub client: SocketAddrV4,
    pub backend: SocketAddrV4,
}

/// Protocol, ends and the rest of a packet from its transport header on.
fn parse(packet: &[u8]) -> Option<(u8, SocketAddrV4, SocketAddrV4, &[u8])> {
    let header = ip_header(packet)?;
    let address = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?));
    let rest = packet.get(header..)?;
    let port = |at: usize| Some(u16::from_be_bytes(*rest.get(at..)?.first_chunk::<2>()?));
    Some((
        packet[9],
        SocketAddrV4::new(address(12)?, port(0)?),
        SocketAddrV4::new(address(16)?, port(2)?),
        rest,
    ))
}

/// Returns the packet quoted by an ICMP error that reports a permanent failure.
fn quoted(icmp: &[u8]) -> Option<&[u8]> {
    match icmp {
        [ICMP_UNREACHABLE, code, ..] if *code != ICMP_TOO_LONG => icmp.get(ICMP_HEADER_BYTES..),
        _ => None,
    }
}

/// Returns the connection of a client's first packet, a backend's reset, or an ICMP error; `None` for any
/// other packet.
pub(super) fn ends(packet: &[u8]) -> Option<Ends> {
    let (protocol, from, to, rest) = parse(packet)?;
    match protocol {
        TCP => match *rest.get(13)? & (SYN | ACK | RST) {
            SYN => Some(Ends {
                client: from,
                backend: to,
            }),
            flags => (flags & RST != 0).then_some(Ends {
                client: to,
                backend: from,
            }),
        },
        ICMP => {
            let (protocol, client, backend, _) = parse(quoted(rest)?)?;
            (protocol == TCP || protocol == UDP).then_some(Ends { client, backend })
        }
        _ => None,
    }
}

/// Whether a packet is the error with which another node's policy denies a flow to `backend`. The backend's
/// own firewall is no policy.
pub(super) fn is_denial(packet: &[u8], backend: SocketAddrV4) -> bool {
    matches!(parse(packet), Some((ICMP, from, _, [ICMP_UNREACHABLE, ICMP_PROHIBITED, ..])) if from.ip() != backend.ip())
}

/// Derives the client's initial sequence number from the refusal.
fn initial_sequence(packet: &[u8]) -> Option<u32> {
    let (protocol, _, _, rest) = parse(packet)?;
    let number = |at: usize, tcp: &[u8]| Some(u32::from_be_bytes(*tcp.get(at..)?.first_chunk::<4>()?));
    match protocol {
        TCP => Some(number(8, rest)?.wrapping_sub(1)),
        _ => number(4, parse(quoted(rest)?)?.3),
    }
}

/// Rebuilds the SYN of a refused TCP connection, addressed to `frontend`. The client's options are lost: it
/// has only an MSS that suits all paths, so such a connection lacks window scaling and timestamps.
pub(super) fn first(refusal: &[u8], frontend: SocketAddrV4) -> Option<Vec<u8>> {
    const HEADERS: usize = 20 + 24;
    const SEGMENT_BYTES: u16 = 1360;
    const WINDOW_BYTES: u16 = 64_000;
    const DO_NOT_FRAGMENT: u8 = 0x40;
    let Ends { client, .. } = ends(refusal)?;
    let mut packet = vec![0; HEADERS];
    packet[0] = 0x45;
    packet[2..4].copy_from_slice(&(HEADERS as u16).to_be_bytes());
    packet[6] = DO_NOT_FRAGMENT;
    packet[8] = 64;
    packet[9] = TCP;
    packet[12..16].copy_from_slice(&client.ip().octets());
    packet[20..22].copy_from_slice(&client.port().to_be_bytes());
    packet[24..28].copy_from_slice(&initial_sequence(refusal)?.to_be_bytes());
    packet[32] = 6 << 4;
    packet[33] = SYN;
    packet[34..36].copy_from_slice(&WINDOW_BYTES.to_be_bytes());
    packet[40..42].copy_from_slice(&[2, 4]);
    packet[42..44].copy_from_slice(&SEGMENT_BYTES.to_be_bytes());
    redirected(&packet, frontend)
}

/// Readdresses a TCP packet to `frontend`.
pub(super) fn redirected(packet: &[u8], frontend: SocketAddrV4) -> Option<Vec<u8>> {
    let header = ip_header(packet)?;
    let total = usize::from(u16::from_be_bytes([packet[2], packet[3]]));
    // The packet must be complete. The log copies only headers, which is all that this packet has.
    let mut packet = packet.get(..total)?.to_vec();
    packet.get(header..header + 20)?;
    packet[16..20].copy_from_slice(&frontend.ip().octets());
    packet[header + 2..header + 4].copy_from_slice(&frontend.port().to_be_bytes());
    packet[header + 16..header + 18].fill(0);
    let start = pseudo_sum(&packet, TCP, total - header);
    let value = !fold(sum(start, &packet[header..]));
    packet[header + 16..header + 18].copy_from_slice(&value.to_ne_bytes());
    Some(packet)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: &str = "10.42.3.2:40000";
    const BACKEND: &str = "10.42.3.3:8080";

    fn tcp(from: &str, to: &str, sequence: u32, acknowledged: u32, flags: u8) -> Vec<u8> {
        let from: SocketAddrV4 = from.parse().unwrap();
        let to: SocketAddrV4 = to.parse().unwrap();
        let mut packet = vec![0x45, 0, 0, 40, 0, 0, 0, 0, 64, TCP, 0, 0];
        packet.extend(from.ip().octets());
        packet.extend(to.ip().octets());
        packet.extend(from.port().to_be_bytes());
        packet.extend(to.port().to_be_bytes());
        packet.extend(sequence.to_be_bytes());
        packet.extend(acknowledged.to_be_bytes());
        packet.extend([5 << 4, flags, 1, 0, 0, 0, 0, 0]);
        packet
    }

    fn both() -> Ends {
        Ends {
            client: CLIENT.parse().unwrap(),
            backend: BACKEND.parse().unwrap(),
        }
    }

    /// Whether the packet's TCP checksum is right.
    fn has_valid_checksum(packet: &[u8]) -> bool {
        let start = pseudo_sum(packet, TCP, packet.len() - 20);
        fold(sum(start, &packet[20..])) == 0xffff
    }

    #[test]
    fn a_refused_connection_begins_anew_with_the_clients_own_number() {
        let refusal = tcp(BACKEND, CLIENT, 0, 1001, RST | ACK);
        assert_eq!(ends(&refusal), Some(both()));
        let frontend = "10.43.0.10:80".parse().unwrap();
        let packet = first(&refusal, frontend).unwrap();
        let (protocol, from, to, rest) = parse(&packet).unwrap();
        assert_eq!((protocol, from, to), (TCP, both().client, frontend));
        assert_eq!(rest[4..8], 1000_u32.to_be_bytes());
        assert_eq!(rest[13], SYN);
        assert!(has_valid_checksum(&packet));
    }

    #[test]
    fn an_unanswered_packet_goes_on_as_it_is_to_the_frontend() {
        let unanswered = tcp(CLIENT, BACKEND, 77, 0, SYN);
        assert_eq!(ends(&unanswered), Some(both()));
        let frontend = "10.43.0.10:80".parse().unwrap();
        let packet = redirected(&unanswered, frontend).unwrap();
        let (_, from, to, rest) = parse(&packet).unwrap();
        assert_eq!(
            (from, to, &rest[4..8]),
            (both().client, frontend, &77_u32.to_be_bytes()[..])
        );
        assert!(has_valid_checksum(&packet));
        assert_eq!(redirected(&unanswered[..39], frontend), None, "not all of it");
    }

    #[test]
    fn an_icmp_error_tells_of_the_packet_it_quotes() {
        let question = tcp(CLIENT, BACKEND, 5, 0, SYN);
        let mut error = vec![
            0x45, 0, 0, 68, 0, 0, 0, 0, 64, ICMP, 0, 0, 10, 42, 3, 3, 10, 42, 3, 2,
        ];
        error.extend([ICMP_UNREACHABLE, 3, 0, 0, 0, 0, 0, 0]);
        error.extend(&question);
        assert_eq!(ends(&error), Some(both()));
        assert_eq!(initial_sequence(&error), Some(5));
        error[21] = ICMP_TOO_LONG;
        assert_eq!(ends(&error), None, "the next packet will be shorter");
        error[20] = 8;
        assert_eq!(ends(&error), None, "a ping");
        for length in 0..error.len() {
            let _ = ends(&error[..length]);
        }
    }
}
