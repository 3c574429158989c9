//! The settings in `--log-rotation-config-json`.

use serde_json::Value;

const MEBIBYTE: u64 = 1024 * 1024;
const FILE_BYTES_DEFAULT: u64 = 100 * MEBIBYTE;
/// What a log leaves to the store on the same disk. A member refuses writes only far below this.
const STORE_FREE_BYTES_MIN: u64 = 512 * MEBIBYTE;

/// When the log file is rotated, and which backups are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RotationPolicy {
    pub(super) file_bytes_max: u64,
    /// Maximum age of rotated log files in days; zero means unlimited.
    pub(super) age_days_max: u64,
    /// Maximum number of rotated log files; zero means unlimited.
    pub(super) backups_max: u64,
    /// Rotated log files are named in local time instead of UTC.
    pub(super) local_time: bool,
    pub(super) compress: bool,
    /// The oldest rotated files are removed while their disk has less free space than this.
    pub(super) free_bytes_min: u64,
}

impl RotationPolicy {
    /// Parses `--log-rotation-config-json`. As in Go, keys may be in any case. The errors begin with etcd's
    /// words.
    pub(crate) fn parse(json: &str) -> Result<Self, String> {
        let invalid = |reason: &str| format!("invalid log rotation config: {reason}");
        let settings: Value = serde_json::from_str(json)
            .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
        let settings = settings
            .as_object()
            .ok_or_else(|| invalid("expected a JSON object"))?;
        let mut policy = Self::default();
        for (key, value) in settings.iter().filter(|(_, value)| !value.is_null()) {
            let expected = |kind| invalid(&format!("{key} must be {kind}, not {value}"));
            let number = value
                .as_u64()
                .ok_or_else(|| expected("a non-negative integer"));
            let flag = value.as_bool().ok_or_else(|| expected("true or false"));
            match key.to_ascii_lowercase().as_str() {
                "maxsize" => policy.file_bytes_max = number?.saturating_mul(MEBIBYTE),
                "maxage" => policy.age_days_max = number?,
                "maxbackups" => policy.backups_max = number?,
                "localtime" => policy.local_time = flag?,
                "compress" => policy.compress = flag?,
                // etcd accepts the `filename` key too, and overrides it with `--log-outputs`.
                "filename" => {}
                _ => {
                    let known = "maxsize, maxage, maxbackups, localtime or compress";
                    return Err(invalid(&format!("unknown key {key:?}, expected {known}")));
                }
            }
        }
        if policy.file_bytes_max == 0 {
            policy.file_bytes_max = FILE_BYTES_DEFAULT;
        }
        Ok(policy)
    }

    /// Lets old files give way to the store, unless the operator has said which to keep.
    pub(crate) fn on_disk_of_store(mut self) -> Self {
        if self.backups_max == 0 && self.age_days_max == 0 {
            // The next file grows to its full size before the disk is looked at again.
            self.free_bytes_min = STORE_FREE_BYTES_MIN.saturating_add(self.file_bytes_max);
        }
        self
    }
}
