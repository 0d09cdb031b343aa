//! The system calls that name a destination: their filter and their arguments.

use std::{
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
};

use libseccomp::{
    ScmpAction, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall, error::SeccompError,
};
use nix::{
    sys::uio::{RemoteIoVec, process_vm_readv},
    unistd::Pid,
};
use skiff_sys::{notify::Call, seccomp::load_filter};

/// Loads the filter into this process, and returns its listener.
pub(super) fn intercept() -> io::Result<OwnedFd> {
    let bpf = crate::seccomp::export(&filter().map_err(io::Error::other)?)?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // From Linux 5.19 on, signals need not interrupt a call that is being answered.
    let loaded = load_filter(&bpf, flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV);
    let listener = loaded.or_else(|_| load_filter(&bpf, flags))?;
    Ok(listener.ok_or(io::ErrorKind::InvalidData)?)
}

fn filter() -> Result<ScmpFilterContext, SeccompError> {
    let fits_address = |arg| {
        ScmpArgCompare::new(
            arg,
            ScmpCompareOp::GreaterEqual,
            size_of::<libc::sockaddr_in>() as u64,
        )
    };
    let flag = |arg, mask: i32, value: i32| {
        ScmpArgCompare::new(arg, ScmpCompareOp::MaskedEqual(mask as u64), value as u64)
    };
    let mut filter = ScmpFilterContext::new(ScmpAction::Allow)?;
    filter.set_act_badarch(ScmpAction::Allow)?;
    for (name, condition) in [
        ("connect", fits_address(2)),
        ("sendto", fits_address(5)),
        // A filter cannot see whether a message has an address. MSG_NOSIGNAL only matters to streams, so it
        // spares their writers, the supervisor among them.
        ("sendmsg", flag(2, libc::MSG_NOSIGNAL, 0)),
        ("sendmsg", flag(2, libc::MSG_FASTOPEN, libc::MSG_FASTOPEN)),
        ("sendmmsg", flag(3, libc::MSG_NOSIGNAL, 0)),
    ] {
        filter.add_rule_conditional(ScmpAction::Notify, ScmpSyscall::from_name(name)?, &[condition])?;
    }
    Ok(filter)
}

/// Returns the destination of a call, or of its first message. `None` if it has none, or is invalid.
pub(super) fn destination(call: &Call<'_>) -> Option<SocketAddr> {
    let (address, length) = match call.number {
        libc::SYS_connect => (call.args[1] as usize, call.args[2] as u32),
        libc::SYS_sendto => (call.args[4] as usize, call.args[5] as u32),
        _ => {
            // `struct msghdr` begins with the address and its length.
            let mut header = [0; size_of::<usize>() + size_of::<u32>()];
            read(call.thread, call.args[1] as usize, &mut header).ok()?;
            (
                usize::from_ne_bytes(*header.first_chunk()?),
                u32::from_ne_bytes(*header.last_chunk()?),
            )
        }
    };
    let mut bytes = [0; size_of::<libc::sockaddr_in6>()];
    let length = bytes.len().min(length as usize);
    read(call.thread, address, &mut bytes[..length]).ok()?;
    parse(&bytes[..length])
}

/// Reads the memory of another process.
pub(super) fn read(thread: i32, base: usize, bytes: &mut [u8]) -> nix::Result<()> {
    let len = bytes.len();
    let got = process_vm_readv(
        Pid::from_raw(thread),
        &mut [IoSliceMut::new(bytes)],
        &[RemoteIoVec { base, len }],
    )?;
    if got == len {
        Ok(())
    } else {
        Err(nix::Error::EFAULT)
    }
}

/// Parses a `struct sockaddr`. A mapped address becomes IPv4.
fn parse(bytes: &[u8]) -> Option<SocketAddr> {
    let (family, rest) = bytes.split_first_chunk()?;
    let (port, rest) = rest.split_first_chunk()?;
    let ip = match u16::from_ne_bytes(*family).into() {
        libc::AF_INET => IpAddr::from(*rest.first_chunk::<4>()?),
        libc::AF_INET6 => IpAddr::from(*rest.get(4..)?.first_chunk::<16>()?),
        _ => return None,
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_be_bytes(*port)))
}
