//! Everything that reads or writes a whole store runs in a container that is much smaller than the store.
//!
//! With `--no-capture`, each step prints its time and its peak of anonymous memory.

mod scenarios;
mod site;

use kvorum_e2e::peers::ServerUnderTest::{Official371, Official3536};

use site::Contents;

/// A quarter more than the container has.
const SMALL: Contents = Contents::large_values(800);

#[test]
fn takeover_and_tools_for_etcd_stay_within_the_limit() {
    scenarios::take_over_database(Official371, SMALL);
}

#[test]
fn takeover_of_a_long_log_stays_within_the_limit() {
    scenarios::take_over_long_log(Official3536, SMALL);
}

#[test]
fn snapshots_and_restores_stay_within_the_limit() {
    scenarios::save_and_restore(SMALL);
}

/// A diff fetches several values at a time.
#[test]
fn snapshots_with_the_largest_values_stay_within_the_limit() {
    scenarios::save_and_restore(Contents::Keys {
        keys: 110,
        value_bytes: 1_500_000,
        keys_per_entry: 1,
    });
}

#[test]
fn replays_of_a_long_own_log_stay_within_the_limit() {
    scenarios::replay_own_log(SMALL);
}

#[test]
fn restores_from_a_backup_stay_within_the_limit() {
    scenarios::restore_backup(SMALL);
}

#[test]
fn snapshots_from_and_to_etcd_stay_within_the_limit() {
    scenarios::exchange_snapshots_with_etcd(SMALL);
}

mod full_tier {
    use kvorum_e2e::peers::ServerUnderTest::{
        Official351, Official371, Official3423, Official3536, Official3614,
    };

    use super::{Contents, SMALL, scenarios};

    /// 1.3 GB.
    const LARGE_VALUES: Contents = Contents::large_values(6_500);
    /// 1.3 GB too.
    const MANY_KEYS: Contents = Contents::Keys {
        keys: 325_000,
        value_bytes: 4_000,
        keys_per_entry: 5,
    };
    /// The records take more memory than their data.
    const TINY_KEYS: Contents = Contents::Keys {
        keys: 500_000,
        value_bytes: 8,
        keys_per_entry: 100,
    };

    macro_rules! on_each_store {
        ($($name:ident: $scenario:expr,)*) => {
            $(mod $name {
                use super::*;

                #[test]
                fn large_values() {
                    $scenario(LARGE_VALUES);
                }

                #[test]
                fn many_keys() {
                    $scenario(MANY_KEYS);
                }

                #[test]
                fn tiny_keys() {
                    $scenario(TINY_KEYS);
                }
            })*
        };
    }

    on_each_store! {
        takeover_and_tools_for_etcd: |it| scenarios::take_over_database(Official371, it),
        takeover_of_a_long_log: |it| scenarios::take_over_long_log(Official3536, it),
        snapshots_and_restores: scenarios::save_and_restore,
        replays_of_a_long_own_log: scenarios::replay_own_log,
        restores_from_a_backup: scenarios::restore_backup,
        snapshots_from_and_to_etcd: scenarios::exchange_snapshots_with_etcd,
    }

    #[test]
    fn repair_stays_within_the_limit() {
        scenarios::repair(LARGE_VALUES);
    }

    #[test]
    fn takeover_from_each_release_stays_within_the_limit() {
        for release in [Official3423, Official351, Official3614, Official371] {
            scenarios::take_over_long_log(release, SMALL);
        }
    }

    /// A batch of such entries is small, and its records are not.
    #[test]
    fn replay_of_puts_that_copy_a_value_stays_within_the_limit() {
        scenarios::restore_backup(Contents::Copies {
            copies: 400,
            value_bytes: 1_000_000,
        });
    }
}
