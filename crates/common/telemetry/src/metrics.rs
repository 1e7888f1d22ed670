//! Finds the metrics of a process by name and labels. `prometheus-client` counts and renders them.
//!
//! Handles are cheap to clone. Names have the form `raftgrid_<thing>_<unit>`, and those of counters
//! end in `_total`. Registering an invalid name, or one name with two types, is a bug and panics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::{MetricType, counter, gauge, histogram};

use crate::limits::SERIES_MAX;

pub type Counter = counter::Counter<u64, AtomicU64>;
pub type Gauge = gauge::Gauge<f64, AtomicU64>;
pub type Histogram = histogram::Histogram;

#[derive(Clone, Debug)]
enum Series {
    Counter(Counter),
    Gauge(Gauge),
    Histogram(Histogram),
}

impl Series {
    fn metric(&self) -> &dyn EncodeMetric {
        match self {
            Self::Counter(counter) => counter,
            Self::Gauge(gauge) => gauge,
            Self::Histogram(histogram) => histogram,
        }
    }
}

#[derive(Debug)]
struct Family {
    help: String,
    kind: MetricType,
    /// Sorted by labels, so that the output has a fixed order.
    series: BTreeMap<Vec<(String, String)>, Series>,
}

/// All metrics of a process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    families: Arc<Mutex<BTreeMap<String, Family>>>,
}

impl Registry {
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the counter with this name and these labels, and creates it if necessary.
    pub fn counter(&self, name: &str, help: &str, labels: &[(&str, &str)]) -> Counter {
        // The encoder appends the suffix to the name of the family.
        let name = name.strip_suffix("_total").expect("the name of a counter ends in _total");
        match self.series(name, help, labels, || Series::Counter(Counter::default())) {
            Series::Counter(counter) => counter,
            _ => unreachable!("`series` checks the type"),
        }
    }

    /// Returns the gauge with this name and these labels, and creates it if necessary.
    pub fn gauge(&self, name: &str, help: &str, labels: &[(&str, &str)]) -> Gauge {
        match self.series(name, help, labels, || Series::Gauge(Gauge::default())) {
            Series::Gauge(gauge) => gauge,
            _ => unreachable!("`series` checks the type"),
        }
    }

    /// Returns the histogram with this name and these labels, and creates it if necessary. `bounds`
    /// are the upper bounds of its buckets in increasing order; later calls don't change them.
    pub fn histogram(
        &self,
        name: &str,
        help: &str,
        labels: &[(&str, &str)],
        bounds: &[f64],
    ) -> Histogram {
        assert!(bounds.is_sorted_by(|a, b| a < b), "histogram bounds must increase");
        let make = || Series::Histogram(Histogram::new(bounds.iter().copied()));
        match self.series(name, help, labels, make) {
            Series::Histogram(histogram) => histogram,
            _ => unreachable!("`series` checks the type"),
        }
    }

    fn series(
        &self,
        name: &str,
        help: &str,
        labels: &[(&str, &str)],
        make: impl FnOnce() -> Series,
    ) -> Series {
        let plain = |text: &str| {
            text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        };
        assert!(
            name.starts_with("raftgrid_") && plain(name),
            "metric name {name} is not raftgrid_<thing>_<unit>"
        );
        assert!(
            labels.iter().all(|(key, _)| plain(key)),
            "label names of {name} must be lower case"
        );
        let mut families = self.families.lock();
        let count: usize = families.values().map(|family| family.series.len()).sum();
        assert!(
            count < SERIES_MAX,
            "more than {SERIES_MAX} series; is a label of {name} unbounded?"
        );
        let made = make();
        let kind = made.metric().metric_type();
        let family = families.entry(name.to_owned()).or_insert_with(|| Family {
            // The encoder escapes only the values of labels.
            help: help.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"),
            kind,
            series: BTreeMap::new(),
        });
        let known = family.kind.as_str();
        assert!(known == kind.as_str(), "metric {name} is a {known}, not a {}", kind.as_str());
        let labels = labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned()));
        family.series.entry(labels.collect()).or_insert(made).clone()
    }

    /// Replaces all gauges with this name by `values`, which are pairs of (labels, value). Use it
    /// for values that are sampled on demand, so that removed objects, such as peers, disappear.
    pub fn sampled(&self, name: &str, help: &str, values: &[(&[(&str, &str)], f64)]) {
        if let Some(family) = self.families.lock().get_mut(name)
            && matches!(family.kind, MetricType::Gauge)
        {
            family.series.clear();
        }
        for (labels, value) in values {
            self.gauge(name, help, labels).set(*value);
        }
    }

    /// Returns each series under its name in `/metrics`, with labels. Of a histogram, it returns
    /// only the sum and the count.
    pub fn values(&self) -> Vec<(String, f64)> {
        let parse = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        };
        self.exposition()
            .lines()
            .filter(|line| !line.starts_with('#') && !line.contains("_bucket{le=\""))
            .filter_map(parse)
            .collect()
    }

    /// Renders all metrics in the text format of OpenMetrics, sorted by name and labels. The last
    /// line, `# EOF`, is missing, so that the texts of several registries can be joined.
    pub fn exposition(&self) -> String {
        let mut root = prometheus_client::registry::Registry::default();
        root.register_collector(Box::new(self.clone()));
        let mut text = String::new();
        encode_registry(&mut text, &root).expect("writing into a string cannot fail");
        text
    }
}

