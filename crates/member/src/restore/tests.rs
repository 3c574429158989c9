use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_proto::ids::MemberId;

use super::{
    Agreement, FinishedRestore, FormerData, PendingRestore, Proposal, RestoreAnswers, RestoreId,
    RestoreIdentity, RestoreRecord, RestoreReport, RestoreSettings, RestoreStage, RestoreStep,
    RestoreTerms, Restorer, Silence,
};
use crate::cluster::ClusterMember;
use crate::cluster::identity::cluster_id;
use crate::history::{HistoryId, HistoryStamp};

/// Long enough for a silent member to count as stopped.
const LATE: Duration = Duration::from_secs(60);

/// The restore of a file at `path`, with its checksum as `content`.
fn identity(path: &str, content: &str, deadline: &str) -> RestoreIdentity {
    let deadline = deadline.to_owned();
    let terms = RestoreTerms {
        deadline,
        ..RestoreTerms::default()
    };
    let mut identity = RestoreIdentity::new(path.as_bytes(), &terms);
    identity.add_content(content, &terms);
    identity
}

fn own_identity() -> RestoreIdentity {
    identity("/backup.db", "x", "")
}

fn history(number: u64) -> HistoryStamp {
    HistoryStamp::Known(HistoryId::from_random(number))
}

fn proposal(checksum: &str, nonce: u64) -> Proposal {
    Proposal {
        cluster: cluster_id([MemberId(1); 2]).0,
        checksum: checksum.to_owned(),
        snapshot_revision: 5,
        revision_min: 100 + nonce as i64,
        nonce,
    }
}

fn agreement() -> Agreement {
    Agreement {
        revision: 102,
        founders: [("a".to_owned(), 1), ("b".to_owned(), 2)].into(),
    }
}

/// A member that has read its source, and found no receipt.
fn restorer(name: &str, is_empty: bool, proposed: Option<Proposal>) -> Restorer {
    let mut restorer = new_restorer(name, is_empty, RestoreRecord::default());
    restorer.on_source(own_identity(), None);
    proposed.into_iter().for_each(|it| restorer.on_proposed(it));
    restorer
}

/// The member `name`, where `a` and `b` are the founders, and the old cluster also had `c`. Each name is also a URL.
fn new_restorer(name: &str, is_empty: bool, record: RestoreRecord) -> Restorer {
    let founder = |name: &str| {
        let mut member = ClusterMember::new(MemberId(1), vec![name.to_owned()], false);
        member.name = name.to_owned();
        member
    };
    let founders = ["a", "b"].map(founder).to_vec();
    let settings = RestoreSettings {
        identity: own_identity(),
        name: name.to_owned(),
        founders: if name == "joiner" {
            Vec::new()
        } else {
            founders
        },
        peer_urls: BTreeSet::new(),
        is_source_live: false,
    };
    let former = FormerData {
        is_empty,
        cluster: Some(7),
        history: history(1),
        peer_urls: ["b".to_owned(), "c".to_owned()].into(),
        ..FormerData::default()
    };
    Restorer::new(settings, former, record)
}

fn restoring(proposal: Proposal) -> RestoreReport {
    let mut report = RestoreReport {
        restoring: Some("b".to_owned()),
        ..RestoreReport::default()
    };
    report.record.pending = Some(PendingRestore {
        id: own_identity().id(),
        aliases: BTreeSet::new(),
        proposal,
        progress: None,
    });
    report
}

fn finished(history: HistoryStamp) -> RestoreReport {
    let mut report = RestoreReport {
        history,
        ..RestoreReport::default()
    };
    report.record.finished.push(FinishedRestore {
        id: own_identity().id(),
        aliases: BTreeSet::new(),
        agreement: Some(agreement()),
    });
    report
}

fn from_b(report: RestoreReport) -> RestoreAnswers {
    [("b".to_owned(), Ok(report))].into()
}

#[track_caller]
fn assert_waits(step: RestoreStep, words: &str) {
    assert!(
        matches!(&step, RestoreStep::Wait(reason) if reason.contains(words)),
        "{step:?}"
    );
}

