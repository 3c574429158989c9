//! Groups keys into folders and adds up their sizes, in the same way on the server and in the tools.

use std::cmp::Reverse;

use bytes::Bytes;

use crate::kvorumpb::{UsageResponse, UsageRow};

/// Maximum number of rows that a [`UsageTally`] can be asked for.
pub const USAGE_ROWS_MAX: usize = 10_000;

/// Rows whose names share this many bytes are one row.
const NAME_BYTES_MAX: usize = 1024;

/// The rule that assigns a key to its folder.
#[derive(Clone, Debug)]
pub struct Folders {
    separator: Bytes,
    depth: u32,
}

impl Folders {
    /// An empty separator means `/`, and a depth of 0 means 1.
    pub fn new(separator: Bytes, depth: u32) -> Self {
        Self {
            separator: match separator.is_empty() {
                true => Bytes::from_static(b"/"),
                false => separator,
            },
            depth: depth.max(1),
        }
    }

    /// The folder of `key` below its first `prefix_bytes`, or the whole key if it has too few separators.
    pub fn folder_of<'a>(&self, key: &'a [u8], prefix_bytes: usize) -> &'a [u8] {
        let (key, separator) = (&key[..key.len().min(NAME_BYTES_MAX)], &self.separator[..]);
        let mut end = prefix_bytes.min(key.len());
        // A leading separator is no level, so `/app` and `/app/` have the same folders.
        if key[end..].starts_with(separator) {
            end += separator.len();
        }
        for _ in 0..self.depth {
            let mut windows = key[end..].windows(separator.len());
            match windows.position(|it| it[0] == separator[0] && it == separator) {
                Some(position) => end += position + separator.len(),
                None => return key,
            }
        }
        &key[..end]
    }
}

/// Adds up rows that arrive in key order, and keeps the largest.
#[derive(Debug, Default)]
pub struct UsageTally {
    limit: usize,
    /// Finished rows. The first is always kept, because it may continue an earlier step.
    rows: Vec<UsageRow>,
    /// `limit` finished rows are at least this large.
    floor: (u64, u64),
    open_name: Vec<u8>,
    open: UsageRow,
    total: UsageRow,
}

impl UsageTally {
    /// A `limit` of 0 means [`USAGE_ROWS_MAX`].
    pub fn new(limit: u32) -> Self {
        Self {
            limit: match limit as usize {
                0 => USAGE_ROWS_MAX,
                limit => limit.min(USAGE_ROWS_MAX),
            },
            ..Self::default()
        }
    }

    /// Adds the numbers of `size` to the row `name`.
    pub fn add(&mut self, name: &[u8], size: &UsageRow) {
        add_numbers(&mut self.total, size);
        self.add_to_row(name, size);
    }

    /// Adds the next step of a scan.
    pub fn add_step(&mut self, step: &UsageResponse) {
        if let Some(total) = &step.total {
            add_numbers(&mut self.total, total);
        }
        for row in &step.rows {
            self.add_to_row(&row.prefix, row);
        }
    }

    /// The result as one step of a scan that continues at `cursor`.
    pub fn into_step(mut self, cursor: Bytes) -> UsageResponse {
        self.drop_small_rows();
        // The last row may continue in the next step, so it is kept at any size.
        self.floor = (0, 0);
        self.finish_row();
        self.rows.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        UsageResponse {
            header: None,
            rows: self.rows,
            total: Some(self.total),
            cursor,
        }
    }

    /// The largest rows, largest first, and the sum of all rows.
    pub fn into_largest(mut self) -> (Vec<UsageRow>, UsageRow) {
        self.finish_row();
        self.rows.sort_by_key(|row| Reverse(rank(row)));
        self.rows.truncate(self.limit);
        (self.rows, self.total)
    }

    fn add_to_row(&mut self, name: &[u8], size: &UsageRow) {
        if self.open_name != name {
            self.finish_row();
            name.clone_into(&mut self.open_name);
            if self.rows.len() > 2 * self.limit {
                self.drop_small_rows();
            }
        }
        add_numbers(&mut self.open, size);
    }

    fn finish_row(&mut self) {
        let mut row = std::mem::take(&mut self.open);
        if rank(&row) > self.floor {
            row.prefix = Bytes::copy_from_slice(&self.open_name);
            self.rows.push(row);
        }
    }

    fn drop_small_rows(&mut self) {
        if self.rows.len() > self.limit {
            self.rows[1..].sort_by_key(|row| Reverse(rank(row)));
            self.rows.truncate(self.limit + 1);
            self.floor = rank(&self.rows[self.limit]);
        }
    }
}

fn rank(row: &UsageRow) -> (u64, u64) {
    (row.live_bytes + row.history_bytes, row.keys)
}

fn add_numbers(sum: &mut UsageRow, row: &UsageRow) {
    sum.keys += row.keys;
    sum.live_bytes += row.live_bytes;
    sum.history_bytes += row.history_bytes;
}
