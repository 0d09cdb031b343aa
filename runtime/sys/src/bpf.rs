//! Device filters of cgroup v2: BPF programs attached to a cgroup.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use crate::check;

/// One instruction. Source: Linux, `struct bpf_insn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(C)]
pub struct Instruction {
    /// Operation.
    pub code: u8,
    /// Destination register in the low four bits, source register in the high four.
    pub registers: u8,
    /// Jump or memory offset.
    pub offset: i16,
    /// Constant.
    pub immediate: i32,
}

const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_PROG_ATTACH: libc::c_long = 8;
const BPF_PROG_DETACH: libc::c_long = 9;
const BPF_PROG_QUERY: libc::c_long = 16;
const BPF_PROG_GET_FD_BY_ID: libc::c_long = 13;
const BPF_OBJ_GET_INFO_BY_FD: libc::c_long = 15;
const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: u32 = 6;
const BPF_F_ALLOW_MULTI: u32 = 2;

/// The fields of a program's info that this module uses. Source: Linux, `struct bpf_prog_info`.
#[repr(C)]
#[derive(Default)]
struct Info {
    program_type: u32,
    id: u32,
    tag: [u8; 8],
    machine_code_size: u32,
    /// In bytes.
    size: u32,
    machine_code: u64,
    instructions: u64,
}

/// Queries the program behind a descriptor; `room` is filled with its instructions.
fn info(program: BorrowedFd<'_>, room: &mut [Instruction]) -> io::Result<Info> {
    #[repr(C)]
    struct InfoRequest {
        program: u32,
        length: u32,
        info: u64,
    }
    let mut info = Info {
        size: size_of_val(room) as u32,
        instructions: room.as_mut_ptr() as u64,
        ..Default::default()
    };
    let mut attributes = InfoRequest {
        program: program.as_raw_fd() as u32,
        length: size_of::<Info>() as u32,
        info: (&raw mut info) as u64,
    };
    // SAFETY: the attributes are live and point to a live struct of the length given, which points to as many
    // live bytes as it says.
    unsafe { bpf(BPF_OBJ_GET_INFO_BY_FD, &mut attributes) }?;
    Ok(info)
}

/// Returns the kernel's ID of a loaded program, which is valid while the program is in use.
///
/// # Errors
/// Those of bpf(2).
pub fn device_filter_id(program: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(info(program, &mut [])?.id)
}

/// Opens a loaded device filter by ID if it consists exactly of `program`, which saves loading and verifying
/// it again. `None` if it differs, is gone, or may not be inspected.
pub fn loaded_device_filter(id: u32, program: &[Instruction]) -> Option<OwnedFd> {
    let found = by_id(id).ok()?;
    // The kernel returns the program after verification, which does not change one without calls, maps or
    // dead code.
    let nothing = Instruction {
        code: 0,
        registers: 0,
        offset: 0,
        immediate: 0,
    };
    let mut instructions = vec![nothing; program.len()];
    let info = info(found.as_fd(), &mut instructions).ok()?;
    let same = info.program_type == BPF_PROG_TYPE_CGROUP_DEVICE
        && info.instructions != 0
        && info.size as usize == size_of_val(program)
        && instructions == program;
    same.then_some(found)
}

fn by_id(id: u32) -> io::Result<OwnedFd> {
    #[repr(C)]
    #[derive(Default)]
    struct ById {
        id: u32,
        next: u32,
        flags: u32,
    }
    let mut by_id = ById {
        id,
        ..Default::default()
    };
    // SAFETY: the attributes are live.
    let fd = unsafe { bpf(BPF_PROG_GET_FD_BY_ID, &mut by_id) }?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}