#[test]
fn founders_agree_only_on_one_state_and_one_cluster() {
    let step = |answers| restorer("a", false, Some(proposal("x", 1))).next_step(&answers, LATE);
    let other_cluster = Proposal {
        cluster: 8,
        ..proposal("x", 2)
    };
    assert_eq!(
        step(from_b(restoring(proposal("x", 2)))),
        RestoreStep::Restore(agreement())
    );
    assert_waits(
        step(from_b(restoring(proposal("y", 2)))),
        "another snapshot",
    );
    assert_waits(
        step(from_b(restoring(other_cluster))),
        "another --initial-cluster",
    );
    assert_waits(
        step(from_b(RestoreReport::default())),
        "runs without this restore",
    );
    assert_waits(step(RestoreAnswers::new()), "b does not answer");
}

#[test]
fn proposal_for_other_founders_is_made_again() {
    let outdated = |nonce| Proposal {
        cluster: 8,
        ..proposal("x", nonce)
    };
    let step =
        restorer("a", false, Some(outdated(1))).next_step(&from_b(restoring(outdated(2))), LATE);
    assert_eq!(step, RestoreStep::Propose);
}

#[test]
fn former_member_that_still_runs_holds_the_restore_back_but_a_stranger_does_not() {
    for (cluster, must_wait) in [(None, true), (Some(7), true), (Some(9), false)] {
        let mut answers = from_b(restoring(proposal("x", 2)));
        let running = RestoreReport {
            cluster,
            ..RestoreReport::default()
        };
        answers.insert("c".to_owned(), Ok(running));
        let step = restorer("a", false, Some(proposal("x", 1))).next_step(&answers, LATE);
        assert_eq!(
            matches!(step, RestoreStep::Wait(_)),
            must_wait,
            "{cluster:?}"
        );
    }
}

#[test]
fn finished_restore_is_completed_joined_or_skipped() {
    let skip = RestoreStep::Skip(Some(agreement()));
    let cases = [
        ("a", false, Some(1), 2, RestoreStep::Restore(agreement())),
        ("a", false, Some(3), 2, skip.clone()),
        ("a", true, None, 2, skip.clone()),
        ("joiner", true, None, 2, skip.clone()),
        ("joiner", false, None, 1, skip),
        ("joiner", false, None, 2, RestoreStep::Rejoin(agreement())),
    ];
    for (name, is_empty, nonce, peers_history, expected) in cases {
        let mut restorer = restorer(name, is_empty, nonce.map(|it| proposal("x", it)));
        let step = restorer.next_step(&from_b(finished(history(peers_history))), LATE);
        assert_eq!(step, expected, "{name} {is_empty} {nonce:?}");
    }
}

#[test]
fn receipt_keeps_the_old_state_from_returning_after_all_disks_are_lost() {
    let nobody = RestoreAnswers::new();
    let step = |is_empty, receipt: Option<&str>| {
        let mut restorer = new_restorer("a", is_empty, RestoreRecord::default());
        assert_eq!(restorer.next_step(&nobody, LATE), RestoreStep::ReadSource);
        restorer.on_source(own_identity(), receipt.map(str::to_owned));
        restorer.next_step(&nobody, LATE)
    };
    assert_eq!(step(true, None), RestoreStep::Propose);
    assert_eq!(step(false, Some("used")), RestoreStep::Skip(None));
    assert!(
        matches!(step(true, Some("used")), RestoreStep::Blocked(it) if it.contains("runs; used; mount"))
    );
}

#[test]
fn old_member_that_the_list_leaves_out_holds_the_restore_back() {
    let with_c = |report: RestoreReport| {
        let mut answers = from_b(restoring(proposal("x", 2)));
        answers.insert("c".to_owned(), Ok(report));
        answers
    };
    let stopped = |name: &str, only_joins| RestoreReport {
        restoring: Some(name.to_owned()),
        only_joins,
        ..RestoreReport::default()
    };
    let step =
        |report| restorer("a", false, Some(proposal("x", 1))).next_step(&with_c(report), LATE);
    // Without `--name`, it is called like this member.
    for name in ["c", "a"] {
        assert_waits(step(stopped(name, false)), "is not in --initial-cluster");
    }
    // The second is a founder, under another name of its host.
    for report in [stopped("c", true), stopped("b", false)] {
        assert_eq!(step(report), RestoreStep::Restore(agreement()));
    }
    let mut restored_alone = finished(history(2));
    let other = &mut restored_alone.record.finished[0];
    other.id = RestoreId::of([]);
    other.agreement.as_mut().unwrap().founders = [("c".to_owned(), 9)].into();
    restored_alone.cluster = Some(9);
    assert_waits(step(restored_alone), "runs without this restore");
}

