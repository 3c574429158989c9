//! Keeps a plain `undo` from writing objects that Kubernetes would delete again at once, or that would harm it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::CommandError;
use kvorum_client::{Code, Error, KeyChange, RangeAt, UndoReview, UndoRules, prefix_end};
use kvorum_kubernetes::undo::{Readability, Target, WrittenServices, is_terminating};
use kvorum_kubernetes::{Root, Stored, decode};
use kvorum_proto::etcdserverpb::RangeRequest;
use kvorum_proto::mvccpb::KeyValue;

use super::addresses::check_addresses;
use super::readability::check_readability;
use crate::failure::from_client_error;

const CONCURRENT_READS: usize = 32;

/// Takes each object as it was before its deletion began, and takes a deletion that has begun for a delete.
pub(super) struct ObjectRules {
    old: RangeAt,
    /// The keys of which the source has only terminating versions.
    pub(super) skipped: Vec<Bytes>,
    namespaces: WrittenNamespaces,
    values: Readability,
    services: WrittenServices,
}

impl UndoRules for ObjectRules {
    async fn review(
        &mut self,
        change: &mut KeyChange,
        at_base: Option<&KeyValue>,
    ) -> Result<UndoReview, Error> {
        let Some(old) = change.old.clone() else {
            return Ok(UndoReview::Plain);
        };
        let is_being_deleted = change
            .new
            .as_ref()
            .is_some_and(|it| is_terminating(&it.value));
        // The later writes of a deletion are part of it, and no reason to skip the key.
        let is_same_deletion = |now: &KeyValue| {
            let is_same_object = change
                .new
                .as_ref()
                .is_some_and(|it| it.create_revision == now.create_revision);
            is_same_object && is_terminating(&now.value)
        };
        if is_being_deleted && at_base.is_none_or(is_same_deletion) {
            change.new = at_base.cloned();
        }
        change.old = self.before_deletion(old).await?;
        if change.old.is_none() {
            self.skipped.push(change.key.clone());
            return Ok(UndoReview::Skip);
        }
        Ok(if is_being_deleted {
            UndoReview::Deletion
        } else {
            UndoReview::Plain
        })
    }

    fn note_write(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.services.add(key, value);
        if let Some(value) = value {
            self.namespaces.add(key);
            self.values.add(key, value);
        }
    }
}

impl ObjectRules {
    pub(super) fn new(old: RangeAt) -> Self {
        Self {
            old,
            skipped: Vec::new(),
            namespaces: WrittenNamespaces::default(),
            values: Readability::default(),
            services: WrittenServices::default(),
        }
    }

    /// Fails if the plan must not be written to `base`. Returns its Services, whose addresses must be reserved.
    pub(super) async fn check(self, base: &RangeAt) -> Result<WrittenServices, CommandError> {
        self.namespaces.check(base).await?;
        check_readability(self.values, base).await?;
        check_addresses(&self.services, base).await?;
        Ok(self.services)
    }

    /// Returns `None` if a compaction has removed that version.
    async fn before_deletion(&self, mut pair: KeyValue) -> Result<Option<KeyValue>, Error> {
        while is_terminating(&pair.value) {
            let Some(earlier) = self.old.at_unless_compacted(pair.mod_revision - 1).await? else {
                return Ok(None);
            };
            match earlier
                .range(RangeRequest::for_key(pair.key))
                .await?
                .kvs
                .pop()
            {
                Some(previous) => pair = previous,
                None => return Ok(None),
            }
        }
        Ok(Some(pair))
    }
}

/// The Namespaces that a plan writes into.
#[derive(Default)]
struct WrittenNamespaces {
    by_key: BTreeMap<Vec<u8>, Target>,
    /// The keys of those that the plan creates.
    restored: BTreeSet<Vec<u8>>,
}

impl WrittenNamespaces {
    fn add(&mut self, key: &[u8]) {
        let root = Root::of_prefix(key);
        let name = root
            .locate(key)
            .and_then(|it| str::from_utf8(it.home()?).ok());
        if let Some(namespace) = name.and_then(|it| Target::namespace(root, it).ok()) {
            let home = namespace.key();
            if home == key {
                self.restored.insert(home.clone());
            }
            self.by_key.insert(home, namespace);
        }
    }

    /// Fails if one of them is terminating or gone at `base`.
    async fn check(&self, base: &RangeAt) -> Result<(), CommandError> {
        let checks = stream::iter(&self.by_key).map(async |(key, namespace)| {
            match unless_denied(self.find_problem(key, namespace, base).await) {
                Err(error) => Err(from_client_error(error)),
                Ok(None) => Ok(()),
                Ok(Some(problem)) => Err(CommandError::error(format!(
                    "{namespace} {problem}, so Kubernetes would not keep these objects\n\
                     Bring it back with `etcdctl undo --namespace {}`.",
                    namespace.name()
                ))),
            }
        });
        checks.buffered(CONCURRENT_READS).try_collect().await
    }

    async fn find_problem(
        &self,
        key: &[u8],
        namespace: &Target,
        base: &RangeAt,
    ) -> Result<Option<&'static str>, Error> {
        if let Some(pair) = base
            .range(RangeRequest::for_key(key.to_vec().into()))
            .await?
            .kvs
            .pop()
        {
            return Ok(is_terminating(&pair.value).then_some("is terminating"));
        }
        // Other programs use such keys too, and a cluster for events has no Namespaces.
        let folder = &key[..key.len() - namespace.name().len()];
        let others = RangeRequest {
            range_end: prefix_end(folder),
            limit: 1,
            ..RangeRequest::for_key(folder.to_vec().into())
        };
        let is_object = |it: KeyValue| !matches!(decode(&it.value, 0), Ok(Stored::Other));
        let is_gone = !self.restored.contains(key)
            && base.range(others).await?.kvs.pop().is_some_and(is_object);
        Ok(is_gone.then_some("is gone"))
    }
}

/// An undo needs permission for the selected keys only, so a check that may not read others finds nothing.
pub(super) fn unless_denied<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(Error::Status(status)) if status.code == Code::PERMISSION_DENIED => Ok(T::default()),
        result => result,
    }
}
