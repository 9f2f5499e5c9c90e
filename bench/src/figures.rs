//! One measured figure: a line of the results table.

use std::collections::BTreeMap;

use serde::Serialize;

/// What the samples are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unit {
    /// Seconds, three places.
    Seconds,
    /// A number of things.
    Count,
    /// Bytes, shown as KiB or MiB.
    Bytes,
    /// Percent of one core.
    Percent,
    /// A quotient.
    Ratio,
    /// Microseconds.
    Microseconds,
}

/// Which direction is good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Better {
    Lower,
    Higher,
}

/// Samples of one quantity beside their targets.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Figure {
    /// What was measured.
    pub title: String,
    /// The unit of the samples.
    pub unit: Unit,
    /// In the order of measuring.
    pub samples: Vec<f64>,
    pub(super) better: Better,
    pub(super) target_median: Option<f64>,
    pub(super) target_worst: Option<f64>,
    /// Median of each step from the journal, in milliseconds since the fault.
    pub steps_ms: Vec<(String, f64)>,
    /// Anything that a reader must know.
    pub notes: Vec<String>,
}

impl Figure {
    pub(super) fn new(title: impl Into<String>, unit: Unit, samples: Vec<f64>) -> Self {
        Self {
            title: title.into(),
            unit,
            samples,
            better: Better::Lower,
            target_median: None,
            target_worst: None,
            steps_ms: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Sets upper limits for the median and the worst sample.
    pub(super) const fn below(mut self, median: Option<f64>, worst: Option<f64>) -> Self {
        self.target_median = median;
        self.target_worst = worst;
        self
    }

    /// Sets a lower limit for the median.
    pub(super) const fn at_least(mut self, median: f64) -> Self {
        self.better = Better::Higher;
        self.target_median = Some(median);
        self
    }

    pub(super) fn note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }

    /// Adds the median time of each journal step over all rounds.
    pub(super) fn with_steps(mut self, rounds: &[Vec<(String, u64)>]) -> Self {
        let mut by_name: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for (name, ms) in rounds.iter().flatten() {
            by_name.entry(name).or_default().push(*ms as f64);
        }
        self.steps_ms = by_name
            .into_iter()
            .filter_map(|(name, times)| Some((name.to_owned(), median(&times)?)))
            .collect();
        self.steps_ms
            .sort_by(|one, other| one.1.total_cmp(&other.1));
        self
    }

    /// The middle sample.
    pub(crate) fn median(&self) -> Option<f64> {
        median(&self.samples)
    }

    /// The sample farthest in the bad direction.
    pub(crate) fn worst(&self) -> Option<f64> {
        let order = |one: &&f64, other: &&f64| one.total_cmp(other);
        match self.better {
            Better::Lower => self.samples.iter().max_by(order).copied(),
            Better::Higher => self.samples.iter().min_by(order).copied(),
        }
    }

    /// Returns whether both targets are met; `None` without targets or samples.
    pub(crate) fn meets_targets(&self) -> Option<bool> {
        let pairs = [
            (self.median(), self.target_median),
            (self.worst(), self.target_worst),
        ];
        let verdicts: Vec<bool> = pairs
            .into_iter()
            .filter_map(|(seen, target)| Some((seen?, target?)))
            .map(|(seen, target)| match self.better {
                // A target of zero must be met exactly.
                Better::Lower if target == 0.0 => seen == 0.0,
                Better::Lower => seen < target,
                Better::Higher => seen >= target,
            })
            .collect();
        (!verdicts.is_empty()).then(|| verdicts.iter().all(|met| *met))
    }
}

pub(super) fn median(samples: &[f64]) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    let lower = sorted[(sorted.len() - 1) / 2];
    Some(f64::midpoint(lower, upper))
}

pub(crate) fn one_line(figure: &Figure) -> String {
    let value = |value: Option<f64>| value.map_or_else(String::new, |v| show(figure.unit, v));
    format!(
        "{}: median {}, worst {}",
        figure.title,
        value(figure.median()),
        value(figure.worst())
    )
}

pub(crate) fn show(unit: Unit, value: f64) -> String {
    match unit {
        Unit::Seconds => format!("{value:.3} s"),
        Unit::Count => format!("{value:.0}"),
        Unit::Bytes if value >= 1024.0 * 1024.0 => format!("{:.1} MiB", value / 1024.0 / 1024.0),
        Unit::Bytes => format!("{:.1} KiB", value / 1024.0),
        Unit::Percent => format!("{value:.2} %"),
        Unit::Ratio => format!("{value:.2} x"),
        Unit::Microseconds => format!("{value:.1} us"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_of_odd_even_and_none() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[]), None);
    }

    #[test]
    fn both_targets_count() {
        let seconds = |samples: &[f64]| Figure::new("gap", Unit::Seconds, samples.to_vec());
        let with = |samples: &[f64]| seconds(samples).below(Some(0.5), Some(1.0)).meets_targets();
        assert_eq!(with(&[0.2, 0.3, 0.9]), Some(true));
        assert_eq!(with(&[0.2, 0.3, 1.1]), Some(false));
        assert_eq!(with(&[0.6, 0.6, 0.7]), Some(false));
        assert_eq!(with(&[]), None);
        assert_eq!(seconds(&[1.0]).meets_targets(), None);
        let refused = Figure::new("refused", Unit::Count, vec![0.0, 0.0]).below(None, Some(0.0));
        assert_eq!(refused.meets_targets(), Some(true));
        let ratio = Figure::new("tps", Unit::Ratio, vec![0.9, 1.2, 1.3]).at_least(1.0);
        assert_eq!(
            (ratio.meets_targets(), ratio.worst()),
            (Some(true), Some(0.9))
        );
    }
}
