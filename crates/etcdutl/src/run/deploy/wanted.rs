//! The state that a cluster's directory describes, with the changes of `--set`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input, print_text};
use kvorum_net::files::{Roots, read_certificates};
use kvorum_net::x509::{Chain, Purpose, RefusalKind};
use kvorum_proto::comment;
use rustls::pki_types::UnixTime;

use super::host::Host;
use super::protocol::{FileName, SERVICE_LINES, Setup};
use super::situation::Task;
use crate::files::file_error;
use crate::run::init::environment::{is_essential, is_identity};
use crate::run::init::hosts::Member;
use crate::run::init::instructions::{CLIENT_SETTINGS, CLUSTER, MEMBER_SETTINGS};
use crate::run::init::list_directory;
use crate::run::init::output_files::{FileKind, OutputFiles};
use crate::settings_file::{self, Settings, is_for_one_use};

/// Exists in the directory once the cluster has run.
const FOUNDED: &str = "founded";
/// In a member's folder, this file has the generation of its last deploy; see [`super::ledger`].
const GENERATION: &str = ".generation";

pub(super) struct WantedState {
    pub(super) directory: PathBuf,
    /// By the member's name.
    pub(super) settings: BTreeMap<String, Settings>,
    /// The other files for each member, by their names.
    files: BTreeMap<String, BTreeMap<String, PathBuf>>,
    /// The variables of `--set`.
    pub(super) set_names: BTreeSet<String>,
    /// The files that `--set` changes. They are written only once the hosts have accepted them.
    pub(super) edits: OutputFiles,
}

impl WantedState {
    /// `--set` is for the `selected` members if the command names any, and otherwise for the cluster.
    pub(super) fn read(line: &ParsedArgs, selected: &[&Member]) -> Result<Self, CommandError> {
        let (changes, is_for_all) = (parse_changes(line)?, line.arguments.is_empty());
        let (directory, mut edits) = (line.path_flag("dir"), OutputFiles::default());
        let shared = directory.join(CLUSTER).join(MEMBER_SETTINGS);
        let shared_before = settings_file::in_effect(&settings_file::read(&shared)?);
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
        // A setting of the cluster leaves the members' files, so that it stands once. An essential one is only overridden, and
        // holds again once the cluster's value has been removed.
        let is_override =
            |name: &String| cluster.contains_key(name) || shared_before.contains_key(name);
        let removed = changes
            .keys()
            .filter(|it| !(is_essential(it) && is_override(it)));
        let removals = Settings::from_iter(removed.map(|it| (it.clone(), "".into())));
        let (mut settings, mut files) = (BTreeMap::new(), BTreeMap::new());
        for name in list_directory(&directory)?
            .iter()
            .filter(|it| is_like_settings(it))
        {
            warn_of_skipping(&directory.join(name), "it is not in the folder `cluster`");
        }
        let shared_files = list_files(&directory.join(CLUSTER))?;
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
            let own_files = list_files(&folder)?.into_iter();
            files.insert(
                member.clone(),
                own_files.chain(shared_files.clone()).collect(),
            );
        }
        Ok(Self {
            directory,
            settings,
            files,
            set_names: changes.into_keys().collect(),
            edits,
        })
    }

    /// Takes the place of a member's files, and the variables for its `etcdctl`, from its `etcdctl.env`.
    pub(super) fn setup(
        &self,
        member: &str,
        task: Task,
        wait_seconds: u64,
    ) -> Result<Setup, CommandError> {
        let path = self.member_folder(member).join(CLIENT_SETTINGS);
        let text = settings_file::read(self.files[member].get(CLIENT_SETTINGS).unwrap_or(&path))?;
        // The file is for a shell, and has nothing but `export` that systemd would not read alike.
        let text = encoding_rs::UTF_8.decode(&text).0;
        let lines = text
            .lines()
            .flat_map(|it| [it.trim_start().trim_start_matches("export"), "\n"]);
        let client = settings_file::in_effect(String::from_iter(lines).as_bytes()).into_iter();
        let client = BTreeMap::from_iter(
            client.map(|(name, value)| (name, value.to_string_lossy().into_owned())),
        );
        let directory = client
            .get("ETCDCTL_CERT")
            .and_then(|it| it.rsplit_once('/'));
        let Some((directory, _)) = directory.filter(|it| it.0.starts_with('/')) else {
            return Err(file_error(
                &path,
                &"expected an ETCDCTL_CERT with the path of the certificate on the host",
            ));
        };
        Ok(Setup {
            name: member.to_owned(),
            directory: directory.to_owned(),
            client,
            wait_seconds,
            removes_files: task.is_routine(),
        })
    }

    /// Copies a member's files to its host, which does not install them yet.
    pub(super) fn send(&self, host: &mut Host<'_>) -> Result<(), CommandError> {
        let member = &host.member.name;
        for (name, path) in &self.files[member] {
            let target = FileName::Installed(name.clone());
            if name == SERVICE_LINES {
                // These lines go behind a heading, where systemd would not skip a byte order mark.
                let bytes = settings_file::read(path)?;
                host.send_text(target, encoding_rs::UTF_8.decode(&bytes).0.as_bytes())?;
            } else {
                host.send_file(target, path)?;
            }
        }
        let header = b"# Written by `etcdutl deploy`. Make changes where you run that.\n";
        let text = [header, &settings_file::format(&self.settings[member])[..]].concat();
        host.send_text(FileName::Installed(MEMBER_SETTINGS.to_owned()), &text)
    }

    /// Returns the path of the member's CA file for clients, if no CA in it has issued the member's `client.pem`. Other
    /// faults of these files are for the host's check to report.
    pub(super) fn find_foreign_ca(&self, member: &str) -> Option<String> {
        let files = &self.files[member];
        let trusted = Path::new(self.settings[member].get("ETCD_TRUSTED_CA_FILE")?);
        let trusted = files.get(trusted.file_name()?.to_str()?)?;
        let roots = Roots::load(Some(trusted)).ok()?;
        let certificates = read_certificates(files.get("client.pem")?).ok()?;
        let (leaf, issuers) = certificates.split_first()?;
        let chain = Chain::parse(leaf, issuers).ok()?;
        let refusal =
            (chain.verify(&roots.certificates, Purpose::Client, UnixTime::now())).err()?;
        (refusal.kind == RefusalKind::UnknownIssuer).then(|| input::display_path(trusted))
    }

    pub(super) fn file_names(&self, member: &str) -> impl Iterator<Item = String> {
        self.files[member].keys().cloned()
    }

    pub(super) fn generation(&self, member: &str) -> u64 {
        let text = fs::read_to_string(self.member_folder(member).join(GENERATION));
        text.ok().and_then(|it| it.trim().parse().ok()).unwrap_or(0)
    }

    /// A read-only directory is no failure. It stays an old copy, which may still deploy new values.
    pub(super) fn save_generation(&self, member: &str, generation: u64) {
        let mut file = OutputFiles::default();
        file.add(
            self.member_folder(member).join(GENERATION),
            FileKind::Public,
            format!("{generation}\n"),
        );
        let _ = file.write();
    }

    pub(super) fn was_founded(&self) -> bool {
        self.directory.join(FOUNDED).exists()
    }

    /// The hosts are done by now, so a read-only directory is no failure.
    pub(super) fn mark_founded(&self) {
        let _ = fs::write(self.directory.join(FOUNDED), "");
    }

    fn member_folder(&self, member: &str) -> PathBuf {
        self.directory.join("members").join(member)
    }
}

