//! The warnings that each fault, setting and mistake explains.
//!
//! A row lists all that its cause can lead to, however rarely, on any member of the cluster. A warning that only one
//! test provokes is declared in that test.

/// The patterns of the warnings that one cause explains.
pub type Cause = &'static [&'static str];

/// What any test may see. A busy machine delays or freezes members, they start in any order, and the end of a test
/// kills them one by one. A stop, a pause, a broken link and a hung disk look the same to a member, so they need no row.
pub(super) const ALWAYS: Cause = &[
    // Something is slow.
    "apply request took too long",
    "disk has stalled",
    "dropped log lines because this log output was too slow",
    "ended the calls of a client that stopped reading or sending",
    "leader failed to send out heartbeat on time",
    "refusing client requests until the disk works again",
    "request stats",
    "slow fdatasync",
    "transferring leadership because this member's *disk is hung",
    // A peer is out of reach.
    "cannot forward requests to the leader",
    "dropped internal Raft message since sending buffer is full",
    "failed to get cluster response",
    "failed to get version",
    "lost TCP streaming connection with remote peer",
    "peer became inactive",
    "prober detected unhealthy status",
    // A peer has not applied the entry that adds this member.
    "failed to find remote peer in cluster",
    // There is no leader, or another one.
    "/health error",
    "Health check error",
    "cannot campaign* pending configuration changes to apply",
    "failed to publish local member to cluster through raft",
    "failed to update cluster version",
    "leadership transfer failed",
    "stepped down to follower since quorum is not active",
    // A follower has fallen behind, or a transfer breaks off.
    "cannot read the entries that a follower lacks",
    "failed to save incoming database snapshot*connection",
    "failed to save incoming database snapshot*i/o timeout",
    "failed to save incoming database snapshot*snapshot stream is truncated",
    "failed to save incoming database snapshot*superseded by a newer snapshot",
    "failed to save incoming database snapshot*was cancelled",
    "failed to send database snapshot to client*server stopped",
    "failed to send database snapshot to client*the client did not read",
    "failed to send database snapshot*remote-peer-id",
    "installed a snapshot from the leader while proposals were pending",
    // The other side has stalled or gone while it was connecting.
    "rejected connection on *Broken pipe",
    "rejected connection on *Connection reset by peer",
    "rejected connection on *i/o timeout",
    "rejected connection on *timed out waiting for the client's first request",
    // The test has ended, and removes its folders.
    "cannot read free disk space*No such file",
    // The defaults, of which etcd warns too.
    "'data-dir' was empty; using default",
    "it isn't recommended to use default name",
];

/// The causes behind some words of a command line, the name of a variable, or the method of a raw gRPC call.
#[rustfmt::skip]
pub(super) const BY_COMMAND: &[(&str, &[Cause])] = &[
    ("auth enable", &[USERS]),
    ("auth/auth", &[USERS]),
    ("auto-compaction-", &[AUTO_COMPACTION]),
    ("auto-tls", &[AUTO_TLS, TLS]),
    ("bcrypt-cost", &[USERS]),
    ("cert-file", &[TLS]),
    ("cluster/memberadd", &[MEMBERSHIP_CHANGE]),
    ("cluster/memberpromote", &[MEMBERSHIP_CHANGE]),
    ("cluster/memberremove", &[MEMBERSHIP_CHANGE]),
    ("compacthashcheck", &[HASH_CHECKS]),
    ("corrupt-check", &[HASH_CHECKS]),
    ("corruptcheck", &[HASH_CHECKS]),
    ("discovery", &[&["cannot reach the discovery service"]]),
    ("distributed-tracing", &[TRACING]),
    ("downgrade enable", &[DOWNGRADE]),
    ("enable-v2", &[V2]),
    ("experimental-", &[&["settings with deprecated names take effect"]]),
    ("faketime", &[CLOCK, EXPIRING_CERTIFICATE]),
    ("force-new-cluster", &[RECOVERY, MEMBERSHIP_CHANGE, OTHER_CLUSTER, EXIT]),
    ("gateway start", &[PROXY]),
    ("kvorum-backup-url", &[BACKUP]),
    ("kvorum-compact-when-full", &[AUTO_COMPACTION]),
    ("kvorum-join", &[JOIN, MEMBERSHIP_CHANGE, EXIT]),
    ("kvorum-memory-limit", &[MEMORY_LIMIT]),
    ("kvorum-recover", &[RECOVERY, MEMBERSHIP_CHANGE, OTHER_CLUSTER, EXIT]),
    ("kvorum-replace-lost", &[JOIN, MEMBERSHIP_CHANGE, EXIT]),
    ("kvorum-require-all-founders", &[JOIN]),
    ("kvorum-restore", &[RESTORE, OTHER_CLUSTER, EXIT]),
    ("kvorum-serve-as-learner", &[REPLICA]),
    // The cgroup of a `MemoryGuard`.
    ("kvorum-test-", &[MEMORY_LIMIT]),
    ("maintenance/alarm", &[ALARM]),
    ("maintenance/downgrade", &[DOWNGRADE]),
    ("max-txn-ops", &[&["a setting stops writes"]]),
    ("member add", &[MEMBERSHIP_CHANGE]),
    ("member promote", &[MEMBERSHIP_CHANGE]),
    ("member remove", &[MEMBERSHIP_CHANGE]),
    ("member update", &[OTHER_SETTINGS]),
    ("proxy", &[PROXY]),
    ("quota-backend-bytes", &[QUOTA]),
    ("snapshot restore", &[OTHER_CLUSTER]),
];

