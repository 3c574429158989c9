//! What `etcdutl deploy` and the `etcdutl` on a host say to each other.
//!
//! The operator's side sends one [`Step`] as a line of JSON, and the host ends it with one [`Reply::Done`] or
//! [`Reply::Failed`]. The host's lines begin with [`MARK`], because login scripts write to the same output.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Both sides must have the same. Raise it with every change of this file.
pub(super) const VERSION: u32 = 3;
pub(super) const MARK: &str = "kvorum-deploy:";
/// Where a host's programs are looked up, whatever the `PATH` of the login is. The distribution's come first.
pub(super) const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin";
/// The member takes the settings and files in this folder for one start, and then deletes it (`server::service`).
pub(super) const ONCE: &str = "/var/lib/kvorum/once";
/// Among a member's files, this one has lines for the unit.
pub(super) const SERVICE_LINES: &str = "service.conf";
/// Among a member's files, this one has its [`Ledger`](super::ledger::Ledger).
pub(super) const LEDGER: &str = ".deployed";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Locks the host. It is always the first step.
    Begin(Setup),
    /// The line is followed by this many bytes. `modified` is a Unix time, by which the check describes a snapshot.
    Receive {
        file: FileName,
        bytes: u64,
        modified: Option<i64>,
    },
    /// Gathers the [`Facts`], once the member's files are there. It asks these client URLs whether the member serves.
    Inspect {
        client_urls: Option<String>,
    },
    Observe,
    /// Answers with those of these URLs at which no machine answers.
    Dial(Vec<String>),
    RequireLinks(Vec<String>),
    /// Creates the member's folders. All later steps need that.
    ProvideFolders {
        may_lack_backup: bool,
        is_backup_new: bool,
    },
    /// Takes the text of the settings for one use.
    SetOnce(Vec<u8>),
    RequireSpaceForReplay,
    /// Runs `etcd --kvorum-check=json` as the service will run after the same `Apply`.
    Check(Effects),
    /// Runs `etcd --kvorum-recover=plan-json` in the same way.
    PlanRecovery,
    AskHealth,
    WaitUntilSpared,
    /// Waits for the cluster's health, because a member can start with a setting that keeps its peers from reaching it.
    CheckHealth {
        was_healthy: bool,
    },
    RequireQuorum(String),
    /// Stops the member. If the session ends before `Apply` or `StayStopped`, one that ran is started again.
    Pause,
    /// After a recovery, old members would form a second cluster, also at their next boot.
    StayStopped,
    CopyData,
    /// Installs the files and starts the member. One that runs is restarted only with `restart`, which names the changes.
    Apply {
        restart: Option<Vec<String>>,
        effects: Effects,
    },
    WaitUntilReady,
}

/// What a task does to a host, apart from installing files.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Effects {
    None,
    /// Removes the settings for one use that an earlier run has left.
    Cancel,
    SetDataAside,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) name: String,
    /// Where the member's files are installed.
    pub(super) directory: String,
    /// The variables for `etcdctl` on this host.
    pub(super) client: BTreeMap<String, String>,
    /// How long the member may take to start, or the others to be able to spare it. 0 means without a limit.
    pub(super) wait_seconds: u64,
    /// Whether the files that earlier runs have installed, and that this one does not send, are removed.
    pub(super) removes_files: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum FileName {
    /// For the member's directory.
    Installed(String),
    /// For [`ONCE`].
    Once(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// A line for the operator.
    Say(String),
    Done(Answer),
    /// The reason, for the operator. The session ends.
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Nothing,
    Facts(Box<Facts>),
    State(State),
    Health(Health),
    Silent(Vec<String>),
    /// All that the server has printed.
    Output(String),
}

/// What a host is like before this run changes it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) release: String,
    /// Whether the unit lets the member read settings for one use.
    pub(super) takes_tasks: bool,
    /// The path and the text of the service's environment file.
    pub(super) settings_path: String,
    pub(super) settings: Vec<u8>,
    /// The copy of that file from the last deploy, if there was one.
    pub(super) deployed_settings: Option<Vec<u8>>,
    pub(super) ledger: Vec<u8>,
    /// The other files that would change, each with its old and its new digest. A missing file has none.
    pub(super) file_changes: BTreeMap<String, [Option<String>; 2]>,
    pub(super) does_drop_in_change: bool,
    /// What systemd gives the member now, wherever it comes from.
    pub(super) old: Identity,
    /// The same with the new files.
    pub(super) new: Identity,
    pub(super) is_same_data_directory: bool,
    pub(super) has_config_file: bool,
    /// The folders for data and backups that are in a place which the system cleans.
    pub(super) temporary_folders: Vec<String>,
    /// The addresses that the member would listen on, and that another program has.
    pub(super) taken_addresses: Vec<String>,
    /// The files in the member's directory that a setting names, and that it would lack.
    pub(super) missing_files: Vec<String>,
    /// What systemd says about the lines of `service.conf` that it would skip, or that are deprecated.
    pub(super) rejected_lines: Vec<String>,
    /// The drop-ins that take precedence over ours, each with the names that both assign.
    pub(super) later_drop_ins: BTreeMap<String, Vec<String>>,
    /// A recovery has stopped the member, and it has not been replaced yet.
    pub(super) is_superseded: bool,
    /// Settings for one use are waiting.
    pub(super) has_task: bool,
    /// The member is ready, and has finished a linearizable read.
    pub(super) serves: bool,
    pub(super) state: State,
}

/// Which member a set of variables describes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) token: String,
    pub(super) data_directory: String,
    /// Anything is in `member`.
    pub(super) has_data: bool,
    /// That includes a store.
    pub(super) has_state: bool,
}

/// The facts that may change while a run is under way.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) is_running: bool,
    pub(super) is_ready: bool,
    /// The ID of the last restore that the member's data has gone through.
    pub(super) last_restore: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Health {
    pub(super) is_cluster_healthy: bool,
    pub(super) can_be_spared: bool,
}
