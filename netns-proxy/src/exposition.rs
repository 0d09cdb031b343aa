//! The metrics of one scrape, in the classic Prometheus text format (0.0.4).
//!
//! The counters themselves are atomics of their owners. A scrape copies their values into an [`Exposition`]
//! and encodes it once, so nothing is kept between scrapes.
//!
//! `prometheus-client` writes OpenMetrics. Its counters and gauges can be made to match the classic format,
//! and its histograms cannot.

use std::fmt::{self, Write as _};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text},
    metrics::MetricType,
    registry::Registry,
};

/// The names and unescaped values of a sample's labels, in output order.
pub type Labels = Vec<(&'static str, String)>;

/// One series of a histogram.
#[derive(Debug)]
pub struct HistogramSample {
    /// The labels, without `le`. Must not be empty.
    pub labels: Labels,
    /// Cumulative counts by upper bound. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
    /// The sum of all observations.
    pub sum: f64,
}

/// The metrics of one scrape. Names are complete, with any `_total`; help texts get a final period.
#[derive(Debug, Default)]
#[must_use]
pub struct Exposition {
    collectors: Vec<Box<dyn Collector>>,
    histograms: String,
}

impl Exposition {
    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.family(name, help, MetricType::Counter, [(Labels::new(), value)]);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.family(name, help, MetricType::Gauge, [(Labels::new(), value)]);
    }

    /// Adds a counter with one sample per label set.
    pub fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        self.family(name, help, MetricType::Counter, samples);
    }

    /// Adds a gauge with one sample per label set.
    pub fn gauges(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        self.family(name, help, MetricType::Gauge, samples);
    }

    fn family(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let samples = samples.into_iter().collect();
        self.collector(Family {
            name,
            help,
            kind,
            samples,
        });
    }

    /// Adds a histogram.
    pub fn histograms(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = HistogramSample>) {
        // Writing to a String cannot fail.
        let _ = write_histograms(&mut self.histograms, name, help, samples);
    }

    /// Adds the output of a collector. Only its gauges are sure to match the classic format.
    pub fn collector(&mut self, collector: impl Collector) {
        self.collectors.push(Box::new(collector));
    }

    /// Adds all metrics of `other`, whose names must differ from those added so far.
    pub fn append(&mut self, other: Self) {
        self.collectors.extend(other.collectors);
        self.histograms.push_str(&other.histograms);
    }

    /// Encodes the metrics, without the `# EOF` line of OpenMetrics.
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        for collector in self.collectors {
            registry.register_collector(collector);
        }
        let mut text = self.histograms;
        // Writing to a String cannot fail.
        let _ = text::encode_registry(&mut text, &registry);
        text
    }
}

/// The samples of one counter or gauge.
#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, u64)>,
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut metric = encoder.encode_descriptor(self.name, &format!("{}.", self.help), None, self.kind)?;
        // `encode_counter` appends `_total` to the sample but not to `# TYPE`, which leaves it untyped in the
        // classic format. `encode_gauge` writes the name as it is.
        for (labels, value) in &self.samples {
            if labels.is_empty() {
                // An empty family would be written as `name{}`.
                metric.encode_gauge(value)?;
            } else {
                metric.encode_family(labels)?.encode_gauge(value)?;
            }
        }
        Ok(())
    }
}

/// Writes histograms by hand, because the library puts `le` first and spells a bound of 1 as `1.0`. Label
/// values are compared as text, so `le="1.0"` is another series than the released `le="1"`.
fn write_histograms(
    text: &mut String,
    name: &str,
    help: &str,
    samples: impl IntoIterator<Item = HistogramSample>,
) -> fmt::Result {
    writeln!(text, "# HELP {name} {help}.\n# TYPE {name} histogram")?;
    for HistogramSample { labels, buckets, sum } in samples {
        let labels = format_labels(&labels);
        for (bound, count) in &buckets {
            let bound = if bound.is_finite() {
                bound.to_string()
            } else {
                "+Inf".to_owned()
            };
            writeln!(text, "{name}_bucket{{{labels},le=\"{bound}\"}} {count}")?;
        }
        let count = buckets.last().map_or(0, |(_, count)| *count);
        writeln!(
            text,
            "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}"
        )?;
    }
    Ok(())
}

/// Formats labels as `name="value",...` with escaped values, for samples that the library cannot write.
pub fn format_labels(labels: &[(&str, impl AsRef<str>)]) -> String {
    let pairs = labels.iter().map(|(name, value)| {
        let value = value
            .as_ref()
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n");
        format!("{name}=\"{value}\"")
    });
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_in_the_classic_format_with_escaped_label_values() {
        let labels = || vec![("z", "a\"b\\c\nd".to_owned()), ("a", String::new())];
        let mut all = Exposition::default();
        let mut other = Exposition::default();
        all.counter("shed_total", "Shed", u64::MAX);
        all.counters("unused_total", "Unused", []);
        other.gauges("open", "Open", [(labels(), 2)]);
        let sample = HistogramSample {
            labels: labels(),
            buckets: vec![(0.000_02, 1), (1.0, 2), (f64::INFINITY, 3)],
            sum: 4.0,
        };
        other.histograms("seconds", "Time", [sample]);
        all.append(other);
        let expected = r#"# HELP seconds Time.
# TYPE seconds histogram
seconds_bucket{z="a\"b\\c\nd",a="",le="0.00002"} 1
seconds_bucket{z="a\"b\\c\nd",a="",le="1"} 2
seconds_bucket{z="a\"b\\c\nd",a="",le="+Inf"} 3
seconds_sum{z="a\"b\\c\nd",a=""} 4
seconds_count{z="a\"b\\c\nd",a=""} 3
# HELP shed_total Shed.
# TYPE shed_total counter
shed_total 18446744073709551615
# HELP unused_total Unused.
# TYPE unused_total counter
# HELP open Open.
# TYPE open gauge
open{z="a\"b\\c\nd",a=""} 2
"#;
        assert_eq!(all.into_text(), expected);
    }
}
