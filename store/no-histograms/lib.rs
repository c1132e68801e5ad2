//! Histograms that record nothing, in place of the crate base2histogram (docs/decisions/memory.md).
//!
//! openraft always creates histograms, but shows them only with its feature `runtime-stats`, which Pontoon does not use.
//! The first histogram of base2histogram 0.2.3 and 0.2.4 builds lookup tables of 28 MB. Remove this crate when a later
//! version of either crate avoids the tables.

use std::marker::PhantomData;

/// Histogram without samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Ignores equal samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns zeros.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Number of samples, and percentiles from 0.1 to 99.9.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "every field is always zero")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl std::fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("not recorded")
    }
}

/// Chart without contents.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart.
    pub fn new() -> Self {
        Self
    }

    /// Ignores a histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
