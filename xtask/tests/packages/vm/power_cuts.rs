//! Power cuts that lose the page cache and a part of the disks' caches.
//!
//! Each test takes over etcd's data, writes, compacts and restores, with a power cut in each of these phases. Two facts
//! prove that a cut fell into its phase. The disk stalls only after it has been sent the values that the phase writes,
//! so the phase had begun. And the files on the disk show afterwards that it had not ended.

use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use kvorum_e2e::rng::TestRng;
use kvorum_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, RangeRequest, RangeResponse,
};

use super::disk::{FileSystem, Mode};
use super::etcd_data::{HISTORY_FILLER, LIVE_FILLER};
use super::ledger::{self, ALL_KEYS, Ledger};
use super::load::{self, Load};
use super::members::Members;
use super::wait::wait_until;

/// With this, checkpoints are written during the load too.
const FLAGS: &str = "--snapshot-count=50";
const WRITES_BEFORE_CUT: usize = 150;

// A phase makes more flushes than this after its first value, on both file systems.
const TAKEOVER_FLUSHES: u64 = 10;
const MERGE_FLUSHES: u64 = 3;
const RESTORE_FLUSHES: u64 = 20;

/// Peers would repair a damaged checkpoint, and so hide that it was not written safely.
const NOTHING_WAS_DAMAGED: &str =
    "if find $disk/data -name '*damage*' -o -name '*diverged*' | grep .; then exit 1; fi";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    SingleMember,
    OneOfThree,
    AllThree,
}

struct Scenario {
    members: Members,
    victims: Vec<usize>,
    /// The writes that the members must have.
    ledger: Ledger,
    rng: TestRng,
}