/// Loads a device filter. Source: bpf(2), BPF_PROG_LOAD.
///
/// # Errors
/// `EPERM` without CAP_BPF or CAP_SYS_ADMIN, `ENOSYS` where the kernel has no such programs, `EINVAL` or
/// `EACCES` when the verifier refuses it.
pub fn load_device_filter(program: &[Instruction]) -> io::Result<OwnedFd> {
    #[repr(C)]
    #[derive(Default)]
    struct Load {
        program_type: u32,
        count: u32,
        instructions: u64,
        license: u64,
        log_level: u32,
        log_size: u32,
        log: u64,
        kernel_version: u32,
        flags: u32,
    }
    let mut attributes = Load {
        program_type: BPF_PROG_TYPE_CGROUP_DEVICE,
        count: program.len() as u32,
        instructions: program.as_ptr() as u64,
        license: c"Apache".as_ptr() as u64,
        ..Default::default()
    };
    // SAFETY: the attributes are live, zero where not set, and point to `count` live instructions and a C
    // string.
    let fd = unsafe { bpf(BPF_PROG_LOAD, &mut attributes) }?;
    // SAFETY: the kernel has just created this descriptor (close-on-exec), and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}

#[repr(C)]
#[derive(Default)]
struct Attach {
    target: u32,
    program: u32,
    attach_type: u32,
    flags: u32,
    replaced: u32,
}

/// Attaches `program` to `cgroup` and detaches its previous device filters. The filters of its ancestors
/// still apply. Source: bpf(2), BPF_PROG_ATTACH.
///
/// # Errors
/// `EPERM` when a parent forbids it.
pub fn replace_device_filter(cgroup: BorrowedFd<'_>, program: BorrowedFd<'_>) -> io::Result<()> {
    // A filter that cannot be listed or opened stays attached. A device must pass all filters, so that allows
    // no further access.
    let old = attached(cgroup).unwrap_or_default();
    let mut attributes = Attach {
        target: cgroup.as_raw_fd() as u32,
        program: program.as_raw_fd() as u32,
        attach_type: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
        ..Default::default()
    };
    // SAFETY: the attributes are live and hold two open descriptors.
    unsafe { bpf(BPF_PROG_ATTACH, &mut attributes) }?;
    for id in old {
        let Ok(fd) = by_id(id) else {
            continue;
        };
        let mut attributes = Attach {
            target: cgroup.as_raw_fd() as u32,
            program: fd.as_raw_fd() as u32,
            attach_type: BPF_CGROUP_DEVICE,
            ..Default::default()
        };
        // SAFETY: the attributes are live and hold two open descriptors.
        unsafe { bpf(BPF_PROG_DETACH, &mut attributes) }?;
    }
    Ok(())
}

/// Ids of the device filters attached to `cgroup` itself. Source: bpf(2), BPF_PROG_QUERY.
fn attached(cgroup: BorrowedFd<'_>) -> io::Result<Vec<u32>> {
    #[repr(C)]
    #[derive(Default)]
    struct Query {
        target: u32,
        attach_type: u32,
        query_flags: u32,
        attach_flags: u32,
        ids: u64,
        count: u32,
        padding: u32,
        flags: u64,
    }
    let mut ids = [0_u32; 64];
    let mut attributes = Query {
        target: cgroup.as_raw_fd() as u32,
        attach_type: BPF_CGROUP_DEVICE,
        ids: ids.as_mut_ptr() as u64,
        count: ids.len() as u32,
        ..Default::default()
    };
    // SAFETY: the attributes are live and point to as many live words as they say.
    unsafe { bpf(BPF_PROG_QUERY, &mut attributes) }?;
    Ok(ids[..(attributes.count as usize).min(ids.len())].to_vec())
}

/// # Safety
/// `attributes` must be what `command` takes, with pointers to live memory.
unsafe fn bpf<T>(command: libc::c_long, attributes: &mut T) -> io::Result<libc::c_long> {
    // SAFETY: guaranteed by the caller; the size is that of the live attributes.
    let done = unsafe { libc::syscall(libc::SYS_bpf, command, &raw mut *attributes, size_of::<T>()) };
    check(done)
}
