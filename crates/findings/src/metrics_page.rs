//! Reads gauges from the text of `/metrics`, which a member serves even without a quorum or a login.

use kvorum_member::condition::Condition;
use serde::Deserialize as _;
use serde::de::value::{Error, MapDeserializer};

pub(crate) const EXPIRY_WARNING_DAYS: f64 = 30.0;

/// A page in Prometheus' text format, without timestamps.
#[derive(Clone, Debug, Default)]
pub struct MetricsPage(pub String);

impl MetricsPage {
    /// The value of a metric without labels.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<f64> {
        self.series(name, []).next().map(|([], value)| value)
    }

    /// Each series of a metric, with the values of `labels`. Escapes in these stay as they are.
    pub fn series<const N: usize>(
        &self,
        name: &str,
        labels: [&str; N],
    ) -> impl Iterator<Item = ([&str; N], f64)> {
        self.0.lines().filter_map(move |line| {
            let rest = line
                .strip_prefix(name)
                .filter(|it| it.starts_with([' ', '{']))?;
            let (pairs, value) = rest.rsplit_once(' ')?;
            let pairs = pairs.trim_start_matches('{').trim_end_matches("\"}");
            let find = |label: &str| {
                let mut pairs = pairs.split("\",");
                pairs.find_map(|pair| pair.strip_prefix(label)?.strip_prefix("=\""))
            };
            Some((
                labels.map(|it| find(it).unwrap_or_default()),
                value.parse().ok()?,
            ))
        })
    }

    /// The member's condition; `None` from etcd and from Kvorum 0.4.
    #[must_use]
    pub fn condition(&self) -> Option<Condition> {
        let (states, _) = self.series("kvorum_condition", Condition::ASPECTS).next()?;
        let fields = Condition::ASPECTS.into_iter().zip(states);
        Condition::deserialize(MapDeserializer::<_, Error>::new(fields)).ok()
    }

    /// The certificate files that `doctor` warns of, as a list for people.
    #[must_use]
    pub fn expiring_files(&self) -> Option<String> {
        let files = self.series("kvorum_certificate_expiry_days", ["file"]);
        let files = Vec::from_iter(
            files
                .filter(|it| it.1 < EXPIRY_WARNING_DAYS)
                .map(|([file], _)| file),
        );
        (!files.is_empty()).then(|| files.join(" and "))
    }

    /// The certificate file that expires first, and its remaining days.
    #[must_use]
    pub fn first_expiry(&self) -> Option<(&str, f64)> {
        let files = self.series("kvorum_certificate_expiry_days", ["file"]);
        files
            .map(|([file], days)| (file, days))
            .min_by(|a, b| a.1.total_cmp(&b.1))
    }
}
