//! Reads the usage of the whole machine, and the traffic of network namespaces, from `/proc`.

use std::{fs, io};

use jiff::Timestamp;
use skiff_pod::processes::proc_bytes;

use super::snapshot::{Counters, Interface, Limits, Memory, Traffic, Usage};

/// `/proc` counts 100 clock ticks per second on every supported architecture.
pub(super) const NS_PER_TICK: u64 = 10_000_000;

/// Reads the machine's CPU time and memory. Blocks.
pub(super) fn usage() -> io::Result<Usage> {
    let stat = fs::read_to_string("/proc/stat")?;
    let meminfo = fs::read_to_string("/proc/meminfo")?;
    parse_usage(&stat, &meminfo)
        .ok_or_else(|| io::Error::other("unknown format of /proc/stat or /proc/meminfo"))
}

/// Source: proc_stat(5) and proc_meminfo(5).
fn parse_usage(stat: &str, meminfo: &str) -> Option<Usage> {
    let numbers = |key: &str| -> Option<Vec<u64>> {
        let line = stat
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?;
        line.split_whitespace().map(|word| word.parse().ok()).collect()
    };
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = numbers("cpu")?[..] else {
        return None;
    };
    let bytes = |name| proc_bytes(meminfo, name);
    let total = bytes("MemTotal")?;
    Some(Usage {
        start_time: Timestamp::from_second((*numbers("btime")?.first()?).try_into().ok()?).ok()?,
        limits: Limits {
            memory: Some(total),
            ..Limits::default()
        },
        counters: Counters {
            cpu_ns: (user + nice + system + irq + softirq) * NS_PER_TICK,
            throttling: None,
            memory: Memory {
                usage: total.saturating_sub(bytes("MemFree")?),
                // The remainder then equals the `memory.available` signal of eviction.
                working_set: total.saturating_sub(bytes("MemAvailable")?),
                rss: bytes("AnonPages").unwrap_or(0),
                cache: bytes("Cached").unwrap_or(0) + bytes("Buffers").unwrap_or(0),
            },
        },
        nano_cores: 0,
        window: std::time::Duration::ZERO,
    })
}

/// Reads the interfaces in the network namespace of a process, except loopback. Blocks.
pub(super) fn interfaces(pid: u32) -> Vec<Interface> {
    parse_interfaces(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

/// Reads the host's interfaces, beginning with that of the default route. Blocks.
pub(super) fn own_interfaces() -> Vec<Interface> {
    let routes = fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    let mut routes = routes.lines().filter_map(|line| line.split_once('\t'));
    let default = routes
        .find(|(_, route)| route.starts_with("00000000"))
        .map(|(name, _)| name);
    let mut all = interfaces(std::process::id());
    all.sort_by_key(|interface| Some(&*interface.name) != default);
    all
}

/// Source: proc_pid_net(5).
fn parse_interfaces(dev: &str) -> Vec<Interface> {
    /// Devices that the kernel adds to every namespace once their module is loaded.
    const FALLBACK: [&str; 10] = [
        "lo", "tunl0", "sit0", "ip6tnl0", "gre0", "gretap0", "erspan0", "ip6gre0", "ip_vti0", "ip6_vti0",
    ];
    let interface = |line: &str| {
        let (name, numbers) = line.trim_start().split_once(':')?;
        let numbers: Vec<u64> = numbers
            .split_whitespace()
            .map_while(|word| word.parse().ok())
            .collect();
        let traffic = |first: usize| {
            let [bytes, packets, errors, dropped] = *numbers.get(first..)?.first_chunk()?;
            Some(Traffic {
                bytes,
                packets,
                errors,
                dropped,
            })
        };
        (!FALLBACK.contains(&name)).then_some(Interface {
            name: name.to_owned(),
            received: traffic(0)?,
            transmitted: traffic(8)?,
        })
    };
    dev.lines().filter_map(interface).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_waiting_and_stolen_time_is_no_usage() {
        let stat = "cpu  1 2 4 1000 2000 8 16 4000 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\nbtime 1700000000\n";
        let meminfo = "MemTotal: 100 kB\nMemFree: 10 kB\nMemAvailable: 60 kB\nBuffers: 5 kB\nCached: 50 kB\nAnonPages: 30 kB\n";
        let usage = parse_usage(stat, meminfo).unwrap();
        assert_eq!(usage.start_time.as_second(), 1_700_000_000);
        assert_eq!(usage.counters.cpu_ns, 310_000_000);
        let memory = Memory {
            usage: 90 << 10,
            working_set: 40 << 10,
            rss: 30 << 10,
            cache: 55 << 10,
        };
        assert_eq!(usage.counters.memory, memory);
        assert_eq!(parse_usage("cpu 1 2\n", meminfo), None);
    }

    #[test]
    fn interfaces_are_read_without_loopback() {
        let dev = "Inter-|   Receive\n face |bytes    packets\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
                   eth0:1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n";
        let [eth0] = &parse_interfaces(dev)[..] else {
            panic!("not one interface");
        };
        let numbers = |t: Traffic| [t.bytes, t.packets, t.errors, t.dropped];
        assert_eq!(eth0.name, "eth0");
        assert_eq!(
            [eth0.received, eth0.transmitted].map(numbers),
            [[1, 2, 3, 4], [5, 6, 7, 8]]
        );
    }
}
