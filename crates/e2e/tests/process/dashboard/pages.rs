//! Visits all dashboard pages, first without authentication and then with it.

use crate::dashboard::browser::Browser;

#[test]
fn dashboard_pages_show_what_the_user_may_read() {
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
        "appearance",
        "permissions",
    ] {
        browser.run_step(step, "");
    }
    cluster.kill(1);
    cluster.kill(2);
    browser.run_step("open", "overview");
    browser.run_step("sentence", "^No quorum");
    browser.run_step("audit", "no-quorum-anonymous");
}
