//! Hashes and verifies passwords with bcrypt. It is slow by design, so it runs on blocking threads and uses at most
//! half the CPUs.
//!
//! For fairness, a login passes through three queues in turn: one per address and user name, one per address, and a
//! global one. Only the first few entries of a queue enter the next. A flood of logins therefore delays mostly itself.
//! A login from another address waits for only a few hashes, and so does one for another name, unless the flood uses
//! many names. Unknown names do not share a queue, because the wait would reveal which names exist.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use detcd_core::api::Status;
use tokio::sync::Semaphore;

use crate::os::environment::pure_check;
use crate::os::host::Host;

/// bcrypt ignores the bytes of a password beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;
const COST_USUAL: u32 = 10;
/// The slots of the global queue that are reserved for addresses with at most [`FEW`] waiting requests.
const RESERVED_SLOTS: usize = 2_048;
const FEW: usize = 8;

/// A plaintext password, truncated to the 72 bytes that bcrypt uses.
#[derive(Clone)]
pub struct Password(Vec<u8>);

impl From<String> for Password {
    fn from(text: String) -> Password {
        Password(text.bytes().take(PASSWORD_BYTES_MAX).collect())
    }
}

/// Hashes a password from the WAL of a stopped etcd, with the default cost. Each member imports the WAL for itself and
/// must get the same hash, so the salt is not drawn, but is a pair of numbers that identifies the entry.
pub fn hash_imported_password(password: &str, entry: [u64; 2]) -> String {
    let salt = (u128::from(entry[0]) << 64 | u128::from(entry[1])).to_le_bytes();
    encode(&bcrypt::hash_with_salt(password, COST_USUAL, salt).expect("the cost is valid"))
}

fn encode(hash: &bcrypt::HashParts) -> String {
    BASE64_STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA))
}

/// A queue for bcrypt work. A request passes those of its user name, its address and all clients in turn, so that a
/// flood delays mostly its own source.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Name(Option<IpAddr>, String),
    Address(Option<IpAddr>),
    All,
}

impl Queue {
    /// Returns the maximum number of requests in this queue.
    fn length_max(&self) -> usize {
        match self {
            Queue::Name(..) => 1_024,
            Queue::Address(_) => 2_048,
            Queue::All => 8_192,
        }
    }
}

/// Hashes and verifies passwords with bounded concurrency.
pub struct Passwords {
    host: Host,
    cost: u32,
    threads: usize,
    /// One semaphore per queue, with a permit for each thread. Its reference count gives the length of the queue.
    queues: Mutex<BTreeMap<Queue, Arc<Semaphore>>>,
}

impl Passwords {
    /// Creates a hasher with this bcrypt cost. As in etcd, a cost outside 4 to 31 is replaced by the default.
    pub fn new(host: Host, mut cost: u32) -> Passwords {
        if !(4..=31).contains(&cost) {
            tracing::warn!(
                "given-cost" = cost,
                "default-cost" = COST_USUAL,
                "next-step" = "set --bcrypt-cost to a number from 4 to 31",
                "use default bcrypt cost instead of the invalid given cost"
            );
            cost = COST_USUAL;
        }
        let threads = host.worker_threads();
        Passwords { host, cost, threads, queues: Mutex::default() }
    }

