//! Tests the census in a process of its own, because every allocation of the process is counted.

use std::{ffi::c_void, hint::black_box};

use skiff_allocator::census;

#[global_allocator]
static ALLOCATOR: skiff_allocator::Allocator = skiff_allocator::Allocator;

unsafe extern "C" {
    fn malloc(size: usize) -> *mut c_void;
}

/// Returns the live bytes in blocks of this size. The test uses sizes that its harness does not.
fn live(size: usize) -> isize {
    let class = census::live_bytes().find(|(largest, _)| *largest == size);
    class.map_or(0, |(_, bytes)| bytes)
}

#[test]
fn blocks_are_counted_while_they_live_and_those_of_c_apart() {
    census::start();
    let foreign = census::foreign_bytes();
    for switches in [false, true] {
        if switches {
            skiff_allocator::use_mimalloc();
        }
        let mut blocks: Vec<_> = (0..3000).map(|at| vec![(at % 2) as u8; 777]).collect();
        assert_eq!(live(777), 3000 * 777);
        for block in &mut blocks[..1000] {
            block.reserve_exact(1000);
        }
        assert_eq!([live(777), live(1777)], [2000 * 777, 1000 * 1777]);
        let leaked = if switches { 2 } else { 1 } * 1_000_000;
        // SAFETY: malloc takes any size, and the block is never used.
        black_box(unsafe { malloc(1_000_000) });
        if let Some((before, now)) = foreign.zip(census::foreign_bytes()) {
            // The thread caches of glibc hold a few free blocks.
            assert!((now - before - leaked).abs() < 100_000, "{before}, then {now}");
        }
        drop(black_box(blocks));
        assert_eq!([live(777), live(1777)], [0, 0]);
    }
}
