//! `init`: writes the certificates and settings of a cluster with TLS, and says what to do with them.
//!
//! Clients and peers have separate CAs, so that a client cannot pose as a member. Later runs replace only
//! certificates and the lists of members: keys and the other settings, which users may have edited, stay as they are.

mod authority;
pub(super) mod environment;
pub(super) mod hosts;
pub(super) mod instructions;
pub(super) mod output_files;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kvorum_backup_store::Location;
use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, print_text};

use crate::files::{file_error, io_error};
use crate::settings_file::{self, Settings};
use authority::{Authority, CA_DAYS, Subject, random_bytes};
use hosts::Member;
use instructions::{CLIENT_SETTINGS, CLUSTER, MEMBER_SETTINGS, shown};
use output_files::{FileKind, OutputFiles};

/// Has a directory for each client whose certificate names a user.
const CLIENTS: &str = "clients";
/// These clients have a directory of their own, so that a renewal cannot give them a user.
const GATEWAY_CLIENTS: &str = "gateway-clients";
const MEMBER_FILE: &str = "members.txt";
const MEMBER_FILE_HEADER: &str = "\
# [replica ]NAME=HOST:CLIENT_PORT:PEER_PORT:METRICS_PORT[,OTHER_HOST...]
# `etcdutl init --add` and `--remove` keep this file current.
";
const CLUSTER_SETTINGS_HEADER: &str = "\
# Settings of all members, such as ETCD_QUOTA_BACKEND_BYTES. They override the members' own.
# `etcdutl deploy` installs them, and every other file in this directory.
";

