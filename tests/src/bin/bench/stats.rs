//! Medians, percentiles and number formats.

use std::time::Duration;

/// Returns a percentile of sorted values (nearest rank). Returns zero without values.
pub(crate) fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or_default()
}

/// Formats the minimum, the median and the maximum, in milliseconds.
pub(crate) fn spread(mut times: Vec<Duration>) -> [String; 3] {
    times.sort_unstable();
    [0, 50, 100].map(|rank| number(ms(percentile(&times, rank))))
}

/// Returns the median, or the lower median of an even number of values. Returns zero without values.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default()
}

/// Returns the bounds that enclose the true median with a confidence of at least 95 %, for any distribution of independent
/// values. Returns `None` for fewer than 6 values, which are too few for that confidence.
pub(crate) fn median_interval(values: &[f64]) -> Option<[f64; 2]> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);

    // The number of values below the true median is binomial. Each bound may be wrong with a probability of 2.5 %.
    let count = sorted.len() as f64;
    let mut logarithm = count * 0.5_f64.ln();
    let mut tail = 0.0;
    let mut bounds = None;
    for (below, (low, high)) in sorted.iter().zip(sorted.iter().rev()).enumerate() {
        tail += logarithm.exp();
        if tail > 0.025 {
            break;
        }

        bounds = Some([*low, *high]);
        logarithm += ((count - below as f64) / (below as f64 + 1.0)).ln();
    }
    bounds
}

fn ratios(ours: &[f64], theirs: &[f64]) -> Vec<f64> {
    ours.iter().zip(theirs).map(|(own, other)| own / other).collect()
}

fn extremes(ratios: &[f64]) -> [f64; 2] {
    [ratios.iter().copied().fold(f64::INFINITY, f64::min), ratios.iter().copied().fold(0.0, f64::max)]
}

fn with_range(ratio: f64, ratios: &[f64]) -> String {
    let [low, high] = extremes(ratios);
    format!("{ratio:.2} [{low:.2} to {high:.2}]")
}

/// Formats the median of the rounds' ratios with its interval, or with their range if the rounds are too few.
/// The quotient of both medians can contradict this ratio, so a table shows only one of them.
pub(crate) fn median_of_ratios(ours: &[f64], theirs: &[f64]) -> String {
    let ratios = ratios(ours, theirs);
    match median_interval(&ratios) {
        Some([low, high]) => format!("{:.2} ({low:.2} to {high:.2})", median(&ratios)),
        None => with_range(median(&ratios), &ratios),
    }
}

/// Formats the quotient of the medians, for a table that shows both, with the range of the rounds' ratios.
pub(crate) fn ratio_of_medians(ours: &[f64], theirs: &[f64]) -> String {
    with_range(median(ours) / median(theirs), &ratios(ours, theirs))
}

/// Formats paired measurements: the median of `theirs`, the median of the ratios, its interval, and their range.
pub(crate) fn paired(ours: &[f64], theirs: &[f64]) -> Vec<String> {
    let ratios = ratios(ours, theirs);
    let range = |[low, high]: [f64; 2]| format!("{low:.3} to {high:.3}");
    vec![
        number(median(theirs)),
        format!("{:.3}", median(&ratios)),
        median_interval(&ratios).map_or("-".to_owned(), range),
        range(extremes(&ratios)),
    ]
}

/// Returns a rate per second. Returns zero if `elapsed` is zero.
pub(crate) fn per_second(count: u64, elapsed: Duration) -> f64 {
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52")]
    let count = count as f64;
    if elapsed.is_zero() { 0.0 } else { count / elapsed.as_secs_f64() }
}

/// Returns a duration in milliseconds.
pub(crate) fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Formats a number with about three significant digits and separated thousands: 0.17, 1.25, 43.1, 670, 12,300.
pub(crate) fn number(value: f64) -> String {
    match value.abs() {
        v if v < 10.0 => format!("{value:.2}"),
        v if v < 100.0 => format!("{value:.1}"),
        v if v < 1000.0 => format!("{value:.0}"),
        _ => thousands(value),
    }
}

fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_seen() {
        let hundred: Vec<Duration> = (1..=100).map(Duration::from_millis).collect();
        for (percent, expected) in [(0, 1), (1, 1), (50, 50), (99, 99), (100, 100)] {
            assert_eq!(percentile(&hundred, percent), Duration::from_millis(expected), "{percent} %");
        }
        assert_eq!(percentile(&hundred[..1], 99), Duration::from_millis(1));
        assert_eq!(percentile(&[], 50), Duration::ZERO);
    }

    #[test]
    fn the_median_is_a_value_that_was_seen() {
        for (values, expected) in [(&[3.0, 1.0, 2.0][..], 2.0), (&[4.0, 1.0], 1.0), (&[], 0.0)] {
            assert_eq!(median(values).total_cmp(&expected), std::cmp::Ordering::Equal, "{values:?}");
        }
    }

    /// The ranks are those of the sign test.
    #[test]
    fn the_interval_of_the_median_narrows_with_more_values() {
        for (count, expected) in [(5, None), (6, Some([1.0, 6.0])), (20, Some([6.0, 15.0])), (100, Some([40.0, 61.0]))]
        {
            let values: Vec<f64> = (1..=count).rev().map(f64::from).collect();
            assert_eq!(median_interval(&values), expected, "{count} values");
        }
    }

    #[test]
    fn a_ratio_has_its_spread() {
        assert_eq!(median_of_ratios(&[1.0, 2.0, 3.0, 4.0, 5.0, 6.0], &[2.0; 6]), "1.50 (0.50 to 3.00)");

        let (ours, theirs) = ([1.0, 4.0, 5.0], [2.0, 2.0, 10.0]);
        assert_eq!(median_of_ratios(&ours, &theirs), "0.50 [0.50 to 2.00]");
        assert_eq!(ratio_of_medians(&ours, &theirs), "2.00 [0.50 to 2.00]");
    }

    #[test]
    fn numbers_are_short_and_readable() {
        for (value, expected) in
            [(0.174, "0.17"), (43.14, "43.1"), (669.7, "670"), (12_300.4, "12,300"), (1e6, "1,000,000")]
        {
            assert_eq!(number(value), expected);
        }
    }
}
