//! A cluster that is changed and switched the way an operator does it.

use std::fs;

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::grpc::block_on;
use kvorum_e2e::peers::ServerUnderTest::{self, Kvorum};
use kvorum_e2e::{http, official};
use kvorum_proto::etcdserverpb::{
    DowngradeRequest, Member, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, downgrade_request::DowngradeAction,
};
use prost::Message;

use crate::switching::releases::{self, FAST, TIMEOUT};
use crate::switching::state::{self, StoredData};

/// Errors that do not depend on the request, or after which its outcome is unknown.
const TRANSIENT: [&str; 7] = [
    "timed out",
    "leader",
    "dropped",
    "deadline",
    "canceled",
    "unhealthy",
    "too many requests",
];

pub(crate) struct Scenario {
    pub(crate) cluster: TestCluster,
    /// Whether the last member is a learner. No other is.
    pub(crate) has_learner: bool,
}

impl Scenario {
    /// Starts three members.
    pub(crate) fn start(release: ServerUnderTest, snapshot_count: u64) -> Option<Self> {
        let count = format!("--snapshot-count={snapshot_count}");
        // The strict check would delay each membership change by five seconds.
        let flags = [&FAST[..], &[&count, "--strict-reconfig-check=false"]].concat();
        let scenario = Self {
            cluster: TestCluster::start(&[release; 3], &flags)?,
            has_learner: false,
        };
        scenario.wait_for_version_of(release);
        Some(scenario)
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.cluster.size() - usize::from(self.has_learner)
    }

    fn running_voter_ports(&self) -> impl Iterator<Item = u16> {
        let running = (0..self.voter_count()).filter(|&member| self.cluster.is_running(member));
        running.map(|member| self.cluster.client_port(member))
    }

    /// Sends a request until it is accepted or rejected. Returns the reason for a rejection, which may be that an
    /// earlier attempt has succeeded.
    pub(crate) fn send(&self, method: &str, request: &impl Message) -> Result<(), String> {
        let port = self.running_voter_ports().next().expect("a voter runs");
        self.cluster.poll_until(method, || {
            let outcome = state::call::<()>(port, method, request).map_err(|it| it.to_string());
            let is_transient = |text: &String| TRANSIENT.iter().any(|it| text.contains(it));
            (!outcome.as_ref().is_err_and(is_transient)).then_some(outcome)
        })
    }

    /// Waits until every running voter has applied all acknowledged requests.
    pub(crate) fn catch_up(&self) {
        for port in self.running_voter_ports() {
            let read = || state::read_keys(port, false).ok();
            self.cluster.poll_until("a linearizable read", read);
        }
    }

