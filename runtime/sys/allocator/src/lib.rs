//! The global allocator of `skiff`: the C library's, until [`use_mimalloc`] moves small allocations to
//! mimalloc.
//!
//! Parsed JSON is many small allocations, which glibc handles slowly. mimalloc needs more memory for each
//! thread, so only a busy process switches. Large allocations, such as stored objects, stay with glibc, which
//! does not round their size up.
//!
//! [`census`] counts the live bytes on request.

pub mod census;

use std::{
    alloc::{GlobalAlloc, Layout, System},
    ffi::c_long,
    ptr,
    sync::{
        Once,
        atomic::{AtomicBool, Ordering},
    },
};

use libmimalloc_sys as mi;

/// The options for mimalloc. With its defaults, a server would keep most of a burst's memory.
const OPTIONS: [(mi::mi_option_t, c_long); 2] = [
    // The size is in KiB. By default only whole huge pages are returned.
    (mi::mi_option_arena_purge_min_size, 64),
    // A page that an idle thread owns cannot be freed, so threads give up their full pages.
    (mi::mi_option_page_full_retain, 0),
];

/// Whether [`use_mimalloc`] has run. The flag is never cleared, so a thread that has been handed a block of
/// mimalloc sees it set.
static USES_MIMALLOC: AtomicBool = AtomicBool::new(false);

/// Serves the small allocations of this process from mimalloc from now on. Earlier ones stay valid.
///
/// This also turns transparent huge pages off, which would keep freed memory resident. Child processes
/// inherit that setting.
pub fn use_mimalloc() {
    static SWITCH: Once = Once::new();
    SWITCH.call_once(|| {
        // A failure only costs memory.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
        for (option, value) in OPTIONS {
            // SAFETY: options are not thread-safe, but no other thread calls mimalloc before the store below.
            unsafe { mi::mi_option_set(option, value) };
        }
        USES_MIMALLOC.store(true, Ordering::Release);
    });
}

/// Gives mimalloc's free pages back to the kernel, which mimalloc itself does only while the process
/// allocates. Other threads keep the pages that they allocate from.
pub fn purge() {
    if USES_MIMALLOC.load(Ordering::Acquire) {
        // SAFETY: `mi_collect` may be called on any thread at any time.
        unsafe { mi::mi_collect(true) };
    }
}

/// Whether a new block of this layout comes from mimalloc, which aligns every block to a word.
fn is_for_mimalloc(size: usize, align: usize) -> bool {
    USES_MIMALLOC.load(Ordering::Acquire) && size <= mi::MI_SMALL_SIZE_MAX && align <= align_of::<usize>()
}

/// Whether a live block came from mimalloc. A small one may date from before the switch.
fn is_from_mimalloc(block: *mut u8, layout: Layout) -> bool {
    // SAFETY: `mi_any_heap_contains` looks the address up in mimalloc's page map, and does not dereference
    // it.
    is_for_mimalloc(layout.size(), layout.align()) && unsafe { mi::mi_any_heap_contains(block.cast()) }
}

/// The type for `#[global_allocator]`.
pub struct Allocator;

/// Tells a running census that a block begins (`sign` is 1) or ends (`sign` is -1). Returns the block.
///
/// # Safety
/// The block must be null, or live with this size and alignment.
#[inline]
unsafe fn counted(block: *mut u8, size: usize, align: usize, sign: isize) -> *mut u8 {
    if census::is_on() {
        // SAFETY: the caller guarantees a valid layout and a block that is null or live. A block that is not
        // mimalloc's is the C library's.
        unsafe {
            let layout = Layout::from_size_align_unchecked(size, align);
            census::note(block, size, is_from_mimalloc(block, layout), sign);
        }
    }
    block
}

// SAFETY: each call goes to `Uncounted` with the caller's guarantees. Blocks are counted only while they are
// live, and counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { counted(Uncounted.alloc(layout), layout.size(), layout.align(), 1) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see above.
        unsafe { counted(Uncounted.alloc_zeroed(layout), layout.size(), layout.align(), 1) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see above.
        unsafe { Uncounted.dealloc(counted(block, layout.size(), layout.align(), -1), layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: see above. After a failure the old block is still live.
        unsafe {
            let moved = Uncounted.realloc(counted(block, layout.size(), layout.align(), -1), layout, size);
            if moved.is_null() {
                counted(block, layout.size(), layout.align(), 1);
            }
            counted(moved, size, layout.align(), 1)
        }
    }
}

/// Chooses between the C library and mimalloc.
struct Uncounted;

// SAFETY: both allocators return blocks that fit their layout, and neither unwinds. Each block goes back to
// the allocator that made it, because a block of mimalloc keeps a layout that `is_for_mimalloc`, and no other
// block is in its page map.
unsafe impl GlobalAlloc for Uncounted {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_for_mimalloc(layout.size(), layout.align()) {
            // SAFETY: the size is at most `MI_SMALL_SIZE_MAX`.
            unsafe { mi::mi_malloc_small(layout.size()).cast() }
        } else {
            // SAFETY: the caller guarantees a size other than zero.
            unsafe { System.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a size other than zero.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_from_mimalloc(block, layout) {
            // SAFETY: the caller guarantees that the block is live, and mimalloc made it.
            unsafe { mi::mi_free(block.cast()) }
        } else {
            // SAFETY: the caller guarantees that the block is live with this layout, and `System` made it.
            unsafe { System.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !is_from_mimalloc(block, layout) {
            // SAFETY: the caller's guarantees are those that `System` needs, and `System` made the block.
            return unsafe { System.realloc(block, layout, size) };
        }
        // SAFETY: the caller guarantees that `size` is not zero and makes a valid layout, and that the old
        // block is live. The two blocks are distinct, and both hold the copied length.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                mi::mi_free(block.cast());
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    fn filled(len: usize) -> Vec<u8> {
        (0..len).map(|at| at as u8).collect()
    }

    fn in_mimalloc(bytes: &[u8]) -> bool {
        // SAFETY: `mi_any_heap_contains` takes any address.
        unsafe { mi::mi_any_heap_contains(bytes.as_ptr().cast()) }
    }

    #[test]
    fn blocks_keep_their_content_across_the_switch_the_size_limit_and_threads() {
        let sizes = 1..=2 * mi::MI_SMALL_SIZE_MAX;
        let earlier: Vec<_> = sizes.clone().map(filled).collect();
        use_mimalloc();
        let later: Vec<_> = sizes.map(filled).collect();
        assert!(!earlier.iter().any(|bytes| in_mimalloc(bytes)));
        for bytes in &later {
            assert_eq!(in_mimalloc(bytes), bytes.len() <= mi::MI_SMALL_SIZE_MAX);
            assert!(bytes.as_ptr().cast::<usize>().is_aligned());
        }

        #[repr(align(64))]
        struct Wide(#[expect(dead_code, reason = "gives it a size")] u8);
        assert!(
            (0..100)
                .map(|_| Box::into_raw(Box::new(Wide(0))))
                .all(<*mut Wide>::is_aligned)
        );

        purge();
        let resize = move || {
            for mut bytes in earlier.into_iter().chain(later) {
                let len = bytes.len();
                bytes.reserve_exact(len);
                assert_eq!(bytes, filled(len));
                bytes.truncate(len / 3);
                bytes.shrink_to_fit();
                assert_eq!(bytes, filled(len / 3));
            }
        };
        std::thread::spawn(resize).join().unwrap();
    }
}
