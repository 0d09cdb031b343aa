//! Tests `purge` in a process of its own, because the test measures resident memory.

#[global_allocator]
static ALLOCATOR: skiff_allocator::Allocator = skiff_allocator::Allocator;

fn anonymous_mib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
}

#[test]
fn another_thread_returns_the_memory_between_the_blocks_that_outlive_a_burst() {
    skiff_allocator::use_mimalloc();
    let before = anonymous_mib();
    let blocks: Vec<_> = (0..200_000).map(|_| vec![1u8; 512]).collect();
    assert!(anonymous_mib() > before + 90);
    let release = move || {
        // One block in each megabyte survives.
        let survivors: Vec<_> = blocks.into_iter().step_by(2000).collect();
        skiff_allocator::purge();
        survivors
    };
    let _survivors = std::thread::spawn(release).join().unwrap();
    let after = anonymous_mib();
    assert!(after < before + 30, "{before} MiB before, {after} MiB after");
}
