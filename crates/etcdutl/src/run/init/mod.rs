//! `init`: writes the certificates and settings of a cluster with TLS, and says what to do with them.
//!
//! Clients and peers have separate CAs, so that a client cannot pose as a member. Later runs replace only
//! certificates and `members.txt`: keys and settings, which users may have edited, stay as they are.

mod authority;
mod environment;
mod hosts;
mod output_files;

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kvorum_cli::{CommandError, ParsedArgs, input, print_text};

use crate::files::{file_error, io_error};
use authority::{Authority, CA_DAYS, Subject, random_bytes};
use hosts::Member;
use output_files::{FileKind, OutputFiles};

const MEMBER_FILE: &str = "members.txt";
const MEMBER_FILE_HEADER: &str = "\
# NAME=HOST:CLIENT_PORT:PEER_PORT[,OTHER_HOST...], for `etcdutl init`.
# After `etcdctl member remove`, delete the member's line and its directory.
";
const MEMBER_SETTINGS: &str = "kvorum.env";

pub(super) fn run_init(line: &ParsedArgs) -> Result<(), CommandError> {
    let words = line
        .arguments
        .iter()
        .map(|word| input::require_utf8("argument", word));
    let words = words.collect::<Result<Vec<_>, _>>()?;
    let modes = ["add", "client", "renew"].map(|flag| line.bool_flag(flag));
    let run = match modes {
        [false, false, false] => Setup::found_cluster,
        [true, false, false] => Setup::add_member,
        [false, true, false] => Setup::add_client,
        [false, false, true] => Setup::renew,
        _ => {
            return Err(CommandError::bad_arguments(
                "choose one of --add, --client and --renew",
            ));
        }
    };
    let mut setup = Setup::open(line, !modes.contains(&true))?;
    let instructions = run(&mut setup, &words)?;
    setup.files.write()?;
    print_text(&format!(
        "{instructions}\nThe certificates expire on {}. To renew them, use --renew.\n",
        setup.client_ca.expiry_date()
    ));
    Ok(())
}

/// The directory of a cluster, and the files that this run adds to it. Each mode returns its instructions.
struct Setup {
    directory: PathBuf,
    install_directory: PathBuf,
    is_install_directory_set: bool,
    client_ca: Authority,
    peer_ca: Authority,
    members: Vec<Member>,
    /// The text of `members.txt`, with the user's comments.
    member_file: String,
    files: OutputFiles,
}

impl Setup {
    fn open(line: &ParsedArgs, is_new: bool) -> Result<Self, CommandError> {
        let Ok(days @ 1..=CA_DAYS) = u32::try_from(line.int_flag("days")) else {
            return Err(CommandError::bad_arguments(format!(
                "--days must be from 1 to {CA_DAYS}"
            )));
        };
        let (directory, install_directory) = (line.path_flag("dir"), line.path_flag("install-dir"));
        if directory.as_os_str().is_empty() {
            return Err(CommandError::bad_arguments("--dir is empty"));
        }
        if !install_directory.is_absolute() {
            return Err(CommandError::bad_arguments(
                "--install-dir must be an absolute path",
            ));
        }
        let (member_file, members) = if is_new {
            require_empty(
                &directory,
                "Choose another --dir, or use --add, --client or --renew.",
            )?;
            (MEMBER_FILE_HEADER.to_owned(), Vec::new())
        } else {
            read_member_file(&directory.join(MEMBER_FILE))?
        };
        let mut files = OutputFiles::default();
        let mut authority = |stem, holders| match is_new {
            true => Authority::create(&directory.join(stem), holders, days, &mut files),
            false => Authority::open(&directory.join(stem), days),
        };
        Ok(Self {
            client_ca: authority("ca/ca", "clients")?,
            peer_ca: authority("ca/peer-ca", "peers")?,
            directory,
            install_directory,
            is_install_directory_set: line.is_flag_set("install-dir"),
            members,
            member_file,
            files,
        })
    }

    fn found_cluster(&mut self, words: &[String]) -> Result<String, CommandError> {
        let members = parse_arguments(words)?;
        // Without its own token, a cluster would have the ID of an earlier one at the same addresses.
        let token = format!("kvorum-{:016x}", u64::from_be_bytes(random_bytes()?));
        self.create_members(&members, Some(&token))?;
        Ok(format!(
            "{}\n{}\nKeep {} private: its keys can issue any certificate.",
            self.start_instructions(&members),
            self.create_client("root")?,
            shown(self.directory.join("ca"))
        ))
    }

