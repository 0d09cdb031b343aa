//! Stabilization windows and scaling policies: how far and how soon the replicas follow a recommendation.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};

const DEFAULT_SCALE_DOWN_WINDOW_SECONDS: i32 = 300;
/// The longest `periodSeconds` that validation accepts.
const MAX_POLICY_PERIOD_SECONDS: i32 = 1800;

/// The recent past of one autoscaler.
#[derive(Default)]
pub struct History {
    recommendations: Vec<(Timestamp, i32)>,
    /// The replicas that it added, or if negative removed.
    changes: Vec<(Timestamp, i32)>,
}

/// The values of the last `seconds`.
fn recent(entries: &[(Timestamp, i32)], seconds: i32, now: Timestamp) -> impl Iterator<Item = i32> {
    let entries = entries
        .iter()
        .filter(move |(time, _)| is_within(*time, seconds, now));
    entries.map(|(_, value)| *value)
}

fn is_within(time: Timestamp, seconds: i32, now: Timestamp) -> bool {
    now.duration_since(time) < SignedDuration::from_secs(seconds.into())
}

fn scale_up(spec: &HorizontalPodAutoscalerSpec) -> Option<&HPAScalingRules> {
    spec.behavior.as_ref()?.scale_up.as_ref()
}

fn scale_down(spec: &HorizontalPodAutoscalerSpec) -> Option<&HPAScalingRules> {
    spec.behavior.as_ref()?.scale_down.as_ref()
}

impl History {
    /// Counts the replicas as the first recommendation, if there is none yet.
    pub fn begin(&mut self, current: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    /// Records a change of the replicas.
    pub fn scaled(&mut self, change: i32, now: Timestamp) {
        self.changes
            .retain(|(time, _)| is_within(*time, MAX_POLICY_PERIOD_SECONDS, now));
        self.changes.push((now, change));
    }

    /// Records a recommendation, and follows it only as far as all others in the window of that direction
    /// agree.
    pub fn stabilize(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        recommended: i32,
        now: Timestamp,
    ) -> i32 {
        let window = |rules: Option<&HPAScalingRules>| rules?.stabilization_window_seconds;
        let up = window(scale_up(spec)).unwrap_or(0);
        let down = window(scale_down(spec)).unwrap_or(DEFAULT_SCALE_DOWN_WINDOW_SECONDS);
        let lowest = recent(&self.recommendations, up, now).fold(recommended, i32::min);
        let highest = recent(&self.recommendations, down, now).fold(recommended, i32::max);
        self.recommendations
            .retain(|(time, _)| is_within(*time, up.max(down), now));
        self.recommendations.push((now, recommended));
        // Without `behavior`, Kubernetes also keeps scaling up to a peak that has passed.
        if spec.behavior.is_none() {
            highest
        } else {
            current.clamp(lowest, highest)
        }
    }

    /// The most replicas that the policies allow now.
    pub fn ceiling(&self, spec: &HorizontalPodAutoscalerSpec, current: i32, now: Timestamp) -> i32 {
        match scale_up(spec) {
            Some(rules) => current.saturating_add(self.allowance(rules, 1, current, now)),
            None => current.saturating_mul(2).max(4),
        }
    }

    /// The fewest replicas that the policies allow now.
    pub fn floor(&self, spec: &HorizontalPodAutoscalerSpec, current: i32, now: Timestamp) -> i32 {
        scale_down(spec).map_or(0, |rules| current - self.allowance(rules, -1, current, now))
    }

    /// How many replicas may still be added (`direction` 1) or removed (-1).
    fn allowance(&self, rules: &HPAScalingRules, direction: i64, current: i32, now: Timestamp) -> i32 {
        let left = |policy: &HPAScalingPolicy| {
            let changed: i64 = recent(&self.changes, policy.period_seconds, now)
                .map(i64::from)
                .sum();
            let at_start = (i64::from(current) - changed).max(0);
            let step = match policy.type_.as_str() {
                "Percent" => at_start.saturating_mul(policy.value.into()).saturating_add(99) / 100,
                _ => policy.value.into(),
            };
            step - direction * changed
        };
        let allowances = rules.policies.iter().flatten().map(left);
        let allowance = match rules.select_policy.as_deref() {
            Some("Disabled") => Some(0),
            Some("Min") => allowances.min(),
            _ => allowances.max(),
        };
        i32::try_from(allowance.unwrap_or(i64::MAX).max(0)).unwrap_or(i32::MAX)
    }
}
