use std::collections::BTreeSet;

use kvorum_proto::ids::MemberId;

use super::{
    Agreement, FinishedRestore, FormerData, PendingRestore, Proposal, RestoreAnswers, RestoreId,
    RestoreRecord, RestoreReport, RestoreSettings, RestoreStage, RestoreStep, Restorer,
};
use crate::cluster::ClusterMember;
use crate::cluster::identity::cluster_id;
use crate::history::{HistoryId, HistoryStamp};

fn id() -> RestoreId {
    RestoreId::of([&b"/backup.db"[..]])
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

/// The member `name`, where `a` and `b` are the founders. Each name is also a URL.
fn restorer(name: &str, is_empty: bool, proposed: Option<Proposal>) -> Restorer {
    let founder = |name: &str| {
        let mut member = ClusterMember::new(MemberId(1), vec![name.to_owned()], false);
        member.name = name.to_owned();
        member
    };
    let founders = ["a", "b"].map(founder).to_vec();
    let settings = RestoreSettings {
        id: id(),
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
        ..FormerData::default()
    };
    let mut restorer = Restorer::new(settings, former, None);
    proposed.into_iter().for_each(|it| restorer.on_proposed(it));
    restorer
}

fn restoring(proposal: Proposal) -> RestoreReport {
    let mut report = RestoreReport {
        restoring: Some("b".to_owned()),
        ..RestoreReport::default()
    };
    report.record.pending = Some(PendingRestore {
        id: id(),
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
        id: id(),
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
    let step = |answers| restorer("a", false, Some(proposal("x", 1))).next_step(&answers);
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
    let step = restorer("a", false, Some(outdated(1))).next_step(&from_b(restoring(outdated(2))));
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
        let step = restorer("a", false, Some(proposal("x", 1))).next_step(&answers);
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
        let step = restorer.next_step(&from_b(finished(history(peers_history))));
        assert_eq!(step, expected, "{name} {is_empty} {nonce:?}");
    }
}

#[test]
fn receipt_keeps_the_old_state_from_returning_after_all_disks_are_lost() {
    let nobody = RestoreAnswers::new();
    let step = |is_empty, receipt: Option<&str>| {
        let mut restorer = restorer("a", is_empty, None);
        assert_eq!(restorer.next_step(&nobody), RestoreStep::LookForReceipt);
        restorer.on_receipt(receipt.map(str::to_owned));
        restorer.next_step(&nobody)
    };
    assert_eq!(step(true, None), RestoreStep::Propose);
    assert_eq!(step(false, Some("used")), RestoreStep::Skip(None));
    assert_waits(
        step(true, Some("used")),
        "none of the members in its settings runs; used",
    );
}

/// Later releases must keep reading this text, and derive the same ID from the same settings.
#[test]
fn record_of_format_1_is_read() {
    let text = include_str!("../../testdata/restores-1.json");
    let record: RestoreRecord = serde_json::from_str(text).expect("a record");
    assert_eq!(record.finished, finished(history(1)).record.finished);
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
