//! Adds up the sizes of Kubernetes objects by namespace or kind.
//!
//! A member's index answers by folder, one level at a time. So we descend only into the folders whose keys belong to
//! more than one row: `/registry/pods/` is one row by kind, and `/registry/pods/shop/` one row by namespace.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_client::{Client, Error};
use kvorum_kubernetes::{Selection, resource_name};
use kvorum_proto::folders::UsageTally;
use kvorum_proto::kvorumpb::{UsageRequest, UsageResponse, UsageRow};

use super::du::{Rows, scan_index};
use crate::output::usage::remainder;

/// What a row stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grouping {
    Namespace,
    Kind,
}

impl Grouping {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Namespace => "namespace",
            Self::Kind => "kind",
        }
    }
}

/// The sums so far, by namespace or by folder. The empty name collects the keys that have none.
pub(super) struct ObjectTally<'a> {
    selection: &'a Selection,
    grouping: Grouping,
    rows: BTreeMap<Vec<u8>, UsageRow>,
}

impl<'a> ObjectTally<'a> {
    pub(super) fn new(selection: &'a Selection, grouping: Grouping) -> Self {
        Self {
            selection,
            grouping,
            rows: BTreeMap::new(),
        }
    }

    /// Adds a key, or a folder whose keys all belong to one row.
    pub(super) fn add(&mut self, key: &[u8], size: &UsageRow) {
        let Some(name) = self.row_of(key) else {
            return;
        };
        let row = match self.rows.get_mut(name) {
            Some(row) => row,
            None => self.rows.entry(name.to_vec()).or_default(),
        };
        row.keys += size.keys;
        row.live_bytes += size.live_bytes;
        row.history_bytes += size.history_bytes;
    }

    pub(super) fn into_largest(self, limit: u32) -> Rows {
        let mut tally = UsageTally::new(limit);
        for (name, size) in &self.rows {
            match self.grouping {
                Grouping::Namespace => tally.add(name, size),
                Grouping::Kind => tally.add(&resource_name(name), size),
            }
        }
        tally.into_largest()
    }

    /// Also returns the current revision. Returns `None` if a folder has more rows than a member reports.
    pub(super) async fn ask_member(
        mut self,
        client: &Client,
        question: &UsageRequest,
    ) -> Result<Option<(Rows, i64)>, Error> {
        let (mut pending, mut revision) = (vec![question.prefix.clone()], 0);
        while let Some(prefix) = pending.pop() {
            let request = UsageRequest {
                prefix: prefix.clone(),
                ..UsageRequest::default()
            };
            let mut is_exact = true;
            let add = |step: &UsageResponse| is_exact &= self.add_step(&prefix, step, &mut pending);
            revision = scan_index(client, request, add).await?;
            if !is_exact {
                return Ok(None);
            }
        }
        Ok(Some((self.into_largest(question.limit), revision)))
    }

    /// Adds the rows of a step, or puts their folders into `pending`. Returns whether all keys were accounted for.
    fn add_step(&mut self, prefix: &[u8], step: &UsageResponse, pending: &mut Vec<Bytes>) -> bool {
        for row in &step.rows {
            // A key that ends with a slash is a row of the folder of the same name.
            if row.prefix.len() <= prefix.len() || !self.is_mixed_folder(&row.prefix) {
                self.add(&row.prefix, row);
            } else if pending.last() != Some(&row.prefix) {
                // A folder can continue in the next step, and must be visited once.
                pending.push(row.prefix.clone());
            }
        }
        let omitted = remainder(&step.total.clone().unwrap_or_default(), &step.rows);
        if omitted == UsageRow::default() {
            return true;
        }
        // A member leaves out the smallest of too many rows. If the others are keys of one row, such as 50,000 volumes
        // without a namespace, so are these.
        let Some(first) = step.rows.first().filter(|_| !self.selection.has_name()) else {
            return false;
        };
        let is_alike = |row: &UsageRow| {
            !row.prefix.ends_with(b"/") && self.row_of(&row.prefix) == self.row_of(&first.prefix)
        };
        let is_uniform = step.rows.iter().all(is_alike) && !self.is_namespace_object(&first.prefix);
        if is_uniform {
            self.add(&first.prefix, &omitted);
        }
        is_uniform
    }

    /// `None` if the key is not selected.
    fn row_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let location = self.selection.root().locate(key);
        let name = match self.grouping {
            Grouping::Namespace => location.and_then(|it| it.home()),
            Grouping::Kind => location.map(|it| it.folder),
        };
        self.selection
            .matches(key)
            .then(|| name.unwrap_or_default())
    }

    fn is_namespace_object(&self, key: &[u8]) -> bool {
        let location = self.selection.root().locate(key);
        location.is_some_and(|it| it.namespace.is_none() && it.home().is_some())
    }

    fn is_mixed_folder(&self, prefix: &[u8]) -> bool {
        if !prefix.ends_with(b"/") {
            return false;
        }
        match self.selection.root().locate(prefix) {
            // This is an API group, with a folder for each resource.
            None => true,
            Some(it) if !self.selection.matches_folder(it.folder) => false,
            Some(it) if it.namespace.is_some() => self.selection.has_name(),
            Some(_) => self.grouping == Grouping::Namespace || self.selection.looks_below_folders(),
        }
    }
}
