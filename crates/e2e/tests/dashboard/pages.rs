//! All pages, first without authentication and then with it.

use crate::browser::Browser;

#[test]
fn dashboard_pages_show_what_the_user_may_read() {
    let Some((mut browser, mut cluster)) = Browser::with_cluster(&[]) else {
        return;
    };
    cluster.launch_all();
    for step in [
        "fill",
        "keys",
        "markup",
        "watch",
        "pages",
        "otherSite",
        "appearance",
        "permissions",
    ] {
        browser.step(step, "");
    }
    cluster.kill(1);
    cluster.kill(2);
    browser.step("open", "overview");
    browser.step("sentence", "^No quorum");
    browser.step("audit", "no-quorum-anonymous");
}