// Faults

/// A member was killed, and its successor finds what it left.
pub const KILL: Cause = &[
    "data directory is locked by another process",
    "repaired the write-ahead log: truncated an incomplete last write",
    "the write-ahead log is locked by another process",
];

/// A member starts while another process has its data directory.
pub const SECOND_PROCESS: Cause = &[
    "data directory is locked by another process",
    "the write-ahead log is locked by another process",
];

/// A member refuses to start or stops by itself. A test that waits for its exit status need not declare this.
pub const EXIT: Cause = &[
    "cannot start with these settings",
    "cannot use the data directory",
    "discovery failed",
    "failed to verify flags",
    "stopping the member after a fatal error",
    "the member stopped after a fatal error",
];

/// A disk is full, or its writes fail.
pub const FULL_DISK: Cause = &[
    "cannot clear a NOSPACE alarm",
    "cannot write a file; checkpoint writes are paused",
    "cannot record that this data directory is a copy",
    "cannot record the damage for a repair",
    "cannot save --kvorum-rejoin-key",
    "cannot write the received snapshot to disk",
    "failed to save incoming database snapshot",
    "found invalid file under data directory*ballast",
    "found invalid file under data directory*lost+found",
    "member * has no space left (alarm NOSPACE)",
    "refusing client requests until the disk has space again",
    "the quorum needs a member whose disk is full",
    "transferring leadership because this member's *disk or memory is full",
    "the disk is almost full",
    "the disk is almost out of inodes",
    "the disk is full; the ID of this member's history",
    "the disk is too full to prepare member/snap",
    // It is logged if the disk has space again and the alarm is not cleared yet.
    "the store has reached its quota",
    "cannot write member/trial",
];

/// A member's clock is wrong.
const CLOCK: Cause = &[
    "the restored state may not be the one that you want",
    "prober found high clock drift",
];

/// A member's files were damaged.
pub const DAMAGE: Cause = &[
    "a file that this member needs for its next start has been deleted",
    "cannot open the checkpoint",
    "cannot repair this member's data from a peer",
    "cannot send this member's state to a peer",
    "failed to save incoming database snapshot",
    "failed to send database snapshot to client",
    "ignoring a damaged file",
    "repaired the write-ahead log",
    "repaired this member's data from a peer",
    "repairing this member's data from a peer",
    "request sent was ignored by remote peer*status 503",
    "segment *: damaged at offset",
    "stopping the member after a fatal error",
    "the background scan found that a checkpoint file is damaged",
    "the checkpoint manifest on disk is damaged",
    "the member stopped after a fatal error",
];

/// A member's state was made to differ from that of its peers.
pub const DIVERGENCE: Cause = &[
    "Detected compaction hash mismatch",
    "Skipped peer's hash",
    "a peer's state has diverged from the majority",
    "alarm raised*CORRUPT",
    "cannot repair the divergence",
    "cannot repair this member's data from a peer",
    "cannot send this member's state to a peer",
    "checkInitialHashKV failed",
    "compact revision from follower must be less than or equal",
    "failed to check hash KV",
    "failed to raise the CORRUPT alarm",
    "found different hash values from remote peer",
    "members got different results from applying a log entry",
    "members' states differ after applying a log entry",
    "repaired this member's data from a peer",
    "repairing this member's data from a peer",
    "request sent was ignored by remote peer*status 503",
    "revision from follower must be less than or equal",
    "same compact revision then hashes must match",
    "stopping the member after a fatal error*diverged",
    "the member stopped after a fatal error*diverged",
    "this member has diverged and was not repaired",
    "this member's state has diverged from the majority",
    "this member's data differs from the voters'",
    "this member's keys have another hash than a peer's",
];

