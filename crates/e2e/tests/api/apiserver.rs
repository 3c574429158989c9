//! The storage layer and watch cache of Kubernetes 1.38, which list with RangeStream. `clients/apiserver` has the steps.

mod full_tier {
    use std::process::Command;
    use std::time::Duration;

    use kvorum_e2e::cluster::TestCluster;
    use kvorum_e2e::on_each_server;
    use kvorum_e2e::peers::{ServerUnderTest, third_party_file};
    use kvorum_e2e::process::BackgroundProcess;

    const TIMEOUT: Duration = Duration::from_secs(180);
    const LEADER: usize = 0;
    const FOLLOWER: usize = 1;

    on_each_server!(kubernetes_streams_lists_through_a_compaction_and_a_failover);

    fn kubernetes_streams_lists_through_a_compaction_and_a_failover(subject: ServerUnderTest) {
        let Some(program) = third_party_file("client-apiserver", "apiserver") else {
            return;
        };
        let Some(mut cluster) = TestCluster::start(&[subject; 3], &[]) else {
            return;
        };
        cluster.move_leader_to(LEADER);
        let endpoints = [LEADER, FOLLOWER].map(|member| cluster.endpoint(member));
        let mut client = BackgroundProcess::spawn_with_input(Command::new(program).args(endpoints));
        let asked = client.wait_for_output_line("kill the leader", 0, TIMEOUT);
        assert!(asked.is_some(), "{:#?}", client.output_lines());
        // A busy machine may have caused an election.
        cluster.move_leader_to(LEADER);
        cluster.kill(LEADER);
        cluster.wait_for_leader();
        client.write_stdin("\n");
        let exit = client.wait_exit(TIMEOUT);
        let lines = client.output_lines();
        assert!(
            exit.is_some_and(|(status, _)| status.success()),
            "{lines:#?}"
        );

        // The library falls back to Range without an error, so the numbers of streams are part of the result.
        let expected = [
            "lists; streams: 3",
            "pages with remaining counts [300 100]; streams: 3",
            "watch with initial events; streams: 1",
            match subject {
                ServerUnderTest::Kvorum => {
                    "compaction, during which a list is complete; streams: 3"
                }
                _ => "compaction, during which a list expires; streams: 3",
            },
            "kill of the leader; streams: 3",
        ];
        let steps = Vec::from_iter(lines.iter().filter_map(|it| it.strip_prefix("step: ")));
        assert_eq!(steps, expected, "{lines:#?}");
    }
}
