//! Every state of the disk with every setting.

use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use kvorum_proto::ids::{ClusterId, LogIndex, MemberId};
use kvorum_storage::wal::{RecoveredRaftState, WalMetadata};

use super::{added, answers, founder, founders, list, list_with, own_cluster, published, url};
use crate::admission::{AdmissionRecord, AdmissionStage, DataOrigin, JoinFlags};
use crate::checkpoint::OpenError;
use crate::cluster::{
    ClusterMember, ConfiguredMember, Membership, MembershipChange, PeerMemberList, Version,
};
use crate::core::tests::disk::MemoryDisk;
use crate::history::{HistoryFiles, HistoryId, HistoryRecord, HistoryStamp};
use crate::official::{V2DataPolicy, founding_stamp};
use crate::quota::Quota;
use crate::recovery::RecoveryToken;
use crate::repair::{Defect, RepairError};
use crate::rescue::ForceNewClusterError;
use crate::restore::{
    Agreement, FinishedRestore, PendingRestore, Proposal, RestoreIdentity, RestoreStage,
    RestoreTerms,
};
use crate::start::{
    Contents, Data, DiskFacts, ForceRecord, Launch, MemberData, MissingVolume, Neighbour,
    NeighbourStore, Preparation, Refusal, Start, StartSettings, Step,
};

const QUOTA_BYTES: u64 = 1_000_000;