/// Guards against two clusters from members that restart at the same moment.
#[test]
fn unlisted_member_counts_as_stopped_only_after_some_seconds() {
    let (mut restorer, silent) = (
        restorer("a", false, Some(proposal("x", 1))),
        from_b(restoring(proposal("x", 2))),
    );
    let mut running = silent.clone();
    running.insert("c".to_owned(), Ok(RestoreReport::default()));
    let mut step = |answers, seconds| restorer.next_step(answers, Duration::from_secs(seconds));
    assert_waits(step(&silent, 1), "has stopped");
    assert_waits(step(&running, 20), "runs without this restore");
    assert_waits(step(&silent, 21), "has stopped");
    let (mut paused, cause, is_listening) = (silent.clone(), String::new(), true);
    paused.insert(
        "c".to_owned(),
        Err(Silence {
            cause,
            is_listening,
        }),
    );
    assert_waits(step(&paused, 30), "has not stopped");
    assert_waits(step(&silent, 31), "has stopped");
    assert_eq!(step(&silent, 40), RestoreStep::Restore(agreement()));
}

/// Guards against a second restore from a renamed source, once the founders are gone.
#[test]
fn member_that_follows_a_peer_remembers_the_content_without_reading_it() {
    let mut restorer = new_restorer("joiner", true, RestoreRecord::default());
    let mut settings = restorer.settings().clone();
    settings.identity = RestoreIdentity::new(b"/backup.db", &RestoreTerms::default());
    restorer = Restorer::new(
        settings,
        restorer.former().clone(),
        RestoreRecord::default(),
    );
    let mut peer = finished(history(2));
    peer.record.finished[0].aliases = own_identity().all();
    let step = restorer.next_step(&from_b(peer), LATE);
    assert_eq!(step, RestoreStep::Skip(Some(agreement())));
    assert_eq!(restorer.settings().identity.all(), own_identity().all());
}

#[test]
fn only_a_new_deadline_or_another_source_with_other_content_restores_again() {
    let mut record = RestoreRecord::default();
    let done = identity("/a", "x", "noon");
    let (id, aliases) = (done.id(), done.all());
    record.finished.push(FinishedRestore {
        id,
        aliases,
        agreement: None,
    });
    for (path, content, deadline, is_new) in [
        ("/a", "x", "noon", false),
        ("/a", "x", "", false),
        ("/a", "overwritten", "noon", false),
        ("/a", "overwritten", "", false),
        ("/renamed", "x", "noon", false),
        ("/renamed", "x", "", false),
        ("/a", "x", "night", true),
        ("/renamed", "x", "night", true),
        ("/b", "y", "noon", true),
        ("/b", "y", "", true),
    ] {
        let mut restorer = new_restorer("a", false, record.clone());
        restorer.on_source(identity(path, content, deadline), None);
        let expected = if is_new {
            RestoreStep::Propose
        } else {
            RestoreStep::Skip(None)
        };
        assert_eq!(
            restorer.next_step(&RestoreAnswers::new(), LATE),
            expected,
            "{path} {content} {deadline}"
        );
    }
}

/// Later releases must keep reading this text, and derive the same ID from the same settings.
#[test]
fn record_of_format_1_is_read() {
    let text = include_str!("../../testdata/restores-1.json");
    let record: RestoreRecord = serde_json::from_str(text).expect("a record");
    let (id, aliases) = (RestoreId::of([&b"/backup.db"[..]]), BTreeSet::new());
    assert_eq!(
        record.finished,
        [FinishedRestore {
            id,
            aliases,
            agreement: Some(agreement())
        }]
    );
    let settings = [&b"/backup.db"[..], b"", &[0; 8], b"noon"];
    assert_eq!(
        identity("/backup.db", "x", "noon").id(),
        RestoreId::of(settings)
    );
    let pending = record.pending.clone().expect("a pending restore");
    let expected = Proposal {
        cluster: 7,
        ..proposal("x", 1)
    };
    assert_eq!(pending.proposal, expected);
    assert_eq!(
        pending.progress,
        Some((agreement(), RestoreStage::SetAside))
    );
    assert_eq!(
        serde_json::to_string(&record).expect("JSON"),
        text.trim_end()
    );
}
