//! etcd 3.5.1 keeps the true membership only in its v2 store and its log.

use kvorum_e2e::peers::ServerUnderTest::{Kvorum, Official351, Official3423};

use crate::switching::releases::TIMEOUT;
use crate::switching::scenario::Scenario;

#[test]
fn takeover_from_3_5_1_keeps_updated_urls_and_promotions() {
    // The changes are in the log, or in a `.snap` file.
    for snapshot_count in [100_000, 2] {
        let Some(mut scenario) = Scenario::start(Official351, snapshot_count) else {
            return;
        };
        scenario.change_peer_url(1);
        scenario.add_member(Official351, true);
        scenario.promote_learner();
        scenario.switch(&[0], Kvorum, false);
    }
}

#[test]
fn snapshot_from_3_5_1_leader_has_current_urls() {
    let Some(mut scenario) = Scenario::start(Official351, 100_000) else {
        return;
    };
    // The log of a restored cluster does not reach back to its start, so a new member needs a snapshot.
    scenario.restore();
    scenario.change_peer_url(1);
    scenario.add_member(Kvorum, false);
    let corrected = "using the snapshot's list";
    assert!(scenario.cluster.wait_for_log_line(3, corrected, TIMEOUT));
    scenario.agreed_state();
}

#[test]
fn learner_that_etcd_rejected_does_not_appear_after_takeover() {
    for release in [Official3423, Official351] {
        let Some(mut scenario) = Scenario::start(release, 100_000) else {
            continue;
        };
        scenario.add_member(release, true);
        scenario.try_to_add_second_learner();
        scenario.switch(&[0, 1, 2, 3], Kvorum, true);
    }
}