type Named<T> = (&'static str, T);
type ChangeDisk = fn(&mut DiskFacts, &mut Contents);
type ChangeSettings = fn(&mut StartSettings);

const DISKS: &[Named<ChangeDisk>] = &[
    ("empty", |_, contents| lose_wal(contents, Data::Empty)),
    ("empty, data set aside", |disk, contents| {
        lose_wal(contents, Data::Empty);
        disk.earlier_data = Some("replaced-1".into());
    }),
    ("unfinished", |_, contents| {
        contents.data = Data::Unfinished(owner());
    }),
    ("unfinished, other IDs", |_, contents| {
        contents.data = Data::Unfinished(WalMetadata {
            node: MemberId(5),
            ..owner()
        });
    }),
    ("founding", |_, contents| {
        make_unused(contents, DataOrigin::Founding);
    }),
    ("founding, data set aside", |disk, contents| {
        make_unused(contents, DataOrigin::Founding);
        disk.earlier_data = Some("replaced-1".into());
    }),
    ("restored", |_, contents| {
        make_unused(contents, DataOrigin::Restored);
    }),
    ("used", |_, _| {}),
    ("used, alone", |_, contents| {
        member(contents).membership = membership(&[founder("b")]);
    }),
    ("used, learner", |_, contents| {
        member(contents).force_obstacle = Some(ForceNewClusterError::Learner(owner().node));
    }),
    ("etcd's", |_, contents| {
        (contents.has_etcd_database, contents.recovery_token) = (true, None);
    }),
    ("etcd's, swapped in", |disk, contents| {
        make_unused(contents, DataOrigin::Restored);
        (contents.has_etcd_database, contents.recovery_token) = (true, None);
        (contents.is_swapped, disk.is_copy) = (true, true);
    }),
    ("copy", |disk, _| disk.is_copy = true),
    ("removed", |disk, _| disk.is_removed = true),
    ("removed, then recovered", |disk, contents| {
        disk.is_removed = true;
        member(contents).membership = membership(&[founder("b")]);
    }),
    ("removed, force used", |disk, _| {
        (disk.is_removed, disk.force) = (true, ForceRecord::Used);
    }),
    ("force used", |disk, _| disk.force = ForceRecord::Used),
    ("force interrupted", |disk, _| {
        disk.force = ForceRecord::Unfinished;
    }),
    ("damage recorded", |disk, _| {
        disk.defect = Some(Defect::Damage);
    }),
    ("damage recorded too often", |disk, contents| {
        disk.defect = Some(Defect::Damage);
        contents.repair_obstacle = Some(Arc::new(RepairError::TooOften));
    }),
    ("diverged again", |disk, contents| {
        disk.defect = Some(Defect::Divergence(LogIndex(9)));
        contents.repair_obstacle = Some(Arc::new(RepairError::DivergedAgain));
    }),
    ("state damaged", |_, contents| damage_state(contents)),
    ("state damaged, no peers", |_, contents| {
        damage_state(contents);
        contents.repair_obstacle = Some(Arc::new(RepairError::NoPeers));
    }),
    ("repair received", |disk, contents| {
        damage_state(contents);
        disk.staged_repair = Some(true);
    }),
    ("WAL lost", |_, contents| {
        lose_wal(contents, Data::WalLost(no_wal()));
    }),
    ("only state left", |_, contents| {
        lose_wal(contents, Data::StateOnly(no_wal()));
    }),
    ("unusable", |_, contents| {
        (contents.data, contents.recovery_token) =
            (Data::Unusable(vec![Refusal::RestoredLogWithoutState]), None);
    }),
    ("admission stopped", |disk, _| {
        admit(
            disk,
            AdmissionStage::Stopped {
                reason: String::new(),
            },
        );
    }),
    ("admission stopped, restored", |disk, contents| {
        admit(
            disk,
            AdmissionStage::Stopped {
                reason: String::new(),
            },
        );
        make_unused(contents, DataOrigin::Restored);
    }),
    ("admission entered", |disk, _| {
        admit(disk, AdmissionStage::Entered { votes: true });
    }),
    ("admission entered, no WAL", |disk, contents| {
        admit(disk, AdmissionStage::Entered { votes: true });
        lose_wal(contents, Data::Empty);
        disk.earlier_data = Some("replaced-1".into());
    }),
    ("admission unreadable", |disk, _| {
        disk.admission = Err(Refusal::admission_files(
            "member".as_ref(),
            io::Error::other(""),
        ));
    }),
    ("restore proposed", |disk, _| propose(disk, None)),
    ("restore agreed", |disk, _| {
        propose(disk, Some(RestoreStage::Agreed));
    }),
    ("restore staged", |disk, _| {
        propose(disk, Some(RestoreStage::Staged));
    }),
    ("restore finished", |disk, _| {
        let (id, aliases) = (restore("soon").id(), restore("soon").all());
        let finished = FinishedRestore {
            id,
            aliases,
            agreement: None,
        };
        disk.restores.as_mut().unwrap().finished.push(finished);
        disk.earlier_data = Some("restores".into());
    }),
    ("restores unreadable", |disk, _| {
        disk.restores = Err(Refusal::RestoreRecord(Arc::new(io::Error::other(""))));
    }),
];

const SETTINGS: &[Named<ChangeSettings>] = &[
    ("plain", |_| {}),
    ("existing", |it| it.is_cluster_existing = true),
    ("join", |it| (it.member.joins, it.join.joins) = (true, true)),
    ("replace", |it| it.join.replaces_lost = true),
    ("no repair", |it| it.repairs = false),
    ("force", |it| it.forces_new_cluster = true),
    ("token", |it| {
        it.recovery_token = Some(token().to_string().to_uppercase());
    }),
    ("old token", |it| it.recovery_token = Some("r0".to_owned())),
    ("restore", |it| it.restore = Some(restore("soon"))),
    ("no deadline", |it| it.restore = Some(restore(""))),
    ("new deadline", |it| it.restore = Some(restore("later"))),
];

fn peer_lists() -> Vec<Named<Vec<PeerMemberList>>> {
    let alone = list(ClusterId(7), &[published(added(1, "localhost"))]);
    vec![
        ("no peer answers", Vec::new()),
        (
            "the peers are founding",
            vec![list(own_cluster(), &founders())],
        ),
        (
            "the cluster waits for this founder",
            vec![list_with(founder("b"))],
        ),
        (
            "the cluster has seen this member start",
            vec![list_with(published(founder("b")))],
        ),
        (
            "the cluster expects a new member here",
            vec![list_with(added(9, "b"))],
        ),
        ("a founder runs as a cluster of one", vec![alone]),
    ]
}

fn owner() -> WalMetadata {
    WalMetadata {
        node: founder("b").id(),
        cluster: own_cluster(),
    }
}

fn history() -> HistoryRecord {
    HistoryRecord::new(
        owner(),
        HistoryStamp::Known(HistoryId::before_first_request(0)),
    )
}

fn token() -> RecoveryToken {
    let log = RecoveredRaftState {
        metadata: owner(),
        hard_state: kvorum_proto::raftpb::HardState::default(),
        snapshot: kvorum_proto::walpb::Snapshot::default(),
        entries: Vec::new(),
    };
    RecoveryToken::of(&log, &history())
}

fn restore(deadline: &str) -> RestoreIdentity {
    let deadline = deadline.to_owned();
    RestoreIdentity::new(
        b"backup.db",
        &RestoreTerms {
            deadline,
            ..RestoreTerms::default()
        },
    )
}

fn membership(members: &[ClusterMember]) -> Membership {
    let mut membership = Membership::new();
    for member in members {
        membership.apply(MembershipChange::Add(member.clone()));
    }
    membership
}

fn member(contents: &mut Contents) -> &mut MemberData {
    match &mut contents.data {
        Data::Member(member) => member,
        data => panic!("{data:?}"),
    }
}

fn make_unused(contents: &mut Contents, origin: DataOrigin) {
    let member = member(contents);
    (member.origin, member.history.stamp) = (origin, founding_stamp());
    // A plan gives no token for a member without data.
    contents
        .recovery_token
        .take_if(|_| origin == DataOrigin::Founding);
}

fn no_wal() -> Refusal {
    Refusal::StateWithoutLog {
        directory: String::new(),
        wal: String::new(),
    }
}

fn lose_wal(contents: &mut Contents, data: Data) {
    *contents = Contents {
        data,
        missing_wal: Some("wal".into()),
        ..Contents::default()
    };
}

fn damage_state(contents: &mut Contents) {
    let damage = OpenError::NoCheckpoint {
        directory: String::new(),
        first: 9,
    };
    contents.data = Data::StateDamaged(Arc::new(damage.into()));
}

fn admit(disk: &mut DiskFacts, stage: AdmissionStage) {
    disk.admission = Ok(Some(AdmissionRecord {
        cluster: own_cluster().0,
        members: founders(),
        stage,
    }));
}

fn propose(disk: &mut DiskFacts, stage: Option<RestoreStage>) {
    let agreement = Agreement {
        revision: 9,
        founders: [].into(),
    };
    disk.restores.as_mut().unwrap().pending = Some(PendingRestore {
        id: restore("soon").id(),
        aliases: restore("soon").all(),
        proposal: Proposal {
            cluster: own_cluster().0,
            checksum: String::new(),
            snapshot_revision: 1,
            revision_min: 9,
            nonce: 1,
        },
        progress: stage.map(|stage| (agreement, stage)),
    });
}

/// Plans a start as the check does. Returns the facts at its beginning, and all steps but those that only read or ask.
fn plan(
    disk: ChangeDisk,
    settings: &[ChangeSettings],
    lists: &[PeerMemberList],
) -> (DiskFacts, Vec<Step>) {
    plan_beside_backup(disk, settings, lists, None)
}

/// With `later_lists`, the backup has the cluster's data, and these are the peers' answers to the second question.
fn plan_beside_backup(
    disk: ChangeDisk,
    settings: &[ChangeSettings],
    lists: &[PeerMemberList],
    later_lists: Option<&[PeerMemberList]>,
) -> (DiskFacts, Vec<Step>) {
    plan_beside(
        disk,
        settings,
        (lists, later_lists),
        &[neighbour(7, true, 0)],
    )
}

/// The member `a`, which runs this minor release and has twice the quota.
fn neighbour(minor: u64, is_kvorum: bool, stored_bytes: u64) -> Neighbour {
    let quota = Quota::Bytes(2 * QUOTA_BYTES);
    Neighbour {
        url: url("a"),
        server: Version::v3(minor),
        cluster: Some(Version::v3(minor)),
        is_kvorum,
        store: Some(NeighbourStore {
            stored_bytes,
            quota,
        }),
    }
}

fn plan_beside(
    disk: ChangeDisk,
    settings: &[ChangeSettings],
    (lists, later_lists): (&[PeerMemberList], Option<&[PeerMemberList]>),
    neighbours: &[Neighbour],
) -> (DiskFacts, Vec<Step>) {
    let others = [url("a"), url("c")];
    let mut flags = StartSettings {
        member: ConfiguredMember {
            name: "b".to_owned(),
            peer_urls: vec![url("b")],
            founder_urls: others.clone().into(),
            joins: false,
        },
        peer_urls: others.into(),
        discovers_peers: false,
        is_cluster_existing: false,
        join: JoinFlags::default(),
        forces_new_cluster: false,
        repairs: true,
        quota: Quota::Bytes(QUOTA_BYTES),
        learners_max: 1,
        recovery_token: None,
        restore: None,
        v2: V2DataPolicy::Refuse,
        has_db_marker: false,
        missing_volumes: Vec::new(),
    };
    settings.iter().for_each(|change| change(&mut flags));
    let files = HistoryFiles {
        vfs: MemoryDisk::default(),
        member: "/member".into(),
        wal: "/wal".into(),
    };
    let mut start = Start::new(files, flags).unwrap();
    let mut contents = Contents {
        data: Data::Member(Box::new(MemberData {
            history: history(),
            origin: DataOrigin::Cluster,
            membership: membership(&founders()),
            force_obstacle: None,
        })),
        recovery_token: Some(token()),
        ..Contents::default()
    };
    disk(&mut start.disk, &mut contents);
    let facts = DiskFacts {
        contents: Some(contents.clone()),
        ..start.disk.clone()
    };
    let (mut contents, mut steps) = (Some(contents), Vec::new());
    loop {
        assert!(
            steps.len() < 6,
            "the planner must come to an end: {steps:?}"
        );
        match start.next_step() {
            Step::ReadData => {
                start.disk.contents = Some(contents.take().expect("the data is read once"));
            }
            Step::AskPeers(_) => {
                assert!(
                    start.answers.peers.replace(answers(lists)).is_none(),
                    "the peers are asked once"
                );
            }
            Step::AskNeighbours(_) => {
                let earlier = start.answers.neighbours.replace(neighbours.to_vec());
                assert!(earlier.is_none(), "the neighbours are asked once");
            }
            Step::AskBackup(founder) => {
                assert!(start.answers.backup.is_none(), "the backup is asked once");
                let chain = later_lists.map(|_| "chain".to_owned());
                if start.on_backup_listed(&founder, chain).is_some() {
                    start.add_lists(answers(later_lists.unwrap()));
                }
            }
            step @ Step::Prepare(preparation) if start.assume(preparation) => steps.push(step),
            step => {
                steps.push(step);
                return (facts, steps);
            }
        }
    }
}

fn name(step: &Step) -> String {
    let text = match step {
        Step::Prepare(preparation) => format!("{preparation:?}"),
        Step::Launch(launch) => format!("{launch:?}"),
        Step::Refuse(Refusal::Harm(harm)) => format!("!{harm:?}"),
        Step::Refuse(refusal) => format!("!{refusal:?}"),
        Step::Apply {
            is_empty: false, ..
        } => "Replace".to_owned(),
        step => format!("{step:?}"),
    };
    text.split([' ', '(']).next().unwrap().to_owned()
}

/// One line for each disk, with the settings that lead elsewhere than `plain`. The answers of the peers add a line where
/// they change something.
fn render() -> String {
    let mut text = String::new();
    for (disk_name, disk) in DISKS {
        let row = |lists: &[PeerMemberList]| {
            let outcome =
                |change| Vec::from_iter(plan(*disk, &[change], lists).1.iter().map(name)).join("+");
            let plain = outcome(SETTINGS[0].1);
            let cells = SETTINGS
                .iter()
                .map(|(name, change)| (name, outcome(*change)));
            let others = cells
                .filter(|(_, it)| *it != plain)
                .map(|(name, it)| format!("; {name}: {it}"));
            plain.clone() + &others.collect::<String>()
        };
        writeln!(text, "{disk_name}: {}", row(&[])).unwrap();
        for (peers, lists) in peer_lists() {
            if row(&lists) != row(&[]) {
                writeln!(text, "    if {peers}: {}", row(&lists)).unwrap();
            }
        }
    }
    text
}

#[test]
fn each_disk_with_each_setting_starts_as_the_table_says() {
    let (found, expected) = (render(), include_str!("../../../testdata/start.txt"));
    assert!(found == expected, "testdata/start.txt should be:\n{found}");
}

#[test]
fn only_a_newcomer_that_would_do_harm_is_refused() {
    let all_neighbours = [
        vec![],
        vec![neighbour(4, false, 0)],
        vec![neighbour(5, false, 0)],
        vec![neighbour(8, false, 0)],
        vec![neighbour(7, true, QUOTA_BYTES)],
        vec![neighbour(7, true, 2 * QUOTA_BYTES)],
    ];
    let existing: ChangeSettings = |it| it.is_cluster_existing = true;
    let trial: ChangeSettings = |it| it.join.serves_as_learner = true;
    let no_learners: ChangeSettings = |it| it.learners_max = 0;
    let force: ChangeSettings = |it| it.forces_new_cluster = true;
    let voter = [list_with(added(9, "b"))];
    let learner = [list_with(ClusterMember::new(
        MemberId(9),
        vec![url("b")],
        true,
    ))];
    let waiting = [list_with(founder("b"))];
    let check =
        |disk: &str, settings: &[ChangeSettings], lists: &[PeerMemberList], expected: &str| {
            let change = DISKS.iter().find(|it| it.0 == disk).unwrap().1;
            let outcomes = all_neighbours.iter().map(|neighbours| {
                let steps = plan_beside(change, settings, (lists, None), neighbours).1;
                name(&steps[0])
            });
            assert_eq!(Vec::from_iter(outcomes).join(" "), expected, "{disk}");
        };
    // The columns: nobody answers; etcd 3.4, 3.5 and 3.8; a store beyond this member's quota, and beyond all quotas.
    #[rustfmt::skip]
    let rows: [(_, &[ChangeSettings], &[PeerMemberList], _); 10] = [
        ("empty", &[existing], &voter, "!Incompatible !OldRelease Join !Incompatible !QuotaBelowStore Join"),
        ("empty", &[existing], &learner, "!Incompatible !OldRelease Join !Incompatible !QuotaBelowStore Join"),
        ("empty", &[existing, trial], &voter, "!Incompatible !OldRelease !TrialVotes !Incompatible !QuotaBelowStore Join"),
        ("empty", &[existing, trial], &learner, "!Incompatible !OldRelease Join !Incompatible Join Join"),
        ("empty", &[existing, no_learners], &learner, "!Incompatible !OldRelease !TooManyLearners !Incompatible !QuotaBelowStore Join"),
        ("empty", &[], &waiting, "Found !OldRelease Found !Incompatible !QuotaBelowStore Found"),
        ("empty", &[], &[], "Found Found Found Found Found Found"),
        ("etcd's", &[trial], &[], "TakeOver !OldRelease TakeOver TakeOver TakeOver TakeOver"),
        ("etcd's", &[force], &[], "TakeOver TakeOver TakeOver TakeOver TakeOver TakeOver"),
        ("used", &[trial], &[], "Restart Restart Restart Restart Restart Restart"),
    ];
    // Unlike a replica, a trial may be promoted by a controller.
    let full_etcd = [neighbour(7, false, QUOTA_BYTES)];
    let empty = DISKS.iter().find(|it| it.0 == "empty").unwrap().1;
    let steps = plan_beside(empty, &[existing, trial], (&learner, None), &full_etcd).1;
    assert_eq!(name(&steps[0]), "!QuotaBelowStore");
    for (disk, settings, lists, expected) in rows {
        check(disk, settings, lists, expected);
    }
}

#[test]
fn learner_founds_no_cluster_of_its_own() {
    let learner: ChangeSettings = |it| it.join.serves_as_learner = true;
    let alone: ChangeSettings = |it| it.peer_urls.clear();
    let rows: [(_, &[ChangeSettings], _); 4] = [
        ("empty", &[learner, alone], "!LearnerAlone"),
        ("empty", &[alone], "Found"),
        ("empty", &[learner], "Found"),
        ("used", &[learner, alone], "Restart"),
    ];
    for (disk, settings, expected) in rows {
        let change = DISKS.iter().find(|it| it.0 == disk).unwrap().1;
        assert_eq!(name(&plan(change, settings, &[]).1[0]), expected);
    }
}

#[test]
fn backup_with_data_stops_only_the_founding_of_an_empty_cluster() {
    let names = |steps: Vec<Step>| Vec::from_iter(steps.iter().map(name)).join("+");
    let mut refusals = 0;
    for (peers, lists) in peer_lists() {
        for ((disk, change), (setting, set)) in DISKS
            .iter()
            .flat_map(|it| SETTINGS.iter().map(move |set| (it, set)))
        {
            let mut steps = plan(*change, &[*set], &lists).1;
            // The cluster that waits for a late founder has the data itself.
            if let Some(
                last @ (Step::Launch(Launch::Found(_)) | Step::Refuse(Refusal::OtherFirstStart)),
            ) = steps.last_mut()
                && peers != "the cluster waits for this founder"
            {
                *last = Step::Refuse(Refusal::DataInBackup(String::new()));
            }
            let expected = names(steps);
            let found = names(plan_beside_backup(*change, &[*set], &lists, Some(&lists)).1);
            assert_eq!(found, expected, "{disk} with {setting}, if {peers}");
            refusals += usize::from(found.ends_with("!DataInBackup"));
        }
    }
    assert!(refusals > 10, "{refusals}");
}

#[test]
fn missing_volume_stops_every_start_unless_its_entry_may_be_outdated() {
    fn lack(
        settings: &mut StartSettings,
        [is_attached, has_data_beneath, is_in_container]: [bool; 3],
    ) {
        settings.missing_volumes.push(MissingVolume {
            description: String::new(),
            is_attached,
            has_data_beneath,
            is_in_container,
        });
    }
    let volumes: [(&str, ChangeSettings, bool); 6] = [
        ("bare", |it| lack(it, [false, false, false]), true),
        (
            "attached, old copy beneath",
            |it| lack(it, [true, true, false]),
            true,
        ),
        (
            "attached to a container",
            |it| lack(it, [true, false, true]),
            true,
        ),
        (
            "gone, data beneath",
            |it| lack(it, [false, true, false]),
            false,
        ),
        (
            "listed by an image",
            |it| lack(it, [false, false, true]),
            false,
        ),
        (
            "one gone, one bare",
            |it| {
                lack(it, [false, true, false]);
                lack(it, [false, false, false]);
            },
            true,
        ),
    ];
    for (volume, lack, is_refused) in volumes {
        for (disk, change) in DISKS {
            for (setting, set) in SETTINGS {
                let names = |settings: &[_]| {
                    Vec::from_iter(plan(*change, settings, &[]).1.iter().map(name))
                };
                let expected = match is_refused {
                    true => vec!["!MissingVolume".to_owned()],
                    false => names(&[*set]),
                };
                assert_eq!(
                    names(&[*set, lack]),
                    expected,
                    "{volume}: {disk} with {setting}"
                );
            }
        }
    }
}

/// Of three founders that start together, two may have uploaded a base by the time that the third lists the backup.
#[test]
fn founder_is_not_refused_for_a_chain_that_its_peers_have_just_begun() {
    let running = [list_with(founder("b"))];
    let (_, steps) = plan_beside_backup(DISKS[0].1, &[], &[], Some(&running));
    assert!(
        matches!(steps[..], [Step::Launch(Launch::Found(_))]),
        "{steps:?}"
    );
}

#[test]
fn removed_member_applies_only_with_a_new_rejoin_key() {
    let outcome = |change: ChangeSettings| {
        let (_, steps) = plan(
            |disk, _| disk.is_removed = true,
            &[SETTINGS[2].1, change],
            &[],
        );
        Vec::from_iter(steps.iter().map(name)).join("+")
    };
    assert_eq!(outcome(|_| {}), "!Removed");
    assert_eq!(
        outcome(|it| it.join.has_new_key = true),
        "BeginAdmission+Replace"
    );
}

#[test]
fn no_combination_of_settings_breaks_an_invariant() {
    for chosen in 0..1 << (SETTINGS.len() - 1) {
        let settings = SETTINGS[1..]
            .iter()
            .enumerate()
            .filter(|(at, _)| chosen >> at & 1 == 1);
        let (names, settings): (Vec<_>, Vec<_>) = settings.map(|(_, it)| *it).unzip();
        for (peers, lists) in peer_lists() {
            for (disk, change) in DISKS {
                let (facts, steps) = plan(*change, &settings, &lists);
                assert!(
                    is_safe(&facts, &steps, peers),
                    "{disk} with {names:?}, if {peers}: {steps:?}"
                );
            }
        }
    }
}

fn is_safe(facts: &DiskFacts, steps: &[Step], peers: &str) -> bool {
    let contents = facts.contents.as_ref().unwrap();
    let is_blank = matches!(contents.data, Data::Empty | Data::Unfinished(_));
    let origin = match &contents.data {
        Data::Member(member) => Some(member.origin),
        _ => None,
    };
    steps.iter().all(|step| match step {
        Step::Launch(Launch::Found(_)) => is_blank && facts.earlier_data.is_none(),
        Step::Launch(Launch::Force) if facts.force == ForceRecord::Used => false,
        Step::Launch(Launch::Restart) if facts.is_removed => {
            matches!(&contents.data, Data::Member(it) if it.membership.members().count() == 1)
        }
        Step::Launch(Launch::Restart | Launch::Force) | Step::Recover => {
            let is_founding_again =
                origin == Some(DataOrigin::Founding) && facts.earlier_data.is_some();
            origin.is_some() && (!facts.is_copy || contents.is_swapped) && !is_founding_again
        }
        Step::Apply { .. } => origin != Some(DataOrigin::Restored),
        Step::Prepare(Preparation::SetDataAside) => {
            origin.is_none_or(|it| it == DataOrigin::Founding) && peers != "no peer answers"
        }
        _ => true,
    })
}
