//! The flags that say which keys to read and from where, which several commands share.

use kvorum_cli::FlagSpec;

pub(super) const AT: FlagSpec = FlagSpec::bytes("at", "", "read an earlier state")
    .placeholder(" rev|time")
    .extension();
pub(super) const FOR_CREATE: FlagSpec = FlagSpec::switch(
    "for-create",
    "with -w yaml, leave out what Kubernetes sets itself",
)
.extension();
pub(super) const FROM: FlagSpec =
    FlagSpec::bytes("from", "", "read a snapshot, data directory or backup")
        .placeholder(" path|url")
        .extension();
pub(super) const KIND: FlagSpec =
    FlagSpec::list("kind", "", "select Kubernetes objects of these kinds").placeholder(" kinds");
pub(super) const NAMESPACE: FlagSpec = FlagSpec::list(
    "namespace",
    "",
    "select Kubernetes objects in these namespaces",
)
.short('n')
.placeholder(" names");