/// Members of different clusters or histories reach each other, or one runs on an old copy of its data.
pub const OTHER_CLUSTER: Cause = &[
    "a peer belongs to another cluster",
    "a peer has a different committed entry at the same log index",
    "a peer knows this member from before its restore",
    "a peer was bootstrapped with different initial data",
    "ignoring a peer of another cluster",
    "ignoring a peer that has another history",
    "keeping a backup chain for good",
    "refused a raft request from a peer with an incompatible version or another cluster ID",
    "request sent was ignored by remote peer",
    "the backup has a chain of another cluster",
    "this data directory is a copy from before the member's latest start",
    "this member and the peer have different histories",
];

// Operators

/// A member is added, promoted or removed. Its peers learn that at different times, and its successor may take its URL.
pub const MEMBERSHIP_CHANGE: Cause = &[
    "ignored a learner beyond --max-learners",
    "attempted to restore snapshot but it is not in the ConfState",
    "data-dir used by this member must be removed",
    "failed to automatically promote a learner",
    "failed to promote a member",
    "ignored streaming request; ID mismatch",
    "rejected Raft message from removed member",
    "rejected Raft message to mismatch member",
    "rejected stream from remote peer because it was removed",
    "rejecting member add request",
    "rejecting member promote request",
    "rejecting member remove request",
    "request sent was ignored by remote peer*to field mismatch",
    "server error*permanently removed",
    "the settings contradict the data directory",
    "this member has no data, and the cluster does not list it",
];

/// A member adds or replaces itself, or waits for all founders.
pub const JOIN: Cause = &[
    "canceled an unfinished join",
    "moved the old data aside",
    "removed a member that has lost its data",
    "request sent was ignored by remote peer*status 503",
    "this member has no data, and founds a cluster only together with all members",
    "waiting to join the cluster",
];

/// A cluster continues from one survivor.
pub const RECOVERY: Cause = &[
    "--force-new-cluster is discarding uncommitted WAL entries",
    "ignoring --force-new-cluster",
    "ignoring --kvorum-join and --kvorum-replace-lost",
    "ignoring --kvorum-recover",
    "recovered the cluster from a lost quorum",
    "refused to recover the cluster",
];

/// Members restore themselves, one after the other.
pub const RESTORE: Cause = &[
    "the restored state may not be the one that you want",
    "a part of the backup is unusable",
    "canceled an unfinished restore",
    "ignoring --kvorum-restore, because it has been used",
    "moved the old data aside",
    "restored this member's data",
    "restoring without --kvorum-backup-url",
    "the other members have restored the cluster",
    "waiting to restore the cluster",
];

/// A member starts on a data directory with another name or peer URL than its settings have.
pub const OTHER_SETTINGS: Cause = &["the settings contradict the data directory"];

/// A data directory goes back and forth between etcd and Kvorum.
pub const SWITCH: Cause = &[
    "moved etcd's database aside without importing it",
    "removed member/snap/db, because --kvorum-db-marker is not set",
];

/// A script for etcd replaces or removes `member/snap` and the WAL, and nothing else.
pub const SWAP: Cause = &["moved the old data aside"];

/// A peer runs etcd, whose snapshot may have two member lists that differ.
pub const ETCD_PEER: Cause = &["the member list in the database received from the leader differs"];

/// A client raises an alarm by hand.
pub const ALARM: Cause = &[
    "alarm raised",
    "cannot clear a NOSPACE alarm",
    "member * has no space left (alarm NOSPACE)",
    "the store has reached its quota",
];

/// A cluster goes back to an older version of etcd.
pub const DOWNGRADE: Cause = &["remotes server has mismatching etcd version"];

// Clients

/// Users are enabled, and clients may have wrong passwords or old tokens.
pub const USERS: Cause = &[
    "invalid auth token",
    "invalid authentication was requested",
    "peers cannot repair themselves from this member",
];

/// A client asks for a membership change with an invalid URL.
pub const BAD_PEER_URL: Cause = &["rejecting membership change: invalid peer URL"];

/// The test poses as a peer, and sends invalid Raft messages.
pub const BAD_RAFT_MESSAGE: Cause = &[
    "invalid raft message from peer refused",
    "raft message from peer refused",
];

/// A client or peer connects with the wrong protocol or certificate, or distrusts that of the member.
pub const BAD_HANDSHAKE: Cause = &["rejected connection on "];

