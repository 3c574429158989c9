//! An older copy of the backup takes the place of its folder.

use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::warnings;

use super::setup::Site;
use crate::swapped_directories::{Swap, copy_directory, read_files};

fn check_swap(swap: Swap) -> Option<()> {
    warnings::allow(&["keeping a backup chain for good"]);
    let mut site = Site::new(&[Kvorum], None)?;
    swap.prepare(&mut site.cluster)?;
    site.launch(&[]);
    let old = site.put_and_ship("old");
    site.cluster.terminate(0);
    let other = site.cluster.folder().join("other");
    copy_directory(&site.folder(), &other);
    let before = read_files(&other);
    // Everything in the copy expires at once.
    site.launch(&["--kvorum-backup-keep=2s"]);
    site.put_and_ship("new");

    let (_, other) = swap.run(&site.cluster, &site.folder(), &other);
    site.expect_log_line("the backup's path now leads to another directory");
    let newest = site.put_and_ship("newest");
    site.expect_log_line("restart this member to let it delete the old chains");
    site.cluster.terminate(0);
    let mut after = read_files(&other);
    // The old chain must not even get a base. A marker only protects it.
    let old_chain = before.keys().find_map(|name| name.ancestors().nth(2));
    let old_chain = old_chain.expect("the copy has a base");
    after.retain(|name, _| name.starts_with(old_chain) && !name.ends_with("keep"));
    assert!(after == before, "a file of the other directory has changed");
    site.url = other.display().to_string();
    site.assert_restores("verify", newest);
    site.assert_restores(&format!("verify --to-revision {old}"), old);
    Some(())
}

#[test]
fn backup_goes_on_in_a_late_share_and_changes_none_of_its_files() {
    check_swap(Swap::Mount);
}

#[test]
fn backup_goes_on_in_a_folder_moved_into_its_place_and_changes_none_of_its_files() {
    check_swap(Swap::Rename);
}