    pub(crate) fn wait_for_version_of(&self, server: ServerUnderTest) {
        let text = format!(r#""etcdcluster":"{}.0""#, releases::minor_version(server));
        for member in 0..self.cluster.size() {
            self.cluster.poll_until(&text, || {
                let page = http::get(self.cluster.client_port(member), "/version").ok()?;
                page.body.contains(&text).then_some(())
            });
        }
    }

    /// Returns the members and the data, and asserts that every member has the same.
    pub(crate) fn agreed_state(&self) -> (Vec<Member>, StoredData) {
        let read = |port| {
            self.cluster.poll_until("the member's state", || {
                let data = state::read_data(port).ok()?;
                Some((state::read_members(port).ok()?, data))
            })
        };
        let mut states = self.running_voter_ports().map(read);
        let first = states.next().expect("a voter runs");
        for (number, state) in states.enumerate() {
            assert_eq!(state, first, "member {} differs from member 0", number + 1);
        }
        if self.has_learner {
            // A learner serves nothing but serializable reads.
            let port = self.cluster.client_port(self.voter_count());
            let (_, keys) = self.cluster.poll_until("the learner to catch up", || {
                let read = state::read_keys(port, true).ok();
                read.filter(|(revision, _)| *revision >= first.1.revision)
            });
            assert_eq!(keys, first.1.keys, "the learner differs from member 0");
        }
        first
    }

    fn member_id(&self, member: usize) -> u64 {
        self.catch_up();
        let port = self.running_voter_ports().next().expect("a voter runs");
        let list = || state::read_members(port).ok();
        let members = self.cluster.poll_until("the member list", list);
        let urls = [self.cluster.peer_url(member)];
        let found = members.iter().find(|it| it.peer_ur_ls == urls);
        found.expect("the member is listed with its peer URL").id
    }

    pub(crate) fn launch(&mut self, member: usize) {
        self.cluster.launch(member);
        self.cluster.wait_ready(member);
    }

    /// Kills an idle member, because etcd 3.5.1 can skip an entry that it was applying.
    pub(crate) fn kill(&mut self, member: usize) {
        self.catch_up();
        self.cluster.kill(member);
    }

    pub(crate) fn add_member(&mut self, server: ServerUnderTest, is_learner: bool) {
        let added = self.cluster.add_member(server, is_learner);
        self.has_learner = is_learner;
        self.catch_up();
        self.launch(added.expect("the release is installed"));
    }

    /// The request is logged, and rejected when it is applied.
    pub(crate) fn try_to_add_second_learner(&self) {
        let request = MemberAddRequest {
            peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
            is_learner: true,
        };
        let error = self.send("Cluster/MemberAdd", &request);
        let error = error.expect_err("only one learner is allowed");
        assert!(error.contains("too many learner"), "{error}");
    }

    pub(crate) fn promote_learner(&mut self) {
        let id = self.member_id(self.voter_count());
        if let Err(error) = self.send("Cluster/MemberPromote", &MemberPromoteRequest { id }) {
            assert!(error.contains("can only promote a learner"), "{error}");
        }
        self.has_learner = false;
    }

    pub(crate) fn remove_member(&mut self, member: usize) {
        let id = self.member_id(member);
        self.cluster.kill(member);
        if let Err(error) = self.send("Cluster/MemberRemove", &MemberRemoveRequest { id }) {
            assert!(error.contains("member not found"), "{error}");
        }
        self.has_learner &= member != self.voter_count();
        self.cluster.forget_member(member);
    }

    pub(crate) fn change_peer_url(&mut self, member: usize) {
        let request = MemberUpdateRequest {
            id: self.member_id(member),
            peer_ur_ls: vec![self.cluster.change_peer_port(member)],
        };
        let updated = self.send("Cluster/MemberUpdate", &request);
        updated.expect("the URL is unused");
        self.cluster.terminate(member);
        self.launch(member);
    }

    /// Restores all members, as voters, from a snapshot that is taken now.
    pub(crate) fn restore(&mut self) {
        self.catch_up();
        let cluster = &mut self.cluster;
        let file = cluster.folder().join("saved");
        let download = || block_on(official::download_snapshot_bytes(cluster.client_port(0))).ok();
        fs::write(&file, cluster.poll_until("a snapshot", download)).expect("the write succeeds");
        let (server, list) = (cluster.server_under_test(0), cluster.initial_cluster_flag());
        for member in 0..cluster.size() {
            cluster.kill(member);
            cluster.wipe_data(member);
            let flags = [
                "--name",
                cluster.member_name(member),
                "--initial-cluster",
                &list,
                "--initial-advertise-peer-urls",
                &cluster.peer_url(member),
            ];
            releases::restore(server, &file, &cluster.data_directory(member), &flags);
        }
        cluster.launch_all();
        self.has_learner = false;
        self.wait_for_version_of(server);
    }

    /// Prepares a stopped member for its start with another server.
    pub(crate) fn exchange_binary(&mut self, member: usize, server: ServerUnderTest) {
        let data = self.cluster.data_directory(member);
        // During a downgrade, the member has converted its directory itself.
        if server != Kvorum && data.join("member/state").exists() {
            releases::convert_to_etcd(&data, server);
        }
        let replaced = self.cluster.replace_binary(member, server);
        replaced.expect("the binary is installed");
    }

    /// Stops these members, starts them with `server`, and asserts that no member's state has changed.
    pub(crate) fn switch(&mut self, members: &[usize], server: ServerUnderTest, kill: bool) {
        let before = self.agreed_state();
        for &member in members {
            match kill {
                true => self.cluster.kill(member),
                false => drop(self.cluster.terminate(member)),
            }
        }
        for &member in members {
            self.exchange_binary(member, server);
            self.cluster.launch(member);
        }
        for &member in members {
            self.cluster.wait_ready(member);
        }
        assert_eq!(
            self.agreed_state(),
            before,
            "{members:?} switched to {server:?}"
        );
    }

    pub(crate) fn enable_downgrade_to_3_6(&self) {
        let request = DowngradeRequest {
            action: DowngradeAction::Enable as i32,
            version: "3.6".to_owned(),
        };
        if let Err(error) = self.send("Maintenance/Downgrade", &request) {
            assert!(error.contains("in progress"), "{error}");
        }
        for member in 0..self.cluster.size() {
            let text = "The server is ready to downgrade";
            assert!(self.cluster.wait_for_log_line(member, text, TIMEOUT));
        }
    }
}
