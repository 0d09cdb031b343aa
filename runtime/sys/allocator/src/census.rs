//! Counts the live bytes of the heap. Unlike the resident size, the count does not depend on fragmentation,
//! so it shows a leak of a few bytes.

use std::{
    ffi::{c_int, c_void},
    sync::atomic::{AtomicBool, AtomicIsize, Ordering::Relaxed},
};

/// Each size up to this one is a class of its own. Larger sizes are rounded up to a power of two.
const MAX_EXACT_SIZE: usize = 1 << 14;
const CLASSES: usize = MAX_EXACT_SIZE + 1 + (usize::BITS - MAX_EXACT_SIZE.ilog2() - 1) as usize;

static IS_ON: AtomicBool = AtomicBool::new(false);
/// The live bytes of each class. These pages take no memory until counting starts.
static LIVE_BYTES: [AtomicIsize; CLASSES] = [const { AtomicIsize::new(0) }; CLASSES];
/// The part of glibc's heap that holds Rust's blocks, with their headers and padding.
static RUST_IN_GLIBC: AtomicIsize = AtomicIsize::new(0);

/// The result of mallinfo(3). Its successor, which has wider fields, needs glibc 2.33.
#[repr(C)]
struct MallocInfo {
    _arenas_and_chunks: [c_int; 4],
    mapped_bytes: c_int,
    _unused_and_fast_bins: [c_int; 2],
    allocated_bytes: c_int,
    _free: [c_int; 2],
}

unsafe extern "C" {
    #[cfg(target_env = "gnu")]
    safe fn mallinfo() -> MallocInfo;
    fn malloc_usable_size(block: *mut c_void) -> usize;
}

/// Starts counting. Earlier blocks are not counted, but are subtracted when they are freed. So call this
/// early, and compare counts with each other.
pub fn start() {
    IS_ON.store(true, Relaxed);
}

/// Whether [`start`] has run.
#[inline]
pub fn is_on() -> bool {
    IS_ON.load(Relaxed)
}

/// Yields the largest size of each class of Rust's blocks that has any, and the bytes that they were asked
/// for. It does not allocate.
pub fn live_bytes() -> impl Iterator<Item = (usize, isize)> {
    let classes = LIVE_BYTES.iter().enumerate();
    let counts = classes.map(|(class, bytes)| (largest_size(class), bytes.load(Relaxed)));
    counts.filter(|(_, bytes)| *bytes != 0)
}

/// Returns the bytes that C code holds in a heap of up to 2 GiB, or `None` with another C library than glibc.
///
/// The result is exact only while no thread allocates. It includes the free blocks in glibc's thread caches,
/// unless `GLIBC_TUNABLES=glibc.malloc.tcache_count=0` turns those off.
pub fn foreign_bytes() -> Option<isize> {
    #[cfg(target_env = "gnu")]
    let info = Some(mallinfo());
    #[cfg(not(target_env = "gnu"))]
    let info = None::<MallocInfo>;
    info.map(|info| info.allocated_bytes as isize + info.mapped_bytes as isize - RUST_IN_GLIBC.load(Relaxed))
}

/// Adds a block to the count if `sign` is 1, and removes it if `sign` is -1. A null block is ignored.
///
/// # Safety
/// Any other block must be live, and must come from the C library unless it `is_from_mimalloc`.
#[cold]
pub(crate) unsafe fn note(block: *mut u8, size: usize, is_from_mimalloc: bool, sign: isize) {
    if block.is_null() {
        return;
    }
    LIVE_BYTES[class_of(size)].fetch_add(sign * size.cast_signed(), Relaxed);
    if !is_from_mimalloc {
        // SAFETY: the caller guarantees a live block of the C library.
        let chunk = unsafe { malloc_usable_size(block.cast()) } + size_of::<usize>();
        RUST_IN_GLIBC.fetch_add(sign * chunk.cast_signed(), Relaxed);
    }
}

fn class_of(size: usize) -> usize {
    if size <= MAX_EXACT_SIZE {
        size
    } else {
        MAX_EXACT_SIZE + (size.next_power_of_two() / MAX_EXACT_SIZE).ilog2() as usize
    }
}

fn largest_size(class: usize) -> usize {
    match class.checked_sub(MAX_EXACT_SIZE) {
        Some(doublings) => MAX_EXACT_SIZE << doublings,
        None => class,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_has_the_smallest_class_that_holds_it() {
        for size in (1..=5 * MAX_EXACT_SIZE).chain([isize::MAX as usize]) {
            let class = class_of(size);
            assert!(class < CLASSES && largest_size(class - 1) < size && size <= largest_size(class));
        }
    }
}
