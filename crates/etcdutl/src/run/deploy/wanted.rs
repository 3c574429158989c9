//! The state that a cluster's directory describes, with the changes of `--set`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_text};
use kvorum_proto::comment;

use super::host::Host;
use super::installed::describe_installed;
use crate::files::file_error;
use crate::run::init::environment::is_identity;
use crate::run::init::hosts::Member;
use crate::run::init::instructions::{CLUSTER, MEMBER_SETTINGS};
use crate::run::init::list_directory;
use crate::run::init::output_files::{FileKind, OutputFiles};
use crate::settings_file::{self, Settings, is_for_one_use};

const SERVICE_LINES: &str = "service.conf";

pub(super) struct WantedState {
    directory: PathBuf,
    /// By the member's name.
    settings: BTreeMap<String, Settings>,
    /// Exists once the cluster has run. Hosts that have all lost their data cannot know that.
    pub(super) founded_marker: PathBuf,
    /// The variables of `--set`, with blanks between them.
    pub(super) set_names: String,
    /// The files that `--set` changes. They are written only once the hosts have accepted them.
    pub(super) edits: OutputFiles,
}

impl WantedState {
    /// `--set` is for the `selected` members if the command names any, and otherwise for the cluster.
    pub(super) fn read(line: &ParsedArgs, selected: &[&Member]) -> Result<Self, CommandError> {
        let (changes, is_for_all) = (parse_changes(line)?, line.arguments.is_empty());
        let (directory, mut edits) = (line.path_flag("dir"), OutputFiles::default());
        let mut read =
            |folder: PathBuf, changes: &Settings| read_with_changes(folder, changes, &mut edits);
        let none = Settings::new();
        let cluster = read(
            directory.join(CLUSTER),
            if is_for_all { &changes } else { &none },
        )?;
        if let Some(name) = cluster.keys().find(|it| is_identity(it)) {
            return refuse(format!("{name} cannot be set for all members"));
        }
        if let Some(name) = changes
            .keys()
            .find(|it| !is_for_all && cluster.contains_key(*it))
        {
            let text = format!(
                "{name} is set for all members; first take it out of {CLUSTER}/{MEMBER_SETTINGS}"
            );
            return refuse(text);
        }
        // A setting of the cluster leaves the members' files, so that it stands once.
        let removals = Settings::from_iter(changes.keys().map(|it| (it.clone(), "".into())));
        let mut settings = BTreeMap::new();
        for Member { name: member, .. } in selected {
            let folder = directory.join("members").join(member);
            let mut own = read(
                folder.clone(),
                if is_for_all { &removals } else { &changes },
            )?;
            if own.get("ETCD_NAME").is_none_or(|it| it != &**member) {
                return Err(file_error(
                    &folder,
                    &format!("expected a {MEMBER_SETTINGS} with ETCD_NAME={member}"),
                ));
            }
            for (name, value) in cluster.clone() {
                if own
                    .insert(name.clone(), value.clone())
                    .is_some_and(|it| it != value)
                {
                    print_text(&format!(
                        "{member}: the cluster's {name} overrides its own\n"
                    ));
                }
            }
            settings.insert(member.clone(), own);
        }
        Ok(Self {
            founded_marker: directory.join("founded"),
            directory,
            settings,
            set_names: Vec::from_iter(changes.into_keys()).join(" "),
            edits,
        })
    }

    /// Copies a member's files to its host, which does not install them yet.
    pub(super) fn send(&self, host: &mut Host<'_>) -> Result<(), CommandError> {
        let member = &host.member.name;
        for folder in [
            self.directory.join("members").join(member),
            self.directory.join(CLUSTER),
        ] {
            for name in list_directory(&folder)? {
                // Editors leave copies beside the settings.
                let (path, target) = (folder.join(&name), format!("files/{name}"));
                if !path.is_file() || name.starts_with('.') || name.contains(MEMBER_SETTINGS) {
                    continue;
                }
                if name == SERVICE_LINES {
                    // These lines go behind a heading, where systemd would not skip a byte order mark.
                    let bytes = settings_file::read(&path)?;
                    host.send_text(&target, encoding_rs::UTF_8.decode(&bytes).0.as_bytes())?;
                } else {
                    host.send_file(&target, &path)?;
                }
            }
        }
        let header = b"# Written by `etcdutl deploy`. Make changes where you run that.\n";
        let text = [header, &settings_file::format(&self.settings[member])[..]].concat();
        host.send_text("files/kvorum.env", &text)?;
        describe_installed(host, &self.settings[member])
    }
}

fn parse_changes(line: &ParsedArgs) -> Result<Settings, CommandError> {
    let is_name = |name: &str| {
        let is_letter = |it: char| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_';
        name.starts_with(char::is_uppercase) && name.chars().all(is_letter)
    };
    let parse = |word: PathBuf| match word.to_str().and_then(|it| it.split_once('=')) {
        Some((name, value)) if is_name(name) => Ok((name.to_owned(), value.into())),
        _ => {
            refuse("--set needs a variable and its value: --log-level=warn is ETCD_LOG_LEVEL=warn")
        }
    };
    line.path_flags("set").into_iter().map(parse).collect()
}

fn read_with_changes(
    folder: PathBuf,
    changes: &Settings,
    edits: &mut OutputFiles,
) -> Result<Settings, CommandError> {
    let path = folder.join(MEMBER_SETTINGS);
    let old = settings_file::read(&path)?;
    let mut text = old.clone();
    for (name, value) in changes {
        settings_file::set(&mut text, name, value);
    }
    let mut settings = settings_file::parse(&path, &text)?;
    for (name, value) in &mut settings {
        let problem = if is_for_one_use(name) {
            "must not stay set; use --restore or --recover"
        } else if name == "ETCD_CONFIG_FILE" {
            "would turn off all other settings"
        } else if value.to_string_lossy().contains(['\r', '\n']) {
            "has a line break in its value; is a quote open?"
        } else {
            // The server would drop the comment too, but the host creates folders from these values.
            if value
                .to_string_lossy()
                .trim_start_matches("file:")
                .starts_with('/')
                && name.starts_with("ETCD_")
            {
                *value = comment::remove(value).unwrap_or(value.clone());
            }
            continue;
        };
        return refuse(format!("{name} {problem}"));
    }
    if text != old {
        edits.add(path, FileKind::Private, text);
    }
    Ok(settings)
}