    fn add_member(&mut self, words: &[String]) -> Result<String, CommandError> {
        let added = parse_arguments(words)?;
        let [member] = added.as_slice() else {
            return Err(CommandError::bad_arguments(
                "--add needs one NAME=HOST, because members join one at a time",
            ));
        };
        let remedy = "To replace a member, delete this directory and its line in members.txt.";
        require_empty(&self.member_directory(member), remedy)?;
        self.create_members(&added, None)?;
        Ok(format!(
            "Announce the member, and note its ID:\n  etcdctl member add {} --learner --peer-urls {}\n\n{}\n\
             When it has caught up, give it a vote:\n  etcdctl member promote ID\n\
             Then add {} to the endpoints of your clients.\n",
            member.name,
            shown(member.url(member.peer_port)),
            self.start_instructions(&added),
            member.url(member.client_port)
        ))
    }

    fn add_client(&mut self, words: &[String]) -> Result<String, CommandError> {
        let [name] = words else {
            return Err(CommandError::bad_arguments("--client needs one user name"));
        };
        hosts::check_name(name).map_err(CommandError::bad_arguments)?;
        self.create_client(name)
    }

    /// Renews the certificates of the members and clients in `names`, or of all.
    fn renew(&mut self, names: &[String]) -> Result<String, CommandError> {
        let (members, clients) = (self.members.clone(), self.client_names()?);
        let is_known =
            |name| clients.contains(name) || members.iter().any(|member| member.name == *name);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(CommandError::bad_arguments(format!(
                "there is no member or client named {name:?}"
            )));
        }
        let is_selected = |name: &String| names.is_empty() || names.contains(name);
        for member in members.iter().filter(|member| is_selected(&member.name)) {
            self.issue_member_certificates(member)?;
        }
        for name in clients.iter().filter(|name| is_selected(name)) {
            self.issue_client_certificate(name)?;
        }
        let paths: String = self
            .files
            .paths()
            .map(|path| format!("  {}\n", shown(path)))
            .collect();
        Ok(format!(
            "Replace all copies of these files. Members need no restart.\n{paths}"
        ))
    }

    fn create_members(
        &mut self,
        added: &[Member],
        token: Option<&str>,
    ) -> Result<(), CommandError> {
        // The directory may have been moved to its host.
        let founder_settings = self.members.first().map(|it| {
            fs::read(self.member_directory(it).join(MEMBER_SETTINGS)).unwrap_or_default()
        });
        let compaction = environment::compaction_setting(founder_settings.as_deref());
        self.members.extend_from_slice(added);
        hosts::check_cluster(&self.members).map_err(CommandError::bad_arguments)?;
        let mut member_file = self.member_file.trim_end().to_owned() + "\n";
        for member in added {
            self.issue_member_certificates(member)?;
            let directory = self.member_directory(member);
            let installed = match self.runs_in_place() {
                true => absolute(&directory)?,
                false => self.install_directory.clone(),
            };
            for (name, content) in [
                ("ca.pem", self.client_ca.certificate_pem.clone()),
                ("peer-ca.pem", self.peer_ca.certificate_pem.clone()),
                (
                    MEMBER_SETTINGS,
                    [
                        environment::member_settings(member, &self.members, &installed, token),
                        compaction.clone(),
                    ]
                    .concat(),
                ),
            ] {
                self.files
                    .add(directory.join(name), FileKind::Public, content);
            }
            member_file += &format!("{member}\n");
        }
        self.files.add(
            self.directory.join(MEMBER_FILE),
            FileKind::Public,
            member_file,
        );
        Ok(())
    }

    fn create_client(&mut self, name: &str) -> Result<String, CommandError> {
        let directory = self.client_directory(name);
        require_empty(&directory, "For a new certificate, use --renew.")?;
        self.issue_client_certificate(name)?;
        let settings = environment::client_settings(&self.members, &absolute(&directory)?);
        let settings_path = directory.join("etcdctl.env");
        self.files.add(
            directory.join("ca.pem"),
            FileKind::Public,
            self.client_ca.certificate_pem.clone(),
        );
        self.files
            .add(settings_path.clone(), FileKind::Public, settings);
        Ok(format!(
            "Connect as the user {name}:\n  . {}\n  etcdctl endpoint health\n  etcdctl dashboard\n",
            shown(settings_path)
        ))
    }

    fn issue_member_certificates(&mut self, member: &Member) -> Result<(), CommandError> {
        let directory = self.member_directory(member);
        // Clients may come through a tunnel on their own loopback address.
        let server = Subject::Server(&member.name, member.certificate_hosts(true));
        self.client_ca
            .issue(&directory.join("server"), server, &mut self.files)?;
        // Peers check the caller's address, and a member on 127.0.0.2 calls from 127.0.0.1.
        let peer = Subject::Peer(
            &member.name,
            member.certificate_hosts(member.is_on_loopback()),
        );
        self.peer_ca
            .issue(&directory.join("peer"), peer, &mut self.files)
    }

    fn issue_client_certificate(&mut self, name: &str) -> Result<(), CommandError> {
        let stem = self.client_directory(name).join("client");
        self.client_ca
            .issue(&stem, Subject::Client(name), &mut self.files)
    }

    fn start_instructions(&self, members: &[Member]) -> String {
        let lines = |line: &dyn Fn(&Member, PathBuf) -> String| -> String {
            members
                .iter()
                .map(|member| format!("  {}\n", line(member, self.member_directory(member))))
                .collect()
        };
        if self.runs_in_place() {
            let starts = lines(&|member, directory| {
                let settings = shown(directory.join(MEMBER_SETTINGS));
                format!("(set -a; . {settings}; exec etcd) 2> {}.log &", member.name)
            });
            return format!("Start on this machine:\n{starts}");
        }
        let installed = shown(&self.install_directory);
        let copies = lines(&|member, directory| {
            format!("{} -> {}:{installed}", shown(directory), member.host())
        });
        format!(
            "Copy each directory to its host:\n{copies}\nRun there, as root:\n  \
             chown -R kvorum: {installed}\n  \
             cp -b {installed}/{MEMBER_SETTINGS} /etc/default/kvorum\n  \
             systemctl enable --now --no-block kvorum\n\
             Or, without the package:\n  (set -a; . {installed}/{MEMBER_SETTINGS}; exec etcd)\n"
        )
    }

    /// Whether the members run on this machine, and read their files where they are written.
    fn runs_in_place(&self) -> bool {
        !self.is_install_directory_set && self.members.iter().all(Member::is_on_loopback)
    }

    fn member_directory(&self, member: &Member) -> PathBuf {
        self.directory.join("members").join(&member.name)
    }

    fn client_directory(&self, name: &str) -> PathBuf {
        self.directory.join("clients").join(name)
    }

    fn client_names(&self) -> Result<Vec<String>, CommandError> {
        let mut names = list_directory(&self.directory.join("clients"))?;
        names.retain(|name| self.client_directory(name).join("client.pem").exists());
        names.sort();
        Ok(names)
    }
}

