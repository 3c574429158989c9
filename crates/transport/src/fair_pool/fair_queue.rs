//! Decides which client gets a scarce resource next. A pure state machine: time is an input.
//!
//! A client claims an amount, holds it once it is granted, and releases it. Its *usage* is the sum of amount times
//! holding time. The next grant goes to the client that holds the least, and among those to the one with the least
//! usage. The claims of one client are granted in order.
//!
//! A claim is granted whole while any capacity is free, so the last one may overshoot. That way no claim is too large
//! to be served, and small claims never queue behind one that does not fit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The usage of idle clients is forgotten once there are more of them.
const IDLE_CLIENTS_MAX: usize = 1024;

/// Identifies a claim. Earlier claims have lower tickets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The order in which clients are served: amount held, usage, oldest waiting claim.
type Rank = (usize, u128, Ticket);

pub(super) struct FairQueue<C> {
    capacity: usize,
    held: usize,
    claims: BTreeMap<Ticket, Claim<C>>,
    accounts: BTreeMap<C, Account>,
    /// The rank of each client that is waiting.
    ranks: BTreeSet<Rank>,
    active_clients: usize,
    /// The usage of a client that has always had an equal share. Newcomers start here, so idling earns no credit,
    /// and a succession of newcomers cannot starve a client with a past.
    fair_usage: u128,
    next_ticket: u64,
}

struct Claim<C> {
    client: C,
    amount: usize,
    granted_at: Option<Duration>,
}

#[derive(Default)]
struct Account {
    held: usize,
    usage: u128,
    waiting: BTreeSet<Ticket>,
}

impl Account {
    fn rank(&self) -> Option<Rank> {
        Some((self.held, self.usage, *self.waiting.first()?))
    }

    fn is_active(&self) -> bool {
        self.held > 0 || !self.waiting.is_empty()
    }
}

