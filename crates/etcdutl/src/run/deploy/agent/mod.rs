//! `deploy-host`: the part of `deploy` that runs on each host, as root. It reports facts and carries out steps, and the
//! operator's side decides which.
//!
//! A step that fails ends the session. However that ends, the staged files go, and a member that was only paused runs again.

mod cluster;
mod folders;
mod inspect;
mod ports;
mod service;
mod stage;
mod system;
mod unit;
mod volumes;

use std::fs::{File, TryLockError};
use std::io::{self, BufRead};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvorum_cli::process::{self, Interception};
use kvorum_cli::{CommandError, ParsedArgs, print_text};

use super::protocol::{Answer, Effects, FileName, ONCE, Reply, Setup, Step, VERSION};
use crate::run::init::instructions::MEMBER_SETTINGS;
use cluster::Client;
use folders::{Folders, HOME};
use stage::{FILES, NEW_ONCE, STAGE, Stage, VIEW};
use system::{Account, Outcome, command, failed, run, send};
use unit::Values;

/// How long the session of an interrupted run may take to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// With any argument, it only prints the version of its protocol.
pub(crate) fn run_deploy_host(line: &ParsedArgs) -> Result<(), CommandError> {
    if !line.arguments.is_empty() {
        print_text(&format!("{VERSION}\n"));
        return Ok(());
    }
    serve(&mut io::stdin().lock()).map_err(|reason| {
        send(&Reply::Failed(reason));
        CommandError::silent(kvorum_cli::failure::ERROR)
    })
}

fn serve(input: &mut impl BufRead) -> Outcome {
    send(&Reply::Done(Answer::Nothing));
    let Some(Step::Begin(setup)) = read_step(input)? else {
        return Ok(());
    };
    let mut session = Session::begin(setup)?;
    send(&Reply::Done(Answer::Nothing));
    while let Some(step) = read_step(input)? {
        send(&Reply::Done(session.take(step, input)?));
    }
    Ok(())
}

/// Returns `None` when the operator has left.
fn read_step(input: &mut impl BufRead) -> Outcome<Option<Step>> {
    let line = input
        .lines()
        .next()
        .transpose()
        .map_err(failed("read", "/dev/stdin"))?;
    line.map(|it| serde_json::from_str(&it).map_err(|error| format!("cannot read a step: {error}")))
        .transpose()
}

struct Session {
    setup: Setup,
    account: Account,
    client: Client,
    stage: Stage,
    /// What the member will get. This and the folders are known from [`Step::Inspect`] on.
    variables: Values,
    folders: Folders,
    /// The member ran, and this session has stopped it.
    is_paused: Arc<AtomicBool>,
    /// What [`Step::Apply`] has done, to be said once the member is ready.
    result: String,
    _on_signal: Interception,
    _lock: File,
}