fn parse_arguments(words: &[String]) -> Result<Vec<Member>, CommandError> {
    let parsed: Result<Vec<_>, _> = words
        .iter()
        .map(|word| hosts::parse_members(word))
        .collect();
    Ok(parsed.map_err(CommandError::bad_arguments)?.concat())
}

fn read_member_file(path: &Path) -> Result<(String, Vec<Member>), CommandError> {
    let text = fs::read_to_string(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => file_error(
            path,
            &"no such file\nSet --dir to the directory that `etcdutl init` created.",
        ),
        ErrorKind::InvalidData => file_error(path, &"the file must be saved as UTF-8"),
        _ => io_error("open", path, &error),
    })?;
    let members = hosts::parse_member_file(&text).map_err(|error| file_error(path, &error))?;
    Ok((text, members))
}

/// A missing directory counts as empty.
fn list_directory(directory: &Path) -> Result<Vec<String>, CommandError> {
    let names = fs::read_dir(directory).and_then(|entries| {
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    });
    match names {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(|error| io_error("open", directory, &error)),
    }
}

fn require_empty(directory: &Path, remedy: &str) -> Result<(), CommandError> {
    match list_directory(directory)?.is_empty() {
        true => Ok(()),
        false => Err(file_error(
            directory,
            &format_args!("the directory is not empty\n{remedy}"),
        )),
    }
}

fn absolute(path: &Path) -> Result<PathBuf, CommandError> {
    std::path::absolute(path).map_err(|error| io_error("resolve", path, &error))
}

/// Formats a word for a command that the user will paste.
fn shown(word: impl AsRef<OsStr>) -> String {
    input::display_bytes(&environment::shell_word(word))
}
