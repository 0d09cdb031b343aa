//! A cached ServiceAccount token, and when to replace it.

use std::time::Instant;

use jiff::{SignedDuration, Timestamp};

/// The age at which any token is replaced, as by the kubelet.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(24);
/// Servers refuse a token that is younger than this.
const MIN_AGE: SignedDuration = SignedDuration::from_secs(-60);

#[derive(Clone)]
pub(crate) struct Token {
    pub text: String,
    pub lifetime: SignedDuration,
    /// The time of expiry, by the server's clock.
    pub expires_at: Timestamp,
    pub requested_at: Instant,
    /// The count of the node's certificate renewals when the token was requested. After a renewal, the
    /// token's signing key may be about to be retired.
    pub renewals: u64,
}

impl Token {
    /// Returns whether the token is in the first 80% of its life by both clocks. The wall clock may be set
    /// back, and the monotonic one stops while the host sleeps.
    pub fn is_fresh(&self, now: Timestamp, monotonic: Instant) -> bool {
        let limit = (self.lifetime / 5 * 4).min(MAX_AGE);
        let age = self.lifetime.saturating_sub(self.expires_at.duration_since(now));
        (MIN_AGE..limit).contains(&age) && monotonic.duration_since(self.requested_at) < limit.unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_replaced_when_either_clock_says_so() {
        let issued = Timestamp::UNIX_EPOCH;
        let requested_at = Instant::now();
        let minutes = SignedDuration::from_mins;
        for (lifetime, wall, elapsed, expected) in [
            (60, 47, 47, true),
            (60, 48, 1, false),
            (60, 1, 48, false),
            (60, -1, 0, true),
            (60, -2, 0, false),
            (9000, 1440, 1440, false),
        ] {
            let lifetime = minutes(lifetime);
            let token = Token {
                text: String::new(),
                lifetime,
                expires_at: issued + lifetime,
                requested_at,
                renewals: 0,
            };
            let is_fresh = token.is_fresh(
                issued + minutes(wall),
                requested_at + minutes(elapsed).unsigned_abs(),
            );
            assert_eq!(is_fresh, expected, "{wall} {elapsed}");
        }
    }
}
