//! The oldest release that may run beside this one, and the refusal of a peer that is older.
//!
//! Only what a running program sends counts. Stored versions never do: a stopped cluster of any release may
//! start with this one.

/// The major and minor number of the oldest release that may run beside this one.
const OLDEST: (u32, u32) = (0, 5);

/// The reason of a refusal's `Status`, and of the Event about it.
pub const REASON: &str = "ReleaseTooOld";

/// A peer, such as `the agent of node a`, whose release cannot run beside this one.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} runs a release of skiff before {major}.{minor}.0, which cannot run beside {this}: upgrade that machine to \
     {major}.{minor}.0 first, or stop the whole cluster and start every machine with {this}",
    major = OLDEST.0,
    minor = OLDEST.1,
    this = env!("CARGO_PKG_VERSION")
)]
pub struct TooOld(pub String);

/// Whether a text starts with a release that may run beside this one. Release 0.5.0 calls itself `0.5.0-dev`,
/// so only the first two numbers count.
pub fn is_supported(release: &str) -> bool {
    let mut numbers = release.split('.').map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= OLDEST)
}

/// Whether an agent with this `User-Agent` is too old. Agents before 0.5.0 send none.
pub fn is_old_agent(user_agent: Option<&str>) -> bool {
    user_agent.is_none_or(|text| names_old_release(text, " skiff/"))
}

/// Whether a server with this `gitVersion` in `/version` is too old.
pub fn is_old_server(git_version: &str) -> bool {
    names_old_release(git_version, "+skiff")
}

fn names_old_release(text: &str, prefix: &str) -> bool {
    text.split_once(prefix)
        .is_some_and(|(_, release)| !is_supported(release))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_as_their_binaries_report_them() {
        for old in [
            "",
            "0.1.0",
            "0.2.0-dev",
            "0.4.0-dev; log-format=1",
            "0.4.12",
            "new",
        ] {
            assert!(!is_supported(old), "{old}");
        }
        for supported in [
            "0.5.0-dev; log-format=1",
            "0.10.0",
            "1.0.0",
            env!("CARGO_PKG_VERSION"),
        ] {
            assert!(is_supported(supported), "{supported}");
        }
    }

    #[test]
    fn only_skiffs_own_programs_are_too_old() {
        assert!(is_old_agent(None));
        assert!(!is_old_agent(Some(
            "kubelet/v1.37.0 (linux/amd64) skiff/0.5.0-dev"
        )));
        assert!(!is_old_agent(Some(crate::kubelet::user_agent())));
        assert!(!is_old_agent(Some(
            "kubectl/v1.37.0 (linux/amd64) kubernetes/0000000"
        )));
        assert!(is_old_server("v1.37.0+skiff0.4.0-dev"));
        assert!(!is_old_server("v1.37.0+skiff0.5.0-dev") && !is_old_server("v1.37.0"));
    }

    #[test]
    fn the_refusal_names_both_ways_out() {
        let message = TooOld("member 2".into()).to_string();
        assert!(message.starts_with("member 2 runs a release of skiff before 0.5.0"));
        assert!(message.contains("upgrade that machine to 0.5.0 first, or stop the whole cluster"));
    }
}
