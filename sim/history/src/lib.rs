//! Records client histories of any etcd v3 cluster and checks them for consistency violations.
//!
//! A *history* lists the requests that clients sent, and the responses and watch events that they received, in time
//! order. It may come from detcd, from etcd, from the simulator, or from another testing tool. This crate is the
//! library behind `detcd-sim check`, `export` and `record --endpoints`. `docs/reference/history-format.md` specifies
//! the format.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`check`] | The entry point: checks a history and returns a verdict. |
//! | [`mod@format`] | Reads and writes history files (JSON Lines). |
//! | [`streaming`] | Checks a complete history in one pass, with the simulator's checkers. |
//! | [`linearizability`] | Checks an incomplete history, by searching for a linearization of each key. |
//! | [`import`], [`export`] | Convert from and to the formats of other tools, such as Jepsen and Porcupine. |
//! | `client` | The client loop that the recorder shares with the other runners. It is not a stable API. |
//! | `recorder` | A gRPC client that loads a real cluster and records its history (feature `endpoints`). |
//!
//! A history is *complete* if its responses carry all revision numbers, and if it includes the events of a *reference
//! watcher* (called `witness` in the file): a watcher that reports every revision since the cluster was empty.
//!
//! In this history, a read misses a write that has completed:
//!
//! ```
//! let history = r#"{"format":"detcd-history","version":1,"members":[1]}
//! {"at_ns":10,"event":"invoke","op":1,"client":1,"request":{"put":{"key":"a","value":"x"}}}
//! {"at_ns":20,"event":"return","op":1,"response":{"put":{}}}
//! {"at_ns":30,"event":"invoke","op":2,"client":2,"request":{"range":{"key":"a"}}}
//! {"at_ns":40,"event":"return","op":2,"response":{"range":{}}}
//! "#;
//! let report = detcd_history::check::check_history(history.as_bytes()).expect("it is well-formed");
//! assert_eq!(report.verdict, detcd_history::Verdict::Safety);
//! ```

pub mod check;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod export;
pub mod format;
#[doc(hidden)]
pub mod import;
#[doc(hidden)]
pub mod input;
mod lease_times;
#[doc(hidden)]
pub mod linearizability;
#[doc(hidden)]
pub mod operator;
#[cfg(feature = "endpoints")]
#[doc(hidden)]
pub mod recorder;
pub mod streaming;
#[doc(hidden)]
pub mod survey;
pub mod verdict;

pub use verdict::Verdict;