// Settings

/// Settings are deprecated, misspelled or without effect.
pub const ODD_SETTINGS: Cause = &[
    "--max-snapshots is deprecated",
    "--v2-deprecation is deprecated",
    "Detected that checkpointing is enabled without persistence",
    "Go runtime environment variable has no effect",
    "advertise client URLs are not set",
    "cannot set special environment variable",
    "configuration file setting is accepted but has no effect",
    "conflicting environment variable is shadowed",
    "environment variable is overridden by its command-line flag",
    "exceeded recommended request limit",
    "feature gate is accepted but has no effect",
    "flag is accepted but has no effect",
    "ignoring a setting that was removed from etcd",
    "ignoring an unknown key in the configuration file",
    "ignoring the invalid value of a deprecated setting",
    "settings with deprecated names take effect",
    "unrecognized environment variable",
];

/// The test has made the data directory, with the default mode.
pub const OPEN_DIRECTORY: Cause = &["check file permission"];

/// A member has a continuous backup. Its server may be slow, and it or the folder may be gone before the member.
pub const BACKUP: Cause = &[
    "a backup object is gone, or differs from its upload",
    "backup request failed",
    "cannot continue the backup chain",
    "stopping with unfinished backup requests",
    "the backup has all values and password hashes, and is not encrypted",
    "the backup's path now leads to another directory",
    "the backup's server has refused an upload",
    "the backup's server refuses to delete many objects at once",
];

/// A member has a memory limit, which the test may fill.
pub const MEMORY_LIMIT: Cause = &[
    "a setting stops writes",
    "a peer's memory is full",
    "memory is near its limit",
    "refusing client requests until there is enough memory again",
    "transferring leadership because this member's *disk or memory is full",
    "failed to save incoming database snapshot",
];

/// A store has a quota, which the test may fill.
pub const QUOTA: Cause = &[
    "--quota-backend-bytes is smaller than on a peer",
    "a setting stops writes",
    "cannot clear a NOSPACE alarm",
    "member * has no space left (alarm NOSPACE)",
    "quota exceeds the maximum value",
    "the store has reached its quota",
];

/// A member compares hashes with peers, which may be out of reach or behind.
const HASH_CHECKS: Cause = &[
    "Skipped peer's hash",
    "failed to check hash KV",
    "skipped revision in compaction hash check",
];

/// A member proposes compactions, which fail without a leader.
const AUTO_COMPACTION: Cause = &[
    "cannot compact the oldest history",
    "failed auto periodic compaction",
    "failed auto revision compaction",
];

/// A member serves the v2 API, whose own proposals fail without a leader.
const V2: Cause = &[
    "cannot automatically compact the v3 key history",
    "cannot import v2 data from etcd's v2 store",
];

/// A member has certificates, which the test may be replacing or deleting. It refuses some clients, and some refuse it.
pub const TLS: Cause = &[
    "cannot load changed TLS files",
    "peers cannot repair themselves from this member",
    "rejected connection on *client endpoint",
];

/// A member makes its own certificates. Like etcd, it warns of their folder at the next start.
const AUTO_TLS: Cause = &[
    "automatically generate certificates",
    "found invalid file under data directory*fixtures",
];

/// A member has TLS settings, and also a URL without TLS.
pub const PLAINTEXT_URL: Cause = &["scheme is HTTP while", "scheme is http or unix while"];

/// A certificate has less than 30 days left.
pub const EXPIRING_CERTIFICATE: Cause = &[
    "TLS certificate expires soon",
    "TLS certificate has expired",
];

/// A member exports spans. The collector may be slow, and may end before the member.
const TRACING: Cause = &[
    "dropped spans because the export queue was full",
    "failed to export tracing spans",
];

/// A proxy's members may be slow, and may start later or end earlier.
const PROXY: Cause = &[
    "a member does not respond; new calls go to other endpoints",
    "deactivated endpoint",
    "failed to register the proxy under --resolver-prefix",
    "failed to sync endpoints with the cluster's member list",
    "marked endpoint unavailable",
    "the proxy lost the connection to a member's endpoint",
    "the proxy's registration under --resolver-prefix expired",
    "the v2 proxy failed to get the member list from a peer",
];

/// A read replica waits for a leader or was added as a voter, or the voters of a trial were set back.
const REPLICA: Cause = &[
    "--kvorum-serve-as-learner has no effect",
    "ignoring a leader that is behind this member",
    "refusing clients: the leader has not confirmed",
];
