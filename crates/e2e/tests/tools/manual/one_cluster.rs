//! Follows the manual from page to page, in one shell and on one cluster with TLS and users.
//!
//! Each page's own test starts afresh, so it cannot notice that a command fails with the variables,
//! certificates or data that another page has left.

use kvorum_e2e::peers::ServerUnderTest;

use super::{read_repository_file, shell_with_promtool, transcript};

#[test]
fn manual_works_on_one_secure_cluster() {
    follow_manual(ServerUnderTest::Kvorum);
}

#[test]
fn manual_works_on_a_cluster_of_the_previous_release() {
    follow_manual(ServerUnderTest::PreviousRelease);
}

/// The cluster runs `founder` until the route reaches the upgrade page.
fn follow_manual(founder: ServerUnderTest) {
    let (Some(shell), Some(founder)) = (shell_with_promtool(), founder.etcd_binary()) else {
        return;
    };
    let mut steps = Vec::new();
    let route = read_repository_file("crates/e2e/tests/tools/manual/one_cluster.txt");
    for paragraph in route.split("\n\n") {
        let lines: Vec<_> = paragraph
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        if lines.first().is_some_and(|line| line.starts_with("$ ")) {
            steps.extend(transcript::parse_block(&lines.join("\n")));
            continue;
        }
        for line in lines {
            let (page, heading) = line.split_once(": ").expect("a line is PAGE: HEADING");
            let page = read_repository_file(format!("docs/manual/{page}"));
            steps.extend(transcript::parse_section(&page, heading));
            // A page ends by stopping its cluster, but this one goes on.
            steps.pop_if(|step| step.command.trim_end_matches([' ', '1', '2', '3']) == "stop");
        }
    }
    shell
        .with_variable("PREVIOUS", founder)
        .run_steps_and_check_output(&steps);
}
