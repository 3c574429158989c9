//! The inputs of the plan: what the operator has asked for, and what is known of each host.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use super::digest::fingerprint;
use super::installed::changed_names;
use super::ledger::Ledger;
use super::protocol::{Facts, Health, SERVICE_LINES};
use crate::settings_file::{Settings, in_effect};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Task {
    #[default]
    Update,
    Restart,
    Cancel,
    Restore,
    Recover,
    Replace,
}

impl Task {
    /// In an emergency, some guards only warn, because the directory at hand may be all there is.
    pub(super) fn is_routine(self) -> bool {
        matches!(self, Self::Update | Self::Restart)
    }

    /// Whether the members that it starts get settings for one use.
    pub(super) fn has_one_use_settings(self) -> bool {
        matches!(self, Self::Restore | Self::Recover | Self::Replace)
    }
}

#[derive(Default)]
pub(super) struct Run {
    pub(super) task: Task,
    /// `--yes` or `--confirm` is given.
    pub(super) has_consent: bool,
    /// `--roll-back` is given.
    pub(super) may_roll_back: bool,
    /// The variables of `--set`.
    pub(super) set_names: BTreeSet<String>,
    /// The source of the restore is a continuous backup.
    pub(super) replays_backup: bool,
    /// The cluster has run. Hosts that have all lost their data cannot know that.
    pub(super) was_founded: bool,
    /// This and the URLs are of the whole cluster, also if the run is for some members.
    pub(super) voters: usize,
    pub(super) client_urls: String,
    pub(super) peer_urls: BTreeSet<String>,
}

#[derive(Default)]
pub(super) struct HostView {
    pub(super) name: String,
    /// The peer URLs of the other members.
    pub(super) join_urls: String,
    pub(super) wanted: Settings,
    /// How many deploys of this member the directory has seen; see [`Ledger`].
    pub(super) generation: u64,
    /// The CA file for clients that would not vouch for the certificate of the host's own `etcdctl`.
    pub(super) foreign_ca: Option<String>,
    pub(super) facts: Facts,
    /// Known from the step `AskHealth` on.
    pub(super) health: Health,
    /// Known from the step `PlanRecovery` on.
    pub(super) recovery_token: Option<String>,
    /// Likewise: the backup has writes that a recovery from this member would lose.
    pub(super) is_behind_backup: bool,
}

impl HostView {
    pub(super) fn current(&self) -> Settings {
        in_effect(&self.facts.settings)
    }

    pub(super) fn ledger(&self) -> Ledger {
        Ledger::parse(&self.facts.ledger)
    }

    /// What the member has to restart for.
    pub(super) fn changes(&self) -> Vec<String> {
        let current = self.current();
        let names = changed_names(&current, &self.wanted).into_iter();
        let rereads = self.wanted.iter().filter(|(name, value)| {
            current.get(*name) == Some(value) && self.names_changed_file(name, value)
        });
        names
            .chain(rereads.map(|it| it.0.as_str()))
            .chain(self.facts.does_drop_in_change.then_some(SERVICE_LINES))
            .map(str::to_owned)
            .collect()
    }

    /// Whether a setting names a file that changes, and that the member reads only when it starts. It reloads those of the
    /// settings that end in `_FILE`: certificates, revocation lists and quotas.
    fn names_changed_file(&self, name: &str, value: &OsStr) -> bool {
        // `ETCD_AUTH_TOKEN` has its files in a list of options.
        let value = value.to_string_lossy();
        let mut files = value.split(',').filter_map(|it| it.trim().rsplit_once('/'));
        !name.ends_with("_FILE") && files.any(|it| self.facts.file_changes.contains_key(it.1))
    }

    pub(super) fn needs_restart(&self, task: Task) -> bool {
        task.has_one_use_settings()
            || task == Task::Restart
            || task == Task::Cancel && self.facts.has_task
            || !self.changes().is_empty()
            // A member that is still starting may be waiting for members that its old list names.
            || !self.facts.state.is_ready && self.current() != self.wanted
    }

    /// Whether the member serves and has to restart, so that the others must be able to spare it.
    pub(super) fn needs_turn(&self, task: Task) -> bool {
        self.facts.state.is_ready && self.needs_restart(task)
    }

    /// A backup that is down must hold up nothing but a change of the backup itself.
    pub(super) fn may_lack_backup(&self, task: Task) -> bool {
        let is_new_host = self.facts.deployed_settings.is_none();
        let changes_backup = self
            .changes()
            .iter()
            .any(|it| it.contains("_BACKUP_") || it.starts_with("AWS_"));
        is_new_host && task != Task::Update || !changes_backup
    }

    pub(super) fn other_founder_urls(&self) -> Vec<String> {
        let list = self
            .wanted
            .get("ETCD_INITIAL_CLUSTER")
            .map(|it| it.to_string_lossy())
            .unwrap_or_default();
        let founders = list.split(',').filter_map(|it| it.trim().split_once('='));
        founders
            .filter(|it| it.0 != self.name)
            .map(|it| it.1.to_owned())
            .collect()
    }

    /// Each setting and file that would get another value, with the fingerprints of its old and its new one.
    pub(super) fn replaced_values(&self) -> Vec<(String, [String; 2])> {
        let current = self.current();
        let names = BTreeSet::from_iter(current.keys().chain(self.wanted.keys())).into_iter();
        let settings = names.map(|name| {
            let value = |it: &Settings| it.get(name).map(|it| it.to_string_lossy().into_owned());
            (name.clone(), [value(&current), value(&self.wanted)])
        });
        let all = settings
            .chain(self.facts.file_changes.clone())
            .filter(|(_, [old, new])| old != new);
        all.map(|(name, values)| (name.clone(), values.map(|it| fingerprint((&name, it)))))
            .collect()
    }
}
