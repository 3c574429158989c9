//! Metrics with labels.

use std::sync::{Arc, PoisonError, RwLock};

/// A metric with one value per combination of labels. A combination appears with its first use.
///
/// Looking a value up takes a shared lock and a binary search, and allocates nothing after the first time.
#[derive(Debug)]
pub struct MetricFamily<T> {
    labels: &'static [&'static str],
    new_series: fn() -> T,
    /// The family's series, sorted by label values.
    values: RwLock<Vec<LabeledSeries<T>>>,
}

/// Label values and their metric.
type LabeledSeries<T> = (Box<[String]>, Arc<T>);

impl<T> MetricFamily<T> {
    /// A metric family without series yet. Label names are in alphabetical order, as they are printed.
    pub(super) fn new(labels: &'static [&'static str], new_series: fn() -> T) -> Self {
        debug_assert!(labels.is_sorted(), "metric label names must be sorted");
        Self {
            labels,
            new_series,
            values: RwLock::default(),
        }
    }

    /// Removes the series with these label values, if there is one.
    pub fn remove(&self, label_values: &[&str]) {
        let mut values = self.values.write().unwrap_or_else(PoisonError::into_inner);
        if let Ok(index) = binary_search_labels(&values, label_values) {
            values.remove(index);
        }
    }

    /// The metric series for these label values, in the order of the label names.
    pub fn with_labels(&self, label_values: &[&str]) -> Arc<T> {
        assert_eq!(
            label_values.len(),
            self.labels.len(),
            "a metric needs exactly one value per label"
        );
        // The list of series stays consistent even if the lock is poisoned.
        let values = self.values.read().unwrap_or_else(PoisonError::into_inner);
        if let Ok(index) = binary_search_labels(&values, label_values) {
            return Arc::clone(&values[index].1);
        }
        drop(values);
        let mut values = self.values.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have inserted the series in the meantime.
        let index = binary_search_labels(&values, label_values).unwrap_or_else(|index| {
            let key = label_values
                .iter()
                .map(|value| (*value).to_owned())
                .collect();
            values.insert(index, (key, Arc::new((self.new_series)())));
            index
        });
        Arc::clone(&values[index].1)
    }

    /// Removes all series. Used for labels that hold a current value, such as the cluster version.
    pub fn clear(&self) {
        self.values
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// Visits each series in order, with its labels as name-value pairs.
    pub(super) fn for_each_series(&self, mut visit: impl FnMut(&[(&str, &str)], &T)) {
        let values = self.values.read().unwrap_or_else(PoisonError::into_inner);
        for (key, value) in values.iter() {
            let labels: Vec<_> = self
                .labels
                .iter()
                .copied()
                .zip(key.iter().map(String::as_str))
                .collect();
            visit(&labels, value);
        }
    }
}

fn binary_search_labels<T>(
    values: &[LabeledSeries<T>],
    label_values: &[&str],
) -> Result<usize, usize> {
    values.binary_search_by(|(key, _)| {
        key.iter()
            .map(String::as_str)
            .cmp(label_values.iter().copied())
    })
}
