//! Scales the limits of state that fills with past work, such as Events, the store's history and caches.
//!
//! With their real limits these fill for hours, during which they look like a leak. `tests/bench/churn`
//! therefore sets the variable `SKIFF_TEST_SHORT_RETENTION`, so that they are full after a short warm-up.

use std::{sync::LazyLock, time::Duration};

static IS_SHORT: LazyLock<bool> = LazyLock::new(|| std::env::var_os("SKIFF_TEST_SHORT_RETENTION").is_some());

/// Returns a limit in entries or bytes: `usual`, or a 64th of it under short retention.
pub fn capacity(usual: usize) -> usize {
    if *IS_SHORT { usual.div_ceil(64) } else { usual }
}

/// Returns a lifetime: `usual`, or under short retention a 360th of it, and at most 10 s.
pub fn lifetime(usual: Duration) -> Duration {
    if *IS_SHORT {
        (usual / 360).min(Duration::from_secs(10))
    } else {
        usual
    }
}
