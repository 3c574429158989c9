//! Publishes and reports whether this member and its peers keep up, and sends waiting clients to the other members.

use kvorum_member::apply::RequestError;
use kvorum_member::consensus::{DiskCondition, Trouble};
use tracing::{info, warn};

use super::CoreThread;

impl CoreThread {
    pub(super) fn act_on_standing(&mut self) {
        let (standing, before) = (self.core.standing(), self.published.standing());
        if standing == **before {
            return;
        }
        self.published.set_standing(standing.clone());
        self.memory_pressure.follow(&standing);
        let commits_stalled = &self.published.metrics().commits_stalled;
        commits_stalled.set(f64::from(standing.are_commits_stalled));
        self.report_disk(before.disk, standing.disk);
        if standing.trouble != before.trouble {
            self.report_trouble(before.trouble, standing.trouble);
            self.published.refuse_watches_while_cut_off();
        }
        // Until then, the member still answers the requests that it has taken.
        if standing.has_left_log && !before.has_left_log {
            // The other members may commit these writes, so their outcome is unknown.
            for pending in self.waiters.drain() {
                self.fail_proposal(pending, RequestError::Timeout);
            }
            for waiter in self.reads.drain() {
                waiter(Err(RequestError::DiskStalled));
            }
        }
        match (before.held_for_disk_of, standing.held_for_disk_of) {
            (None, Some(member)) => warn!(
                %member,
                "the quorum needs a member whose disk is full: refusing writes that add data with \"database space \
                 exceeded\"; free space on that member, start the members that are down, or delete keys and compact"
            ),
            (Some(_), None) => info!("a quorum has disk space again"),
            _ => {}
        }
    }

    fn report_disk(&self, before: DiskCondition, condition: DiskCondition) {
        let metrics = self.published.metrics();
        if before == DiskCondition::Working && condition != before {
            warn!(
                "disk has stalled: a WAL write has not finished within twice --kvorum-disk-timeout"
            );
            metrics.disk_stalled.set(1.0);
            metrics.disk_stalls.increment();
        } else if condition == DiskCondition::Working && condition != before {
            info!("disk works again: the stalled WAL write has finished");
            metrics.disk_stalled.set(0.0);
        }
    }

    fn report_trouble(&self, before: Option<Trouble>, trouble: Option<Trouble>) {
        let gauge = &self.published.metrics().stepped_aside;
        if let Some(before) = before {
            gauge.with_labels(&[before.name()]).set(0.0);
        }
        let Some(trouble) = trouble else {
            return info!("serving client requests again");
        };
        gauge.with_labels(&[trouble.name()]).set(1.0);
        let refusal = match trouble {
            Trouble::HungDisk => "refusing client requests until the disk works again",
            Trouble::FullDisk => "refusing client requests until the disk has space again",
            Trouble::FullMemory => "refusing client requests until there is enough memory again",
        };
        warn!("{refusal}; the other members are serving");
    }
}