    /// Hashes a new password for the client at `from`. Returns the hash in base64, as `hashed_password` fields hold it.
    pub async fn hash(&self, from: Option<IpAddr>, password: String) -> Result<String, Status> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Status::PasswordTooLong);
        }
        let (cost, salt) = (self.cost, self.host.entropy().expect("there was entropy at the start"));
        let hashed = self.in_turn(from, "", move || bcrypt::hash_with_salt(password, cost, salt)).await?;
        Ok(encode(&hashed.expect("the cost is checked")))
    }

    /// Returns whether `password` matches `hash`. Without a hash it takes just as long to return false, so that timing
    /// does not reveal which users exist.
    pub async fn verify(
        &self,
        from: Option<IpAddr>,
        name: &str,
        password: Password,
        hash: Option<Bytes>,
    ) -> Result<bool, Status> {
        let cost = self.cost;
        let Password(password) = password;
        let check = move || match hash {
            Some(hash) => pure_check(&[b"password", &hash, password.as_ref()], || {
                bcrypt::verify(&password, &String::from_utf8_lossy(&hash)).unwrap_or(false)
            }),
            None => {
                drop(std::hint::black_box(bcrypt::hash_with_salt(password, cost, [0; 16])));
                false
            }
        };
        self.in_turn(from, name, check).await
    }

    /// Runs `work` on a blocking thread after passing the queues. Once started, it keeps its permits until it finishes,
    /// even if the caller cancels.
    async fn in_turn<T: Send + 'static>(
        &self,
        from: Option<IpAddr>,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let queues =
            [self.join(Queue::Name(from, name.into()))?, self.join(Queue::Address(from))?, self.join(Queue::All)?];
        let [_, of_address, of_all] = queues.each_ref().map(|queue| Arc::strong_count(queue) - 1);
        if of_address > FEW && of_all > Queue::All.length_max() - RESERVED_SLOTS {
            return Err(Status::TooManyRequests);
        }
        let mut turns = Vec::new();
        for queue in queues {
            turns.push(queue.acquire_owned().await.expect("this semaphore is never closed"));
        }
        let (done, _) = self.host.spawn_blocking(move || (work(), turns)).await;
        Ok(done)
    }

    fn join(&self, queue: Queue) -> Result<Arc<Semaphore>, Status> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        // Prune the unused queues. At most half this many can be in use, so the cost is amortized.
        if queues.len() > 4 * Queue::All.length_max() {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        let length_max = queue.length_max();
        let queue = queues.entry(queue).or_insert_with(|| Arc::new(Semaphore::new(self.threads)));
        if Arc::strong_count(queue) > length_max { Err(Status::TooManyRequests) } else { Ok(Arc::clone(queue)) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_flood_is_bounded_and_others_do_not_wait_for_it() {
        let passwords = Passwords { threads: 1, ..Passwords::new(Host::start(), 4) };
        let (here, there) = (Some(IpAddr::from([10, 0, 0, 1])), Some(IpAddr::from([10, 0, 0, 2])));
        static DONE: AtomicUsize = AtomicUsize::new(0);
        let login = |from, name| Box::pin(passwords.in_turn(from, name, || DONE.fetch_add(1, Ordering::SeqCst)));
        let busy = passwords.join(Queue::All).expect("a place").acquire_owned().await;
        let mut waiting: Vec<_> = (0..1_024).map(|_| login(here, "root")).collect();
        waiting.extend([login(here, "app"), login(there, "root")]);
        for one in &mut waiting {
            assert_eq!(tokio::task::unconstrained(one).now_or_never(), None);
        }
        assert_eq!(login(here, "root").await, Err(Status::TooManyRequests));
        drop(busy);
        let places = futures_util::future::join_all(waiting).await;
        assert_eq!(places[1_024..], [Ok(2), Ok(1)]);
    }

    #[tokio::test]
    async fn floods_from_many_addresses_leave_slots_for_others() {
        let passwords = Passwords { threads: 1, ..Passwords::new(Host::start(), 4) };
        let login = |host: u8, name| Box::pin(passwords.in_turn(Some(IpAddr::from([127, 0, 0, host])), name, || ()));
        let _busy = passwords.join(Queue::All).expect("a place").acquire_owned().await;
        let floods = (1..=8).flat_map(|host| ["root", "app"].repeat(1_024).into_iter().map(move |name| (host, name)));
        let mut waiting: Vec<_> = floods.map(|(host, name)| login(host, name)).collect();
        waiting.retain_mut(|one| tokio::task::unconstrained(one).now_or_never().is_none());
        assert_eq!(login(8, "root").await, Err(Status::TooManyRequests));
        assert_eq!(login(9, "root").now_or_never(), None, "it has a place, beside {}", waiting.len());
    }

    #[tokio::test]
    async fn only_the_password_fits_its_hash() {
        let passwords = Passwords::new(Host::start(), 4);
        let hash = BASE64_STANDARD.decode(passwords.hash(None, "right".into()).await.expect("a hash")).expect("base64");
        assert!(hash.starts_with(b"$2a$04$"));
        let hash = Some(Bytes::from(hash));
        for (password, hash, verify) in
            [("right", &hash, true), ("wrong", &hash, false), ("", &None, false), ("", &Some(Bytes::new()), false)]
        {
            assert_eq!(passwords.verify(None, "", password.to_string().into(), hash.clone()).await, Ok(verify));
        }
        assert_eq!(passwords.hash(None, "x".repeat(73)).await, Err(Status::PasswordTooLong));
    }
}