/// Lists the files in `folder` that go to the hosts as they are, and names all that is left out.
fn list_files(folder: &Path) -> Result<BTreeMap<String, PathBuf>, CommandError> {
    let mut files = BTreeMap::new();
    for name in BTreeSet::from_iter(list_directory(folder)?) {
        let path = folder.join(&name);
        if name == MEMBER_SETTINGS || name == GENERATION {
            continue;
        } else if name != SERVICE_LINES && is_like_settings(&name) {
            warn_of_skipping(
                &path,
                "settings count only in a file named exactly kvorum.env or service.conf",
            );
        } else if name.starts_with('.') {
            warn_of_skipping(&path, "it is hidden");
        } else if !path.is_file() {
            warn_of_skipping(&path, "it is not a regular file");
        } else {
            warn_of_stray_settings(&path);
            files.insert(name, path);
        }
    }
    Ok(files)
}

/// Editors leave copies beside the settings, and Notepad adds `.txt`.
fn is_like_settings(name: &str) -> bool {
    [MEMBER_SETTINGS, SERVICE_LINES]
        .iter()
        .any(|it| name.to_lowercase().contains(it))
}

/// A file such as `etcd.env` is copied, because `service.conf` may name it, but no member reads it by itself.
fn warn_of_stray_settings(path: &Path) {
    let is_text = path
        .extension()
        .is_some_and(|it| it == "env" || it == "conf");
    let text = is_text.then(|| fs::read(path).ok()).flatten();
    let settings = settings_file::in_effect(&text.unwrap_or_default());
    if let Some(name) = settings.keys().find(|it| it.starts_with("ETCD_")) {
        let path = input::display_path(path).replace(char::is_control, " ");
        print_text(&format!(
            "warning: {path} sets {name}, but settings count only in a file named exactly {MEMBER_SETTINGS}\n"
        ));
    }
}

fn warn_of_skipping(path: &Path, reason: &str) {
    let path = input::display_path(path).replace(char::is_control, " ");
    print_text(&format!("warning: skipping {path}, because {reason}\n"));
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
