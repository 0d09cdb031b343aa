//! Usage charts as inline SVG.

use std::fmt::Write as _;

use maud::{Html, html};
use serde_json::Value;

use super::widgets;
use crate::{
    api::Failure,
    cache::{
        Snapshot,
        usage::{SAMPLE_SECONDS, Sample, Usage},
    },
    format,
};

const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// A longer pause between samples, as when no page was open, is drawn as a gap.
const GAP_SECONDS: i64 = 6 * SAMPLE_SECONDS;

/// Draws the summed CPU and memory of the series that `wanted` accepts by key and labels.
pub fn usage(usage: &Snapshot<Usage>, wanted: impl Fn(&str, &Value) -> bool) -> Html {
    let samples = usage.data.total(wanted);
    if samples.is_empty() {
        let state = match usage.failure {
            Some(Failure::NotFound(_)) => {
                widgets::empty("No usage data", "This cluster does not serve metrics.k8s.io.")
            }
            _ => widgets::unavailable(usage)
                .unwrap_or_else(|| widgets::empty("No usage data", "Nothing has been measured yet.")),
        };
        return widgets::card("Usage", state);
    }
    html! { div.pair {
        (chart("CPU", &samples, usage.data.latest(), |sample| sample.cores, format::cores))
        (chart("Memory", &samples, usage.data.latest(), |sample| sample.bytes, format::bytes))
    } }
}

/// Draws samples up to the time `now` of the latest poll, which may have found nothing.
fn chart(
    title: &str,
    samples: &[Sample],
    now: i64,
    value: fn(&Sample) -> f64,
    format: fn(f64) -> String,
) -> Html {
    let first = &samples[0];
    let last = &samples[samples.len() - 1];
    let seconds = (now - first.time).max(SAMPLE_SECONDS);
    let start = if seconds < 120 {
        format!("{seconds} s")
    } else {
        format!("{} min", seconds / 60)
    };
    let peak = samples.iter().map(value).fold(0.0, f64::max);
    let x = |sample: &Sample| WIDTH * (1.0 - (now - sample.time) as f64 / seconds as f64);
    let y = |sample: &Sample| HEIGHT * (1.0 - 0.85 * value(sample) / peak.max(f64::MIN_POSITIVE));
    let mut line = String::new();
    let mut area = String::new();
    // A single sample is drawn as a level line.
    let level = [
        Sample {
            time: last.time - SAMPLE_SECONDS,
            ..*last
        },
        *last,
    ];
    let samples = if samples.len() == 1 { &level } else { samples };
    for run in samples.chunk_by(|a, b| b.time - a.time <= GAP_SECONDS) {
        let points: String = run
            .iter()
            .map(|sample| format!("L{:.1} {:.1}", x(sample), y(sample)))
            .collect();
        let _ = write!(line, "M{:.1} {:.1}{points}", x(&run[0]), y(&run[0]));
        let _ = write!(area, "M{:.1} {HEIGHT}{points}V{HEIGHT}Z", x(&run[0]));
    }
    html! { section class={ "card chart " (title.to_lowercase()) } {
        h2 { (title) strong { @if last.time == now { (format(value(last))) } @else { "–" } } span.muted { "peak " (format(peak)) } }
        svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label={ (title) " over time" } {
            path.grid d="M0 15H600M0 57.5H600M0 100H600" {}
            path.area d=(area) {}
            path.line d=(line) {}
        }
        div.axis { span { (start) " ago" } span { "now" } }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sample_of_the_latest_poll_is_the_current_value() {
        let samples = [Sample {
            time: 100,
            cores: 2.0,
            bytes: 0.0,
        }];
        for (now, current) in [(100, "<strong>2 cores<"), (105, "<strong>–<")] {
            let html = chart("CPU", &samples, now, |sample| sample.cores, format::cores).into_string();
            assert!(html.contains(current) && html.contains("peak 2 cores"), "{html}");
        }
    }
}
