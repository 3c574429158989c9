//! Lets lookups outlive their callers.
//!
//! While the first name server is down, each lookup takes 5 s or more, which is longer than most callers wait. If a
//! lookup ended with its caller, no attempt would ever succeed. So there is at most one lookup per name, all callers
//! share it, and it runs to its end on a thread that nothing joins.
//!
//! This is not a cache. Every caller asks the name servers, and gets the previous answer only if they are too slow for it.
//! That lookup then replaces the answer, so a name that has moved is followed as fast as the name servers respond.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long an answer may stand in for a slow lookup. Longer than the pauses between connection attempts.
const ANSWER_LIFETIME: Duration = Duration::from_secs(30);
/// Names that are looked up at once, each on its own thread. Source: Go 1.26 `net/rlimit_unix.go`.
const RUNNING_LOOKUPS_MAX: usize = 500;

/// The lookups of one record type in this process.
pub(super) struct SharedLookups<T>(Mutex<LookupTable<T>>);

struct LookupTable<T> {
    running: BTreeMap<String, RunningLookup<T>>,
    /// The result of each name's last lookup if it succeeded, and when it expires.
    answers: BTreeMap<String, (T, Instant)>,
}

#[derive(Clone)]
struct RunningLookup<T> {
    started: Instant,
    result: watch::Receiver<Option<Result<T, String>>>,
}

impl<T: Clone + Send + Sync> SharedLookups<T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(LookupTable {
            running: BTreeMap::new(),
            answers: BTreeMap::new(),
        }))
    }

    /// Joins the running lookup of `name`, or starts `resolve`, which may block. Once that lookup has run for
    /// `patience`, returns the previous answer if there is one.
    pub(super) async fn look_up(
        &'static self,
        name: &str,
        patience: Duration,
        resolve: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let mut lookup = self.join_or_start(name, resolve)?;
        // Counting from the lookup's start lets the next attempt succeed even if this one is dropped early.
        let patience = patience.saturating_sub(lookup.started.elapsed());
        if timeout(patience, lookup.result.changed()).await.is_err()
            && let Some(answer) = self.previous_answer(name, Instant::now())
        {
            return Ok(answer);
        }
        let result = lookup.result.wait_for(Option::is_some).await;
        let result = result.ok().and_then(|result| result.clone());
        result.unwrap_or_else(|| Err(format!("lookup {name}: the resolver panicked")))
    }

    fn join_or_start(
        &'static self,
        name: &str,
        resolve: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<RunningLookup<T>, String> {
        let mut table = self.lock();
        if let Some(lookup) = table.running.get(name) {
            return Ok(lookup.clone());
        }
        if table.running.len() >= RUNNING_LOOKUPS_MAX {
            return Err(format!(
                "lookup {name}: {RUNNING_LOOKUPS_MAX} other names are waiting for a name server"
            ));
        }
        let (sender, result) = watch::channel(None);
        let (started, owned_name) = (Instant::now(), name.to_owned());
        let run = move || {
            let result = resolve();
            self.record_result(owned_name, result.as_ref().ok());
            sender.send_replace(Some(result));
        };
        // A blocking thread of the runtime would delay its shutdown, because a lookup cannot be interrupted.
        let spawned = thread::Builder::new().name("lookup".to_owned()).spawn(run);
        spawned.map_err(|error| format!("lookup {name}: cannot start a thread: {error}"))?;
        let lookup = RunningLookup { started, result };
        table.running.insert(name.to_owned(), lookup.clone());
        Ok(lookup)
    }

    fn record_result(&self, name: String, answer: Option<&T>) {
        let (mut table, now) = (self.lock(), Instant::now());
        table.running.remove(&name);
        let answers = &mut table.answers;
        answers.retain(|other, (_, expiry)| *other != name && now < *expiry);
        answers.extend(answer.map(|answer| (name, (answer.clone(), now + ANSWER_LIFETIME))));
    }

    fn previous_answer(&self, name: &str, now: Instant) -> Option<T> {
        let table = self.lock();
        let (answer, expiry) = table.answers.get(name)?;
        (now < *expiry).then(|| answer.clone())
    }

    fn lock(&self) -> MutexGuard<'_, LookupTable<T>> {
        // Nothing that can panic runs under this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    type Lookups = &'static SharedLookups<u8>;
    const PATIENT: Duration = Duration::MAX;

    fn new_lookups() -> Lookups {
        Box::leak(Box::new(SharedLookups::new()))
    }

    /// Starts a lookup and gives up on it. It ends when the returned sender gets its result or is dropped.
    fn abandon_lookup(lookups: Lookups, name: &str) -> mpsc::Sender<Result<u8, String>> {
        let (server, result) = mpsc::channel();
        let resolve = move || result.recv().map_err(|error| error.to_string())?;
        let result = lookups.look_up(name, PATIENT, resolve).now_or_never();
        assert_eq!(result, None);
        server
    }

    /// Ends the running lookup of `a`, and returns what a caller that has joined it gets.
    async fn finish_lookup(
        lookups: Lookups,
        server: mpsc::Sender<Result<u8, String>>,
        result: Result<u8, String>,
    ) -> Result<u8, String> {
        let joined = lookups.look_up("a", PATIENT, || Err("a second lookup".to_owned()));
        let answered = async { server.send(result).expect("the lookup is running") };
        tokio::join!(biased; joined, answered).0
    }

    #[tokio::test]
    async fn slow_lookup_is_shared_and_serves_impatient_callers_until_the_next_one_ends() {
        let lookups = new_lookups();
        for address in [1, 2] {
            let server = abandon_lookup(lookups, "a");
            if address == 2 {
                let impatient = lookups.look_up("a", Duration::ZERO, || Ok(9));
                assert_eq!(timeout(ANSWER_LIFETIME, impatient).await, Ok(Ok(1)));
            }
            let result = finish_lookup(lookups, server, Ok(address)).await;
            assert_eq!(result, Ok(address));
        }
        assert_eq!(lookups.previous_answer("a", Instant::now()), Some(2));
    }

    #[tokio::test]
    async fn previous_answer_ends_with_its_lifetime_or_a_failed_lookup() {
        let lookups = new_lookups();
        assert_eq!(lookups.look_up("a", PATIENT, || Ok(1)).await, Ok(1));
        let now = Instant::now();
        assert_eq!(lookups.previous_answer("a", now + ANSWER_LIFETIME), None);
        let gone = lookups.look_up("a", PATIENT, || Err("gone".to_owned()));
        assert_eq!(gone.await, Err("gone".to_owned()));
        assert_eq!(lookups.previous_answer("a", now), None);
    }

    /// The runtime of this test ends while all lookups still block.
    #[test]
    fn silent_lookups_are_limited_and_do_not_delay_shutdown() {
        let lookups = new_lookups();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().expect("a runtime");
        let _servers = runtime.block_on(async {
            let names = (0..RUNNING_LOOKUPS_MAX).map(|number| number.to_string());
            let servers: Vec<_> = names.map(|name| abandon_lookup(lookups, &name)).collect();
            let refused = lookups.look_up("a", PATIENT, || Ok(1)).await;
            assert!(refused.is_err_and(|error| error.contains("500 other names")));
            servers
        });
        drop(runtime);
    }
}