impl Session {
    fn begin(setup: Setup) -> Outcome<Self> {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o027));
        // The service's user may be unable to enter the login's folder.
        std::env::set_current_dir("/").map_err(failed("open", "/"))?;
        let lock = lock_host()?;
        if unit::property("NeedDaemonReload")? != "no" {
            run(command("systemctl").arg("daemon-reload"))?;
        }
        let properties = unit::properties("LoadState,User")?;
        if properties.of("LoadState") != "loaded" {
            return Err(format!(
                "kvorum.service is {}; install the package, or unmask the service",
                properties.of("LoadState")
            ));
        }
        let account = Account::look_up(
            Some(properties.of("User"))
                .filter(|it| !it.is_empty())
                .unwrap_or("root"),
        )?;
        let is_paused = Arc::new(AtomicBool::new(false));
        let shared = (account.clone(), Arc::clone(&is_paused));
        let on_signal = process::intercept(move |_| {
            clean_up(&shared.0, &shared.1);
            false
        });
        Ok(Self {
            _on_signal: on_signal.map_err(|error| error.to_string())?,
            client: Client::find(&setup, FILES)?,
            stage: Stage::open(&account, &setup)?,
            setup,
            account,
            variables: Values::default(),
            folders: Folders::default(),
            is_paused,
            result: String::new(),
            _lock: lock,
        })
    }

    fn take(&mut self, step: Step, input: &mut impl BufRead) -> Outcome<Answer> {
        match step {
            Step::Inspect { client_urls } => {
                return Ok(Answer::Facts(self.inspect(client_urls.as_deref())?.into()));
            }
            Step::Observe => return self.observe().map(Answer::State),
            Step::Dial(urls) => return Ok(Answer::Silent(cluster::find_silent(&urls))),
            Step::AskHealth => return Ok(Answer::Health(self.client.health(&self.setup.name))),
            Step::Check(effects) => return self.check(effects),
            Step::PlanRecovery => {
                // A token of an earlier recovery would conflict with the flag.
                let unset = "UnsetEnvironment=ETCD_KVORUM_RECOVER KVORUM_SERVICE".to_owned();
                return self.run_server("--kvorum-recover=plan-json", vec![unset]);
            }
            Step::Begin(_) => return Err("the session has begun already".to_owned()),
            Step::Receive {
                file,
                bytes,
                modified,
            } => {
                if matches!(file, FileName::Once(_)) {
                    self.folders.require_space(HOME, bytes)?;
                }
                self.stage.receive(&file, input, bytes, modified)?;
            }
            Step::SetOnce(text) => {
                let file = FileName::Once(MEMBER_SETTINGS.to_owned());
                self.stage
                    .receive(&file, &text[..], text.len() as u64, None)?;
            }
            Step::RequireLinks(urls) => {
                if let Some(url) = cluster::find_silent(&urls).first() {
                    return Err(format!(
                        "cannot reach {url}, so the restore would not finish. Mend the network first."
                    ));
                }
            }
            Step::ProvideFolders {
                may_lack_backup,
                is_backup_new,
            } => {
                self.stage.mounts = self.folders.provide(&self.account, may_lack_backup)?;
                if is_backup_new {
                    self.folders.warn_of_local_backup()?;
                }
                self.stage.prepare()?;
            }
            Step::RequireSpaceForReplay => self.require_space_for_replay()?,
            Step::WaitUntilSpared => self.client.wait_until_spared(&self.setup)?,
            Step::CheckHealth { was_healthy } => self.client.check_health(was_healthy)?,
            Step::RequireQuorum(urls) => self.client.require_quorum(&urls)?,
            Step::Pause => self.pause()?,
            Step::StayStopped => self.stay_stopped()?,
            Step::CopyData => self.folders.copy_data(&self.account)?,
            Step::Apply { restart, effects } => self.apply(restart.as_deref(), effects)?,
            Step::WaitUntilReady => self.wait_until_ready()?,
        }
        Ok(Answer::Nothing)
    }

    /// The check replays a continuous backup. Its objects are compressed, so the member's store stands in for its size.
    fn require_space_for_replay(&self) -> Outcome {
        let folder = Some(self.variables.of("TMPDIR")).filter(|it| !it.is_empty());
        let bytes = self.folders.store_bytes(&self.account);
        bytes.map_or(Ok(()), |it| {
            self.folders.require_space(folder.unwrap_or("/tmp"), it)
        })
    }

    fn check(&self, effects: Effects) -> Outcome<Answer> {
        let mut lines = Vec::new();
        if self.stage.has_once || effects == Effects::Cancel {
            lines.push(format!("BindPaths={NEW_ONCE}:{ONCE}"));
        }
        if effects == Effects::SetDataAside {
            lines.push(format!(
                "TemporaryFileSystem=\"{}\":mode=777",
                self.folders.data.replace('%', "%%")
            ));
            lines.push("UnsetEnvironment=ETCD_WAL_DIR".to_owned());
        }
        self.run_server("--kvorum-check=json", lines)
    }

    /// Runs the server with `flag` and the new files, in a copy of its unit that also has these `lines`.
    fn run_server(&self, flag: &str, mut lines: Vec<String>) -> Outcome<Answer> {
        lines.push(format!(
            "BindReadOnlyPaths={VIEW}:{}",
            self.setup.directory.replace('%', "%%")
        ));
        Ok(Answer::Output(
            unit::run_in_copy(&self.future_unit()?, flag, &lines)?.1,
        ))
    }

    fn future_unit(&self) -> Outcome<String> {
        unit::future_text(
            &self.stage.drop_in,
            self.stage.settings_path,
            &format!("{FILES}/{MEMBER_SETTINGS}"),
        )
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        clean_up(&self.account, &self.is_paused);
    }
}

fn clean_up(account: &Account, is_paused: &AtomicBool) {
    stage::clear(account);
    if is_paused.load(Ordering::SeqCst)
        && let Err(error) = unit::systemctl(&["start", "--no-block"])
    {
        system::say(format!("warning: cannot start the member again: {error}"));
    }
}

fn lock_host() -> Outcome<File> {
    let (path, start) = (Path::new(STAGE).with_extension("lock"), Instant::now());
    let file = File::create(&path).map_err(failed("create", &path))?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(failed("lock", &path)(error)),
            Err(TryLockError::WouldBlock) if start.elapsed() < LOCK_TIMEOUT => {
                // A blocking lock has no time limit, so poll.
                std::thread::sleep(LOCK_RETRY_INTERVAL);
            }
            Err(TryLockError::WouldBlock) => {
                return Err(
                    "another deploy is running here, or two members have this host".to_owned(),
                );
            }
        }
    }
}
