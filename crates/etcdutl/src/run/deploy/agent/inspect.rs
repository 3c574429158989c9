//! Gathers the facts about a host, from which the operator's side plans. It changes nothing outside the stage.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use kvorum_member::restore::RestoreRecord;

use super::Session;
use super::folders::{Folders, contents};
use super::ports;
use super::stage::{FILES, STAGE};
use super::system::{Outcome, failed, ignore_missing, read_if_present, text_of};
use super::unit::{self, DROP_IN, Values};
use crate::run::deploy::protocol::{Facts, Identity, LEDGER, ONCE, SERVICE_LINES, State};
use crate::run::init::instructions::MEMBER_SETTINGS;

/// Marks a member that a recovery has stopped, so that no deploy starts it with its old data.
pub(super) const SUPERSEDED: &str = "/var/lib/kvorum/superseded";

impl Session {
    pub(super) fn inspect(&mut self, client_urls: Option<&str>) -> Outcome<Facts> {
        if let Some(lines) = read_if_present(Path::new(FILES).join(SERVICE_LINES))? {
            self.stage.drop_in = format!("[Service]\n{}\n", String::from_utf8_lossy(&lines));
        }
        let rejected_lines =
            unit::find_rejected_lines(&self.stage.drop_in, &format!("{STAGE}/lines.service"))?;
        let later_drop_ins = unit::find_later_drop_ins(&self.stage.drop_in)?;
        let old = unit::current_variables()?;
        self.variables = unit::variables(&self.future_unit()?)?;
        self.folders = Folders::locate(&self.variables)?;
        self.stage.drop_in += &self.folders.sandbox_lines();

        let (stage, state) = (&self.stage, self.observe()?);
        let file_id = |path: &str| fs::metadata(path).map(|it| (it.dev(), it.ino())).ok();
        Ok(Facts {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            takes_tasks: !self.variables.of("KVORUM_SERVICE").is_empty(),
            settings_path: stage.settings_path.to_owned(),
            settings: read_if_present(stage.settings_path)?.unwrap_or_default(),
            deployed_settings: read_if_present(stage.directory.join(MEMBER_SETTINGS))?,
            ledger: read_if_present(stage.directory.join(LEDGER))?.unwrap_or_default(),
            file_changes: stage.file_changes()?,
            does_drop_in_change: text_of(DROP_IN)?.trim_end() != stage.drop_in.trim_end(),
            old: self.identify(&old)?,
            new: self.identify(&self.variables)?,
            is_same_data_directory: file_id(old.of("ETCD_DATA_DIR")) == file_id(&self.folders.data),
            has_config_file: !self.variables.of("ETCD_CONFIG_FILE").is_empty(),
            temporary_folders: self.folders.temporary(),
            taken_addresses: ports::find_taken(&old, &self.variables)?,
            missing_files: self
                .variables
                .0
                .values()
                .filter(|it| stage.will_lack(it))
                .cloned()
                .collect(),
            rejected_lines,
            later_drop_ins,
            is_superseded: self.exists(SUPERSEDED)?,
            has_task: self.has_task()?,
            serves: state.is_ready && client_urls.is_some_and(|it| self.client.has_quorum(it)),
            state,
        })
    }

    pub(super) fn observe(&self) -> Outcome<State> {
        let properties = unit::properties("MainPID,ActiveState,StatusText")?;
        // A damaged record is for the check to report.
        let record = self
            .account
            .act(|| fs::read(Path::new(&self.folders.data).join("member/restores")));
        let record = serde_json::from_slice::<RestoreRecord>(&record.unwrap_or_default());
        Ok(State {
            is_running: properties.of("MainPID") != "0",
            is_ready: unit::is_ready(&properties),
            last_restore: record
                .ok()
                .and_then(|it| Some(it.finished.last()?.id.to_string())),
        })
    }

    pub(super) fn has_task(&self) -> Outcome<bool> {
        self.exists(Path::new(ONCE).join(MEMBER_SETTINGS))
    }

    /// Data that cannot be seen must not pass for none. A share may give root no rights, and a copy the user none.
    fn exists(&self, path: impl AsRef<Path>) -> Outcome<bool> {
        let path = path.as_ref();
        path.try_exists()
            .or_else(|_| self.account.act(|| path.try_exists()))
            .map_err(failed("open", path))
    }

    fn identify(&self, variables: &Values) -> Outcome<Identity> {
        let data_directory = variables.of("ETCD_DATA_DIR");
        let (member, mut has_data) = (Path::new(data_directory).join("member"), false);
        let listed = contents(&member).or_else(|_| self.account.act(|| contents(&member)));
        ignore_missing(listed.map(|it| has_data = !it.is_empty()))
            .map_err(failed("open", &member))?;
        Ok(Identity {
            name: variables.of("ETCD_NAME").to_owned(),
            token: variables.of("ETCD_INITIAL_CLUSTER_TOKEN").to_owned(),
            data_directory: data_directory.to_owned(),
            has_data,
            has_state: self.exists(member.join("state"))?,
        })
    }
}