impl Collector for Registry {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, family) in self.families.lock().iter() {
            let mut encoder = encoder.encode_descriptor(name, &family.help, None, family.kind)?;
            for (labels, series) in &family.series {
                series.metric().encode(encoder.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposition_is_sorted_and_escaped() {
        let registry = Registry::new();
        registry.gauge("raftgrid_queue_bytes", "bytes queued", &[]).set(1.5);
        registry.counter("raftgrid_commands_total", "commands", &[("kind", "b\"c")]).inc_by(3);
        registry.counter("raftgrid_commands_total", "commands", &[("kind", "a")]).inc();
        let expected = "# HELP raftgrid_commands commands\n\
                        # TYPE raftgrid_commands counter\n\
                        raftgrid_commands_total{kind=\"a\"} 1\n\
                        raftgrid_commands_total{kind=\"b\\\"c\"} 3\n\
                        # HELP raftgrid_queue_bytes bytes queued\n\
                        # TYPE raftgrid_queue_bytes gauge\n\
                        raftgrid_queue_bytes 1.5\n";
        assert_eq!(registry.exposition(), expected);
    }

    #[test]
    fn bounds_are_inclusive_and_buckets_are_cumulative() {
        let registry = Registry::new();
        let histogram =
            registry.histogram("raftgrid_fsync_seconds", "fsync", &[("db", "log")], &[0.5, 1.0]);
        for value in [0.25, 0.5, 0.75, 4.0] {
            histogram.observe(value);
        }
        let text = registry.exposition();
        for expected in [
            "raftgrid_fsync_seconds_bucket{le=\"0.5\",db=\"log\"} 2\n",
            "raftgrid_fsync_seconds_bucket{le=\"1.0\",db=\"log\"} 3\n",
            "raftgrid_fsync_seconds_bucket{le=\"+Inf\",db=\"log\"} 4\n",
            "raftgrid_fsync_seconds_sum{db=\"log\"} 5.5\n",
            "raftgrid_fsync_seconds_count{db=\"log\"} 4\n",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
    }

    #[test]
    fn values_have_labels_and_no_buckets() {
        let registry = Registry::new();
        registry.counter("raftgrid_a_total", "", &[("kind", "x")]).inc_by(3);
        registry.gauge("raftgrid_b_bytes", "", &[]).set(1.5);
        registry.histogram("raftgrid_c_seconds", "", &[], &[1.0]).observe(0.5);
        let expected = [
            ("a_total{kind=\"x\"}", 3.0),
            ("b_bytes", 1.5),
            ("c_seconds_sum", 0.5),
            ("c_seconds_count", 1.0),
        ];
        assert_eq!(
            registry.values(),
            expected.map(|(name, value)| (format!("raftgrid_{name}"), value))
        );
    }

    #[test]
    fn sampled_replaces_all_series_of_the_family() {
        let registry = Registry::new();
        registry.sampled(
            "raftgrid_lag_entries",
            "lag",
            &[(&[("peer", "2")], 5.0), (&[("peer", "3")], 6.0)],
        );
        registry.sampled("raftgrid_lag_entries", "lag", &[(&[("peer", "3")], 7.0)]);
        let text = registry.exposition();
        assert!(
            text.contains("raftgrid_lag_entries{peer=\"3\"} 7.0\n") && !text.contains("peer=\"2\""),
            "{text}"
        );
    }

    #[test]
    fn the_same_name_and_labels_are_the_same_series() {
        let registry = Registry::new();
        registry.counter("raftgrid_turns_total", "turns", &[]).inc();
        registry.clone().counter("raftgrid_turns_total", "turns", &[]).inc();
        assert_eq!(registry.counter("raftgrid_turns_total", "turns", &[]).get(), 2);
    }

    #[test]
    #[should_panic(expected = "is a counter, not a gauge")]
    fn one_name_has_one_kind() {
        let registry = Registry::new();
        registry.counter("raftgrid_turns_total", "turns", &[]);
        registry.gauge("raftgrid_turns", "turns", &[]);
    }

    #[test]
    #[should_panic(expected = "raftgrid_<thing>_<unit>")]
    fn names_carry_the_prefix() {
        Registry::new().counter("turns_total", "turns", &[]);
    }
}