impl<C: Clone + Ord> FairQueue<C> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity.max(1),
            held: 0,
            claims: BTreeMap::new(),
            accounts: BTreeMap::new(),
            ranks: BTreeSet::new(),
            active_clients: 0,
            fair_usage: 0,
            next_ticket: 0,
        }
    }

    /// Takes back no grant.
    pub(super) fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity.max(1);
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }

    pub(super) fn claim(&mut self, client: C, amount: usize) -> Ticket {
        assert!(amount > 0, "a claim must not be empty");
        let (ticket, fair_usage) = (Ticket(self.next_ticket), self.fair_usage);
        self.next_ticket += 1;
        self.update_account(client.clone(), |account| {
            if !account.is_active() {
                account.usage = account.usage.max(fair_usage);
            }
            account.waiting.insert(ticket);
        });
        let claim = Claim {
            client,
            amount,
            granted_at: None,
        };
        self.claims.insert(ticket, claim);
        ticket
    }

    /// Grants the next claim, if one can be granted.
    pub(super) fn poll_grant(&mut self, now: Duration) -> Option<Ticket> {
        let &(held_by_client, _, ticket) = self.ranks.first()?;
        // Grants cannot be taken back, so one client must leave half for those that have yet to ask.
        if self.held >= self.capacity || held_by_client >= self.capacity.div_ceil(2) {
            return None;
        }
        let claim = self.claims.get_mut(&ticket).expect("a rank names a claim");
        claim.granted_at = Some(now);
        let (client, amount) = (claim.client.clone(), claim.amount);
        self.held += amount;
        self.update_account(client, |account| {
            account.waiting.remove(&ticket);
            account.held += amount;
        });
        Some(ticket)
    }

    /// Ends a claim, whether or not it was granted.
    pub(super) fn release(&mut self, ticket: Ticket, now: Duration) {
        let claim = self
            .claims
            .remove(&ticket)
            .expect("a claim is released once");
        let (amount, since) = claim.granted_at.map_or((0, now), |at| (claim.amount, at));
        let usage = amount as u128 * now.saturating_sub(since).as_nanos();
        self.held -= amount;
        self.fair_usage += usage / self.active_clients as u128;
        self.update_account(claim.client, |account| {
            account.waiting.remove(&ticket);
            account.held -= amount;
            account.usage += usage;
        });
        if self.active_clients == 0 || self.accounts.len() > self.active_clients + IDLE_CLIENTS_MAX
        {
            self.accounts.retain(|_, account| account.is_active());
        }
    }

    fn update_account(&mut self, client: C, change: impl FnOnce(&mut Account)) {
        let account = self.accounts.entry(client).or_default();
        if let Some(rank) = account.rank() {
            self.ranks.remove(&rank);
        }
        self.active_clients -= usize::from(account.is_active());
        change(account);
        self.active_clients += usize::from(account.is_active());
        self.ranks.extend(account.rank());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    fn grant_all(queue: &mut FairQueue<u32>) -> Vec<Ticket> {
        std::iter::from_fn(|| queue.poll_grant(Duration::ZERO)).collect()
    }

    /// Runs jobs on one thread for 10 s, and returns the milliseconds that each client got. `job` gives the duration of
    /// a client's job, and the client that claims when it ends.
    fn share_thread(clients: &[u32], job: impl Fn(u32) -> (u64, u32)) -> BTreeMap<u32, u64> {
        let (mut queue, mut now, mut spent) = (FairQueue::new(1), Duration::ZERO, BTreeMap::new());
        for client in clients {
            queue.claim(*client, 1);
        }
        while now < Duration::from_secs(10) {
            let ticket = queue.poll_grant(now).unwrap();
            let client = queue.claims[&ticket].client;
            let (milliseconds, next) = job(client);
            now += Duration::from_millis(milliseconds);
            *spent.entry(client).or_default() += milliseconds;
            queue.release(ticket, now);
            queue.claim(next, 1);
            assert!(queue.accounts.len() <= clients.len() + IDLE_CLIENTS_MAX);
        }
        spent
    }

    #[test]
    fn more_or_longer_jobs_earn_no_extra_time() {
        let spent = share_thread(&[1, 1, 1, 1, 1, 1, 9, 9], |client| (client.into(), client));
        assert!(spent[&1].abs_diff(spent[&9]) <= 10, "{spent:?}");
    }

    #[test]
    fn reconnecting_client_cannot_starve_a_steady_one() {
        let spent = share_thread(&[0, 1], |client| (1, client + client.min(1)));
        assert!(spent[&0] >= 4000, "{}", spent[&0]);
    }

    #[test]
    fn one_client_leaves_half_for_others() {
        let mut queue = FairQueue::new(40);
        let greedy = [10; 4].map(|amount| queue.claim(1, amount));
        assert_eq!(grant_all(&mut queue), greedy[..2]);
        let oversized = queue.claim(2, 1000);
        let late = queue.claim(3, 1);
        assert_eq!(grant_all(&mut queue), [oversized]);
        for ticket in [greedy[0], greedy[2], oversized] {
            queue.release(ticket, Duration::ZERO);
        }
        assert_eq!(grant_all(&mut queue), [late, greedy[3]]);
    }

    proptest! {
        #[test]
        fn random_claims_neither_leak_nor_deadlock(steps in any::<Vec<(u8, u8, bool)>>()) {
            let (mut queue, mut open) = (FairQueue::new(500), Vec::new());
            for (pick, amount, releases) in steps {
                open.push(queue.claim(u32::from(pick % 5), usize::from(amount) + 1));
                if releases {
                    let ticket = open.swap_remove(usize::from(pick) % open.len());
                    queue.release(ticket, Duration::from_secs(1));
                }
                grant_all(&mut queue);
                assert!(queue.held() < 500 + 256);
                assert_eq!(queue.held() == 0, open.is_empty());
            }
            for ticket in open {
                queue.release(ticket, Duration::ZERO);
            }
            assert_eq!((queue.held(), queue.accounts.len(), queue.ranks.len()), (0, 0, 0));
        }
    }
}