impl Scenario {
    fn run(
        file_system: FileSystem,
        victims: Victims,
        steps: fn(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let seed = match std::env::var("KVORUM_E2E_SEED") {
            Ok(seed) => seed.parse()?,
            Err(_) => UNIX_EPOCH.elapsed()?.as_micros() as u64,
        };
        eprintln!("KVORUM_E2E_SEED={seed}");
        let mut rng = TestRng::new(seed);
        let (count, victims) = match victims {
            Victims::SingleMember => (1, vec![0]),
            Victims::OneOfThree => (3, vec![rng.pick(&[0, 1, 2])]),
            Victims::AllThree => (3, vec![0, 1, 2]),
        };
        let Some(members) = Members::new_or_skip(file_system, count)? else {
            return Ok(());
        };
        let mut scenario = Self {
            ledger: members.etcd.writes.fork(),
            members,
            victims,
            rng,
        };
        let outcome = steps(&mut scenario);
        scenario.members.guest.explain(outcome)
    }

    fn cut_in_each_phase(&mut self) -> Result<()> {
        self.members.flags = FLAGS.to_owned();
        self.cut_during_takeover().context("takeover")?;
        self.cut_during_load().context("load")?;
        self.cut_during_compaction().context("compaction")?;
        self.cut_during_restore().context("restore")
    }

    fn cut_during_takeover(&mut self) -> Result<()> {
        self.stall_after(LIVE_FILLER, TAKEOVER_FLUSHES);
        self.members.start(&self.members.all())?;
        self.wait_for_stalls(self.victims.len())?;
        self.cut_power("the takeover", None)?;
        let etcd_database_is_there = "test -s $disk/data/member/snap/db";
        self.require_unfinished(etcd_database_is_there)?;
        self.restart_and_verify()?;
        self.wait_until_finished(etcd_database_is_there)
    }

    fn cut_during_load(&mut self) -> Result<()> {
        let load = Load::start(&self.ledger, self.members.ports());
        load.wait_for_writes(WRITES_BEFORE_CUT)?;
        // The flush of a put never ends. Once that holds for a majority, the last disk may get no further put.
        self.stall_after(load::FILLER, 1);
        self.wait_for_stalls(self.victims.len() / 2 + 1)?;
        self.cut_power("the load", Some(load))?;
        self.restart_and_verify()
    }

    fn cut_during_compaction(&mut self) -> Result<()> {
        let port = self.members.ports()[0];
        let revision = ledger::revision(port)?;
        let load = Load::start(&self.ledger, self.members.ports());
        load.wait_for_writes(WRITES_BEFORE_CUT / 3)?;
        self.stall_after(LIVE_FILLER, MERGE_FLUSHES);
        let physical = false;
        let compaction = CompactionRequest { revision, physical };
        // The disk may stall before the reply is sent. A merge shows just as well that the compaction was committed.
        let _ = ledger::call::<CompactionResponse>(port, "Compact", &compaction);
        self.wait_for_stalls(self.victims.len())?;
        self.cut_power("the compaction", Some(load))?;
        let history = char::from(HISTORY_FILLER).to_string().repeat(64);
        let history_is_there = format!("grep -qF {history} $disk/data/member/state/*.seg");
        self.require_unfinished(&history_is_there)?;
        self.restart_and_verify()?;
        self.verify_compacted(revision)?;
        // Only a checkpoint removes the merged segments.
        let _load = Load::start(&self.ledger, self.members.ports());
        self.wait_until_finished(&history_is_there)
    }

    fn cut_during_restore(&mut self) -> Result<()> {
        let port = self.members.ports()[0];
        let old_revision = ledger::revision(port)?;
        self.members.stop()?;
        self.members.flags = format!("{FLAGS} --kvorum-restore=$disk/backup.db");
        self.ledger = self.members.etcd.writes.fork();
        self.stall_after(LIVE_FILLER, RESTORE_FLUSHES);
        self.members.start(&self.members.all())?;
        self.wait_for_stalls(self.victims.len())?;
        self.cut_power("the restore", None)?;
        let restore_is_pending = r#"grep -qF '"progress":[' $disk/data/member/restores"#;
        self.require_unfinished(restore_is_pending)?;
        self.restart_and_verify()?;
        self.wait_until_finished(restore_is_pending)?;
        for &port in self.members.ports() {
            let later_keys = ledger::list(port, "/load/")?.count;
            ensure!(later_keys == 0, "{later_keys} keys outlasted the restore");
        }
        self.verify_compacted(old_revision)?;
        Load::start(&self.ledger, self.members.ports()).wait_for_writes(10)
    }

    /// Shows that these tests notice a loss.
    fn lose_writes_without_fsync(&mut self) -> Result<()> {
        self.members.start(&self.victims)?;
        self.members.wait_until_all_serve()?;
        self.members.stop()?;
        self.members.flags = "--unsafe-no-fsync".to_owned();
        self.members.start(&self.victims)?;
        let load = Load::start(&self.ledger, self.members.ports());
        load.wait_for_writes(WRITES_BEFORE_CUT)?;
        self.cut_power("the load", Some(load))?;
        self.members.start(&self.victims)?;
        self.members.wait_until_all_serve()?;
        let port = self.members.ports()[0];
        let (lost, all) = (self.ledger.count_lost(port, ALL_KEYS)?, self.ledger.count());
        let result = format!("{lost} of {all} acknowledged writes are lost");
        self.members.guest.note(&result);
        ensure!(lost > 0, result);
        self.members.etcd.writes.verify(port, ALL_KEYS)
    }

    /// Makes each victim's disk stall at one of the first `flushes` after it has been sent a value full of `marker`.
    fn stall_after(&mut self, marker: u8, flushes: u64) {
        for &victim in &self.victims {
            let flushes = self.rng.random_below(flushes);
            self.members.disks[victim].set_mode(Mode::Watching { marker, flushes });
        }
    }

    fn wait_for_stalls(&self, count: usize) -> Result<()> {
        wait_until("the disks have stalled in this phase", || {
            let disks = self.members.disks.iter();
            let stalled = disks.filter(|it| it.mode() == Mode::Stalled).count();
            ensure!(stalled >= count, "{stalled} of {count} disks have stalled");
            Ok(())
        })
    }

    /// Cuts the power, stops the load, and brings the disks back.
    fn cut_power(&mut self, phase: &str, load: Option<Load>) -> Result<()> {
        let blocks = self.members.cut_power(&self.victims, &mut self.rng)?;
        let event = format!("power cut during {phase}: {blocks} cached blocks are lost");
        self.members.guest.note(&event);
        drop(load);
        self.members.restore_power(&self.victims)
    }

    fn require_unfinished(&self, proof: &str) -> Result<()> {
        let outcome = self.members.run_for(&self.victims, proof);
        outcome.context("the phase had ended before the power cut")
    }

    /// This also shows that `proof` tells an unfinished phase from a finished one.
    fn wait_until_finished(&self, proof: &str) -> Result<()> {
        let script = format!("if {proof}; then exit 1; fi");
        wait_until("the phase has ended", || {
            self.members.run_for(&self.victims, &script)
        })
    }

    fn restart_and_verify(&self) -> Result<()> {
        self.members.start(&self.victims)?;
        self.members.wait_until_all_serve()?;
        for &port in self.members.ports() {
            // An election can fail a read, but a read that succeeds must be right.
            let count_lost = || self.ledger.count_lost(port, ALL_KEYS);
            let lost = wait_until("a member lists its keys", count_lost)?;
            ensure!(lost == 0, "{lost} acknowledged writes are lost");
        }
        let all = self.members.all();
        self.members.run_for(&all, NOTHING_WAS_DAMAGED)?;
        let event = format!("each member has all {} writes", self.ledger.count());
        self.members.guest.note(&event);
        Ok(())
    }

    fn verify_compacted(&self, revision: i64) -> Result<()> {
        let read = RangeRequest {
            key: ALL_KEYS.into(),
            revision: revision - 1,
            serializable: true,
            ..RangeRequest::default()
        };
        for &port in self.members.ports() {
            let reply = ledger::call::<RangeResponse>(port, "Range", &read);
            let is_compacted = |error: &anyhow::Error| error.to_string().contains("compacted");
            ensure!(
                reply.as_ref().is_err_and(is_compacted),
                "the history before revision {revision} is not compacted: {reply:?}"
            );
        }
        Ok(())
    }
}

macro_rules! on_file_system {
    ($module:ident, $file_system:expr) => {
        mod $module {
            use super::{FileSystem, Result, Scenario, Victims};

            #[test]
            fn single_member_loses_nothing() -> Result<()> {
                Scenario::run(
                    $file_system,
                    Victims::SingleMember,
                    Scenario::cut_in_each_phase,
                )
            }

            #[test]
            fn one_of_three_members_loses_nothing() -> Result<()> {
                Scenario::run(
                    $file_system,
                    Victims::OneOfThree,
                    Scenario::cut_in_each_phase,
                )
            }

            #[test]
            fn three_members_at_once_lose_nothing() -> Result<()> {
                Scenario::run($file_system, Victims::AllThree, Scenario::cut_in_each_phase)
            }

            #[test]
            fn member_without_fsync_loses_writes() -> Result<()> {
                Scenario::run(
                    $file_system,
                    Victims::SingleMember,
                    Scenario::lose_writes_without_fsync,
                )
            }
        }
    };
}

on_file_system!(ext4, FileSystem::Ext4);
on_file_system!(xfs, FileSystem::Xfs);
