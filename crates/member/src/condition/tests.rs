//! Checks every combination of the aspects against a table that says what each state does on its own.

use kvorum_proto::ids::{LogIndex, MemberId};

use super::*;

/// One row per state. The letters are its effects, whatever the other aspects are:
///
/// | letter | effect |
/// |---|---|
/// | `d`, `o`, `m`, `g` | refuses requests about data, its own copy, the administration, and diagnosis |
/// | `a`, `l` | has stepped aside; has left the log |
/// | `h` | holds writes for this resource, unless the member is aside |
/// | `w` | ends watches |
/// | `v`, `V` | diverts clients unless the quorum is lost; even then |
/// | `s`, `S` | acknowledges no entries; cannot store them either |
/// | `u` | is unhealthy; `h` is too |
/// | `n` | does not ask for the leadership |
type Rows<T, const N: usize> = [(T, &'static str); N];

const ROLES: Rows<Role, 6> = [
    (Role::Voter, ""),
    (Role::Learner, "dm"),
    (Role::Joining, "dmv"),
    (Role::Replica, ""),
    (Role::SuspendedReplica, "dmwV"),
    (Role::Removed, "domgv"),
];
const DIVERGED: &str = "dovn";
const DATA: Rows<Data, 3> = [
    (Data::Sound, ""),
    (Data::FailedTrial, ""),
    (Data::Diverged, DIVERGED),
];
const DISKS: Rows<Disk, 5> = [
    (Disk::Working, ""),
    (Disk::Stalled, "un"),
    (Disk::Behind, "un"),
    (Disk::OnlyStoring, "alwvun"),
    (Disk::Bypassed, "alsSwvun"),
];
const SPACE: Rows<Supply, 6> = [
    (Supply::Enough, ""),
    (Supply::PeerNeeded, "hu"),
    (Supply::Full, "u"),
    (Supply::FullButNeeded, "hu"),
    (Supply::Aside, "aswvun"),
    (Supply::LeftLog, "alsSwvun"),
];
/// Memory is full for a moment after any burst, and writes then wait instead of failing.
const MEMORY: Rows<Supply, 6> = [
    SPACE[0],
    SPACE[1],
    (Supply::Full, ""),
    SPACE[3],
    SPACE[4],
    SPACE[5],
];
const QUORUMS: Rows<Quorum, 4> = [
    (Quorum::Working, ""),
    (Quorum::Stalled, "u"),
    (Quorum::Electing, "u"),
    (Quorum::Lost, "u"),
];

/// Takes the next digit of `number`, and returns the row that it stands for.
fn pick<T: Copy, const N: usize>(number: &mut usize, rows: Rows<T, N>) -> (T, &'static str) {
    let row = rows[*number % N];
    *number /= N;
    row
}

#[test]
fn every_condition_has_the_effects_of_its_aspects() {
    let count = ROLES.len() * DATA.len() * DISKS.len() * SPACE.len() * MEMORY.len() * QUORUMS.len();
    for mut number in 0..count {
        let number = &mut number;
        let (role, data, disk) = (pick(number, ROLES), pick(number, DATA), pick(number, DISKS));
        let (space, memory, quorum) = (
            pick(number, SPACE),
            pick(number, MEMORY),
            pick(number, QUORUMS),
        );
        let it = Condition {
            role: role.0,
            data: data.0,
            disk: disk.0,
            space: space.0,
            memory: memory.0,
            quorum: quorum.0,
        };
        // These are the only aspects that act on each other.
        let data = match (it.data, it.role) {
            (Data::FailedTrial, Role::Voter) => DIVERGED,
            _ => data.1,
        };
        let role = match (it.data, it.role) {
            (Data::Diverged, Role::SuspendedReplica) => "dmw",
            _ => role.1,
        };
        let effects = [role, data, disk.1, space.1, memory.1, quorum.1].concat();
        let has = |letter| effects.contains(letter);
        let refuses = |subject| it.may_serve(subject).is_err();
        let diverts = has('V') || has('v') && it.quorum != Quorum::Lost;
        for (name, found, expected) in [
            ("data", refuses(Subject::Data), has('d')),
            ("own copy", refuses(Subject::OwnCopy), has('o')),
            ("administration", refuses(Subject::Administration), has('m')),
            ("diagnosis", refuses(Subject::Diagnosis), has('g')),
            ("aside", it.aside().is_some(), has('a')),
            ("left log", it.has_left_log(), has('l')),
            ("acknowledges", !it.acknowledges_entries(), has('s')),
            ("stores", !it.can_store_entries(), has('S')),
            ("watches", it.ends_watches(), has('w')),
            ("diverts", it.diverts_clients(), diverts),
            ("health", it.health().is_err(), has('u')),
            ("leads", it.may_lead(), !has('n')),
        ] {
            assert_eq!(found, expected, "{name}: {it:?}");
        }
        for (resource, effects) in [(Resource::Disk, space.1), (Resource::Memory, memory.1)] {
            let expected = match effects.contains('h') {
                _ if has('a') => u64::MAX,
                true => 0,
                false => 7,
            };
            assert_eq!(
                it.write_bytes_max(resource, 7),
                expected,
                "{resource:?}: {it:?}"
            );
        }
        let is_blocked_by_space = it.disk == Disk::OnlyStoring && it.space >= Supply::Full;
        let is_hung = it.disk != Disk::Working && !is_blocked_by_space;
        assert_eq!(it.is_disk_hung(), is_hung, "{it:?}");
        if is_blocked_by_space {
            assert_eq!(it.aside(), Some(Trouble::FullDisk), "{it:?}");
        }
        // A liveness probe forgives a shortage, which therefore must not hide a fault that a restart may cure.
        if matches!(it.health(), Err(Trouble::FullDisk | Trouble::FullMemory)) {
            assert!(!is_hung && it.quorum < Quorum::Electing, "{it:?}");
        }
    }
}

#[test]
fn successor_is_the_fittest_voter() {
    type Change = fn(&mut [PeerProgress; 2]);
    // A change to two equal voters, then the successor for each reason; 0 for none.
    #[rustfmt::skip]
    let cases: [(Change, [u64; 4]); 9] = [
        (|_| {}, [3, 3, 3, 3]),
        (|it| it[0].matched.0 += 1, [2, 3, 2, 2]),
        (|it| (it[0].priority, it[1].matched.0) = (2, 99), [3, 3, 3, 2]),
        (|it| (it[1].priority, it[1].matched.0) = (0, 99), [2, 2, 2, 2]),
        (|it| (it[0].priority, it[1].is_sick) = (0, true), [2, 2, 2, 2]),
        (|it| (it[1].is_sick, it[1].matched.0) = (true, 99), [2, 2, 2, 2]),
        (|it| (it[0].is_sick, it[1].is_present) = (true, false), [2, 2, 0, 0]),
        (|it| (it[0].is_present, it[1].is_learner) = (false, true), [2, 2, 0, 0]),
        (|it| (it[0].is_learner, it[1].is_learner) = (true, true), [0, 0, 0, 0]),
    ];
    let reasons = [
        Reason::MustLeave,
        Reason::Divergence,
        Reason::Unfit,
        Reason::Preference,
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut peers = [2, 3].map(voter);
        change(&mut peers);
        let chosen =
            reasons.map(|it| choose_successor(it, peers, MemberId(1)).map_or(0, |it| it.0));
        assert_eq!(chosen, expected, "case {number}");
    }
}

#[test]
fn equal_voters_take_turns() {
    let next = |it: &MemberId| choose_successor(Reason::Divergence, [1, 2, 4].map(voter), *it);
    let turns = std::iter::successors(Some(MemberId(3)), next).skip(1);
    assert_eq!(Vec::from_iter(turns.take(4).map(|it| it.0)), [2, 1, 4, 2]);
}

fn voter(id: u64) -> PeerProgress {
    PeerProgress {
        member: MemberId(id),
        matched: LogIndex(10),
        is_active: true,
        is_present: true,
        priority: 1,
        ..PeerProgress::default()
    }
}