pub(super) fn run_init(line: &ParsedArgs) -> Result<(), CommandError> {
    let words = line.text_arguments()?;
    let modes = ["add", "client", "remove", "renew"].map(|flag| line.bool_flag(flag));
    let run = match modes {
        [false, false, false, false] => Setup::found_cluster,
        [true, false, false, false] => Setup::add_member,
        [false, true, false, false] => Setup::add_client,
        [false, false, true, false] => Setup::remove_member,
        [false, false, false, true] => Setup::renew,
        _ => return refuse("choose one of --add, --client, --remove and --renew"),
    };
    let is_new = !modes.contains(&true);
    if line.bool_flag("replica") && !line.bool_flag("add") {
        return refuse("--replica needs --add");
    }
    if line.bool_flag("gateway") && !line.bool_flag("client") {
        return refuse("--gateway needs --client");
    }
    if !is_new && (line.is_flag_set("backup-url") || line.is_flag_set("replace-lost")) {
        let text = "--backup-url and --replace-lost are for a new cluster, without --add, --client, --remove or --renew; a later member copies them from the others";
        return refuse(text);
    }
    let mut setup = Setup::open(line, is_new)?;
    let mut text = run(&mut setup, &words, line)?;
    setup.files.write()?;
    if !line.bool_flag("remove") {
        let date = setup.client_ca.expiry_date();
        text += &format!("\nThe certificates expire on {date}. To renew them, use --renew.\n");
    }
    print_text(&text);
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
            return refuse(format!("--days must be from 1 to {CA_DAYS}"));
        };
        let (directory, install_directory) = (line.path_flag("dir"), line.path_flag("install-dir"));
        if directory.as_os_str().is_empty() {
            return refuse("--dir is empty");
        }
        if !install_directory.is_absolute() {
            return refuse("--install-dir must be an absolute path");
        }
        let (member_file, members) = if is_new {
            require_empty(
                &directory,
                "Choose another --dir, or use --add, --remove, --client or --renew.\nTo change a setting such as the backup, use `etcdutl deploy --set`.",
            )?;
            (MEMBER_FILE_HEADER.to_owned(), Vec::new())
        } else {
            read_member_file(&directory)?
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

    fn found_cluster(
        &mut self,
        words: &[String],
        line: &ParsedArgs,
    ) -> Result<String, CommandError> {
        let backup_url = line.string_flag("backup-url");
        let backup = line
            .is_flag_set("backup-url")
            .then(|| backup_url.parse::<Location>());
        let backup = backup.transpose().map_err(|error| {
            CommandError::bad_arguments(format!("invalid --backup-url: {error}"))
        })?;
        // Without its own token, a cluster would have the ID of an earlier one at the same addresses.
        let token = format!("kvorum-{:016x}", u64::from_be_bytes(random_bytes()?));
        let shared = environment::settings_of_new_cluster(
            &token,
            backup_url.trim(),
            line.bool_flag("replace-lost"),
        );
        let start = self.create_members(parse_arguments(words)?, &shared, false)?;
        let backup = match backup {
            Some(Location::Folder(_)) => "Put the backup's folder on another machine's disk.\n\n",
            Some(_) => "First add the AWS_* variables of the backup to cluster/kvorum.env.\n\n",
            None => "",
        };
        Ok(format!(
            "{backup}{start}\n{}\nKeep {} private: its keys can issue any certificate.",
            self.create_client("root")?,
            shown(self.directory.join("ca"))
        ))
    }

    fn add_member(&mut self, words: &[String], line: &ParsedArgs) -> Result<String, CommandError> {
        let Ok([mut member]) = <[Member; 1]>::try_from(parse_arguments(words)?) else {
            return refuse("--add needs one NAME=HOST, because members join one at a time");
        };
        member.is_replica = line.bool_flag("replica");
        require_empty(
            &self.member_directory(&member),
            "To replace a member, use --remove first.",
        )?;
        let read = |directory: PathBuf| {
            let path = directory.join(MEMBER_SETTINGS);
            settings_file::parse(&path, &settings_file::read(&path)?)
        };
        let others = self
            .members
            .iter()
            .map(|it| read(self.member_directory(it)));
        let mut others = others.collect::<Result<Vec<_>, _>>()?;
        // Some directories may have been moved to their hosts.
        others.retain(|it| !it.is_empty());
        let (shared, left_out) = environment::inherit(&others, self.runs_in_place());
        let mut wanted = shared.clone();
        wanted.extend(read(self.directory.join(CLUSTER))?);
        let joins = environment::accepts_joins(&wanted);
        let start = self.create_members(vec![member.clone()], &shared, joins)?;
        self.update_member_lists(None)?;
        let root = self.client_directory("root").join(CLIENT_SETTINGS);
        let added = instructions::add(&member, &start, joins, &root);
        let note = |name| {
            format!(
                "{} does not get {name} from the other members. Set it if it needs it.\n",
                member.name
            )
        };
        let notes = String::from_iter(
            left_out
                .iter()
                .filter(|it| !wanted.contains_key(*it))
                .map(note),
        );
        Ok(format!("{notes}{added}\n{}", instructions::UPDATED))
    }

    fn remove_member(&mut self, words: &[String], _: &ParsedArgs) -> Result<String, CommandError> {
        let [name] = words else {
            return refuse("--remove needs the name of one member");
        };
        let Some(index) = self.members.iter().position(|it| it.name == *name) else {
            let names = Vec::from_iter(self.members.iter().map(|it| &*it.name)).join(", ");
            return refuse(format!(
                "there is no member named {name:?}, only {names}\nIf the cluster still has it, use `etcdctl member remove`."
            ));
        };
        let member = self.members.remove(index);
        if self.members.iter().all(|it| it.is_replica) {
            return refuse(format!(
                "{name} is the last voter\nIf a replica has taken over, first delete the word `replica` from its line in {MEMBER_FILE}."
            ));
        }
        // The member may still run with these files, and no run deletes a key.
        let directory = self.member_directory(&member);
        let removed = self.directory.join("removed");
        let archive = (1..u32::MAX)
            .map(|number| removed.join(format!("{name}-{number}")))
            .find(|it| !it.exists());
        let archive = archive.expect("one of so many names is free");
        self.update_member_lists(None)?;
        let member_file = hosts::without_member(&self.member_file, name);
        self.files.add(
            self.directory.join(MEMBER_FILE),
            FileKind::Public,
            member_file,
        );
        if directory.exists() {
            let moved =
                fs::create_dir_all(&removed).and_then(|()| fs::rename(&directory, &archive));
            moved.map_err(|error| io_error("rename", &directory, &error))?;
        }
        Ok(format!(
            "{}\n{}",
            instructions::remove(name, &archive),
            instructions::UPDATED
        ))
    }

    /// Brings the settings that are already on disk in line with `members`, of which `moved` has a new address.
    fn update_member_lists(&mut self, moved: Option<&str>) -> Result<(), CommandError> {
        let mut paths = Vec::new();
        for member in &self.members {
            let directory = self.member_directory(member);
            paths.extend(
                [MEMBER_SETTINGS, CLIENT_SETTINGS].map(|name| (directory.join(name), Some(member))),
            );
        }
        let clients = self.client_names(CLIENTS)?.into_iter();
        paths
            .extend(clients.map(|name| (self.client_directory(&name).join(CLIENT_SETTINGS), None)));
        for (path, owner) in paths {
            match fs::read(&path) {
                Ok(old) => {
                    if path.ends_with(MEMBER_SETTINGS) {
                        settings_file::parse(&path, &old)?;
                    }
                    let mut new = environment::with_members(&old, owner, &self.members);
                    let moved = owner
                        .filter(|it| moved == Some(&it.name) && path.ends_with(MEMBER_SETTINGS));
                    for (name, value) in moved.into_iter().flat_map(environment::address_settings) {
                        settings_file::set(&mut new, name.trim_end_matches('='), value.as_ref());
                    }
                    self.files.add(path, FileKind::Private, new);
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(io_error("open", &path, &error)),
            }
        }
        Ok(())
    }

    fn add_client(&mut self, words: &[String], line: &ParsedArgs) -> Result<String, CommandError> {
        let [name] = words else {
            return refuse("--client needs one user name");
        };
        hosts::check_name(name).map_err(CommandError::bad_arguments)?;
        match line.bool_flag("gateway") {
            true => self.create_gateway_client(name),
            false => self.create_client(name),
        }
    }

    /// Renews the certificates of the members and clients in `names`, or of all.
    fn renew(&mut self, names: &[String], _: &ParsedArgs) -> Result<String, CommandError> {
        if names.iter().any(|it| it.contains('=')) {
            return self.move_member(names);
        }
        let (members, clients) = (self.members.clone(), self.client_names(CLIENTS)?);
        let gateway_clients = self.client_names(GATEWAY_CLIENTS)?;
        let is_known = |name| {
            clients.contains(name)
                || gateway_clients.contains(name)
                || members.iter().any(|member| member.name == *name)
        };
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return refuse(format!("there is no member or client named {name:?}"));
        }
        let is_selected = |name: &String| names.is_empty() || names.contains(name);
        for member in members.iter().filter(|member| is_selected(&member.name)) {
            self.issue_member_certificates(member)?;
            let stem = self.member_directory(member).join("client");
            if stem.with_extension("pem").exists() {
                self.client_ca
                    .issue(&stem, Subject::Client("root"), &mut self.files)?;
            }
        }
        for name in clients.iter().filter(|name| is_selected(name)) {
            self.issue_client_certificate(name)?;
        }
        for name in gateway_clients.iter().filter(|name| is_selected(name)) {
            self.issue_gateway_certificate(name)?;
        }
        let paths: String = self
            .files
            .paths()
            .map(|path| format!("  {}\n", shown(path)))
            .collect();
        Ok(format!(
            "Replace all copies of these files, on the hosts with `etcdutl deploy`.\nMembers need no restart.\n{paths}"
        ))
    }

    fn move_member(&mut self, words: &[String]) -> Result<String, CommandError> {
        let moved = parse_arguments(words)?;
        let found = self
            .members
            .iter()
            .position(|it| matches!(&moved[..], [new] if new.name == it.name));
        let usage = "a new address needs NAME=HOST for one existing member";
        let old = self
            .members
            .remove(found.ok_or_else(|| CommandError::bad_arguments(usage))?);
        let last = self.members.len();
        self.members.extend(moved);
        self.members[last].is_replica = old.is_replica;
        self.member_file = hosts::without_member(&self.member_file, &old.name);
        let member = self.list_members_from(last)?.remove(0);
        self.issue_member_certificates(&member)?;
        self.update_member_lists(Some(&member.name))?;
        let (name, url) = (&member.name, shown(member.url(member.peer_port)));
        Ok(format!(
            "Stop {name}, and tell the cluster:\n  etcdctl member update {name} --peer-urls {url}\nThen run `etcdutl deploy`.\n"
        ))
    }

    /// Appends the members from `first` on to `members.txt`, and returns them with all their ports.
    fn list_members_from(&mut self, first: usize) -> Result<Vec<Member>, CommandError> {
        hosts::choose_metrics_ports(&mut self.members, first);
        hosts::check_cluster(&self.members).map_err(CommandError::bad_arguments)?;
        let mut text = self.member_file.trim_end().to_owned() + "\n";
        text.extend(self.members[first..].iter().map(|it| format!("{it}\n")));
        self.files
            .add(self.directory.join(MEMBER_FILE), FileKind::Public, text);
        Ok(self.members[first..].to_vec())
    }

    /// Returns the instructions for starting them. The first members of a directory are the founders.
    fn create_members(
        &mut self,
        added: Vec<Member>,
        shared: &Settings,
        joins: bool,
    ) -> Result<String, CommandError> {
        let first = self.members.len();
        self.members.extend(added);
        let added = self.list_members_from(first)?;
        for member in &added {
            self.create_member(member, shared, first == 0, joins)?;
        }
        let directories = Vec::from_iter(added.iter().map(|it| (it, self.member_directory(it))));
        let installed = (!self.runs_in_place()).then_some(&*self.install_directory);
        let cluster = self.directory.join(CLUSTER).join(MEMBER_SETTINGS);
        if !cluster.exists() {
            self.files
                .add(cluster, FileKind::Private, CLUSTER_SETTINGS_HEADER);
        }
        Ok(instructions::start(
            &directories,
            installed,
            &self.directory,
        ))
    }

    fn create_member(
        &mut self,
        member: &Member,
        shared: &Settings,
        is_founder: bool,
        joins: bool,
    ) -> Result<(), CommandError> {
        self.issue_member_certificates(member)?;
        let directory = self.member_directory(member);
        let mut installed = absolute(&directory)?;
        if !self.runs_in_place() {
            installed.clone_from(&self.install_directory);
            // Whoever can read this key can read the data directory too.
            self.client_ca.issue(
                &directory.join("client"),
                Subject::Client("root"),
                &mut self.files,
            )?;
            let settings = environment::client_settings(Some(member), &self.members, &installed);
            self.files
                .add(directory.join(CLIENT_SETTINGS), FileKind::Public, settings);
        }
        for (name, authority) in [("ca.pem", &self.client_ca), ("peer-ca.pem", &self.peer_ca)] {
            self.files.add(
                directory.join(name),
                FileKind::Public,
                authority.certificate_pem.clone(),
            );
        }
        let settings = environment::member_settings(
            member,
            (&self.members, shared),
            &installed,
            is_founder,
            joins,
        );
        self.files
            .add(directory.join(MEMBER_SETTINGS), FileKind::Private, settings);
        Ok(())
    }

    fn create_client(&mut self, name: &str) -> Result<String, CommandError> {
        let directory = self.client_directory(name);
        self.create_client_directory(&directory)?;
        self.issue_client_certificate(name)?;
        let settings = environment::client_settings(None, &self.members, &absolute(&directory)?);
        let settings_path = directory.join(CLIENT_SETTINGS);
        self.files
            .add(settings_path.clone(), FileKind::Public, settings);
        Ok(instructions::connect(name, &settings_path))
    }

    fn create_gateway_client(&mut self, name: &str) -> Result<String, CommandError> {
        let directory = self.directory.join(GATEWAY_CLIENTS).join(name);
        self.create_client_directory(&directory)?;
        self.issue_gateway_certificate(name)?;
        Ok(instructions::call_gateway(&directory, &self.members[0]))
    }

    fn create_client_directory(&mut self, directory: &Path) -> Result<(), CommandError> {
        require_empty(directory, "For a new certificate, use --renew.")?;
        let ca = self.client_ca.certificate_pem.clone();
        self.files
            .add(directory.join("ca.pem"), FileKind::Public, ca);
        Ok(())
    }

    fn issue_gateway_certificate(&mut self, name: &str) -> Result<(), CommandError> {
        let stem = self
            .directory
            .join(GATEWAY_CLIENTS)
            .join(name)
            .join("client");
        self.client_ca
            .issue(&stem, Subject::GatewayClient(name), &mut self.files)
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

    /// Whether the members run on this machine, and read their files where they are written.
    fn runs_in_place(&self) -> bool {
        !self.is_install_directory_set && self.members.iter().all(Member::is_on_loopback)
    }

    fn member_directory(&self, member: &Member) -> PathBuf {
        self.directory.join("members").join(&member.name)
    }

    fn client_directory(&self, name: &str) -> PathBuf {
        self.directory.join(CLIENTS).join(name)
    }

    /// `kind` is [`CLIENTS`] or [`GATEWAY_CLIENTS`].
    fn client_names(&self, kind: &str) -> Result<Vec<String>, CommandError> {
        let directory = self.directory.join(kind);
        let mut names = list_directory(&directory)?;
        names.retain(|name| directory.join(name).join("client.pem").exists());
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

pub(super) fn read_member_file(directory: &Path) -> Result<(String, Vec<Member>), CommandError> {
    let path = &directory.join(MEMBER_FILE);
    let bytes = fs::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => file_error(
            path,
            &"no such file\nSet --dir to the directory that `etcdutl init` created.",
        ),
        _ => io_error("open", path, &error),
    })?;
    // Stray bytes do no harm in a comment, and make a name or an address invalid.
    let text = encoding_rs::UTF_8.decode(&bytes).0.into_owned();
    let members = hosts::parse_member_file(&text).map_err(|error| file_error(path, &error))?;
    Ok((text, members))
}

/// A missing directory counts as empty.
pub(super) fn list_directory(directory: &Path) -> Result<Vec<String>, CommandError> {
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
