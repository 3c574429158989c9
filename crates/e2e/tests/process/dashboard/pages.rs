//! Visits all dashboard pages, first without authentication and then with it.

use crate::dashboard::browser::Browser;

#[test]
fn dashboard_pages_show_what_the_user_may_read() {
    // The step `users` calls with a session that it has ended.
    kvorum_e2e::warnings::allow(&["invalid auth token"]);
    let Some((mut browser, mut cluster)) = Browser::launch_with_unstarted_cluster(&[]) else {
        return;
    };
    cluster.add_flags(1, &["--max-txn-ops=200"]);
    cluster.launch_all();
    for step in [
        "fill",
        "keys",
        "markup",
        "watch",
        "pages",
        "configuration",
        "top",
        "otherSite",
        "otherRelease",
        "watchBursts",
        "longValues",
        "spaceTotal",
        "longLists",
        "linkedKey",
        "phone",
        "appearance",
        "permissions",
        "denials",
        "users",
    ] {
        browser.run_step(step, "");
    }
    // The page must not go on saying "Healthy" when it no longer knows.
    browser.run_step("open", "overview");
    browser.run_step("sentence", "^Healthy");
    browser.run_step("press", "p");
    browser.run_step("sentence", "^Paused");
    browser.run_step("press", "p");
    cluster.kill(0);
    browser.run_step("sentence", r"^State unknown\. No report from \w+ since");
    browser.run_step("text", "Unreachable");
    browser.run_step("text", "Requests and watchers do not include");
    browser.run_step("audit", "serving-member-dead");

    cluster.kill(2);
    browser.run_step("use", &cluster.endpoint(1));
    browser.run_step("open", "overview");
    browser.run_step("sentence", "^No quorum");
    browser.run_step("audit", "no-quorum-anonymous");
}
