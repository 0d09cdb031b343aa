//! Counts the work of a thread without a clock. Only tests link this crate, because it replaces the program's
//! allocator and its `memcmp`. The tests of `skiff-growth` cover it.
//!
//! A virtual machine seldom has the processor's instruction counter, so [`count`] has three substitutes:
//!
//! - Allocated bytes show copies.
//! - Comparisons show a search by name, which allocates nothing. Every comparison of two strings calls the C
//!   library, unless their lengths decide it.
//! - The executions of each basic block show any loop. They are counted only in code that was compiled with
//!   LLVM's SanitizerCoverage, as `tests/ci/growth/count-blocks` does.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ffi::{c_int, c_void},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

/// Basic blocks share this many counters.
const BLOCK_COUNTERS: usize = 1 << 15;
/// A comparison is counted if this many leading bytes of an operand include a digit.
const INSPECTED_BYTES: usize = 64;

static HAS_BLOCK_COUNTS: AtomicBool = AtomicBool::new(false);

// These have no destructor and need no initialization, so the allocator can use them at any time.
thread_local! {
    static BYTES: Cell<u64> = const { Cell::new(0) };
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
    static COMPARISONS: Cell<u64> = const { Cell::new(0) };
    static BLOCKS: [Cell<u32>; BLOCK_COUNTERS] = const { [const { Cell::new(0) }; BLOCK_COUNTERS] };
}

/// The work of a call.
#[derive(Debug)]
pub struct Counts {
    /// The bytes that were allocated, whether or not they were freed.
    pub bytes: u64,
    /// The most by which the allocated bytes exceeded the freed ones at any moment.
    pub peak_bytes: usize,
    /// The comparisons of strings of which one has a digit. Generated names have digits and field names
    /// seldom do, so the many lookups of fields in JSON do not hide a search.
    pub comparisons: u64,
    /// The number of each block counter that has advanced, and by how much.
    pub blocks: Vec<(usize, u64)>,
}

/// Calls `work`, and counts what it does on this thread. Calls must not be nested.
pub fn count<T>(work: impl FnOnce() -> T) -> (T, Counts) {
    reset();
    let result = work();
    (result, read())
}

// `reset` and `read` are never inlined, so that a caller's instrumentation does not count their loops.
#[inline(never)]
fn reset() {
    if HAS_BLOCK_COUNTS.load(Relaxed) {
        BLOCKS.with(|blocks| blocks.iter().for_each(|block| block.set(0)));
    }
    BYTES.set(0);
    LIVE_BYTES.set(0);
    PEAK_BYTES.set(0);
    COMPARISONS.set(0);
}

#[inline(never)]
fn read() -> Counts {
    let mut counts = Counts {
        bytes: BYTES.get(),
        peak_bytes: PEAK_BYTES.get().unsigned_abs(),
        comparisons: COMPARISONS.get(),
        blocks: Vec::new(),
    };
    if HAS_BLOCK_COUNTS.load(Relaxed) {
        BLOCKS.with(|blocks| {
            let all = blocks.iter().map(|block| u64::from(block.get())).enumerate();
            counts.blocks.extend(all.filter(|(_, count)| *count > 0));
        });
    }
    counts
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn add_bytes(size: usize) {
    BYTES.set(BYTES.get().wrapping_add(size as u64));
    LIVE_BYTES.set(LIVE_BYTES.get().wrapping_add_unsigned(size));
    PEAK_BYTES.set(PEAK_BYTES.get().max(LIVE_BYTES.get()));
}

fn free_bytes(size: usize) {
    LIVE_BYTES.set(LIVE_BYTES.get().wrapping_sub_unsigned(size));
}

// SAFETY: each call goes to `System` with the caller's guarantees. Counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        add_bytes(layout.size());
        // SAFETY: see above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        add_bytes(layout.size());
        // SAFETY: see above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        free_bytes(layout.size());
        // SAFETY: see above.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        add_bytes(size.saturating_sub(layout.size()));
        free_bytes(layout.size().saturating_sub(size));
        // SAFETY: see above.
        unsafe { System.realloc(block, layout, size) }
    }
}

/// Replaces memcmp(3).
///
/// # Safety
/// Both pointers must be valid for reads of `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(left: *const c_void, right: *const c_void, len: usize) -> c_int {
    // SAFETY: the caller guarantees `len` bytes, and every use below is before that. The reads are volatile,
    // so that the compiler cannot turn the loops into a call of this function.
    let byte = |of: *const c_void, at: usize| unsafe { of.cast::<u8>().add(at).read_volatile() };
    let is_digit = |at| byte(left, at).is_ascii_digit() || byte(right, at).is_ascii_digit();
    if (0..len.min(INSPECTED_BYTES)).any(is_digit) {
        COMPARISONS.set(COMPARISONS.get().wrapping_add(1));
    }
    let mut differences = (0..len).map(|at| c_int::from(byte(left, at)) - c_int::from(byte(right, at)));
    differences.find(|difference| *difference != 0).unwrap_or(0)
}

/// Replaces bcmp(3), which the compiler calls for a test of equality.
///
/// # Safety
/// Both pointers must be valid for reads of `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn bcmp(left: *const c_void, right: *const c_void, len: usize) -> c_int {
    // The compiler could replace a direct call of memcmp with one of this function.
    let compare: unsafe extern "C" fn(_, _, _) -> _ = std::hint::black_box(memcmp);
    // SAFETY: the caller's guarantees are those of memcmp.
    unsafe { compare(left, right, len) }
}

/// Instrumented code calls this before `main`.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc_guard_init(_start: *mut u32, _end: *mut u32) {
    HAS_BLOCK_COUNTS.store(true, Relaxed);
}

/// Instrumented code calls this in each basic block, with an address that is unique to the block.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_trace_pc_guard(guard: *mut u32) {
    // The distance to a static is the same in every run.
    let offset = guard.addr().wrapping_sub((&raw const HAS_BLOCK_COUNTS).addr());
    BLOCKS.with(|blocks| {
        let block = &blocks[offset / size_of::<u32>() % BLOCK_COUNTERS];
        block.set(block.get().saturating_add(1));
    });
}
