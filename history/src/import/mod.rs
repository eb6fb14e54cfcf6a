//! Histories as other tools write them.

pub(crate) mod jepsen;
pub(crate) mod robustness;

/// Who wrote a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Origin {
    /// Lines of JSON, as docs/history-format.md has them
    #[default]
    Detcd,
    /// history.edn, or a log, of registers, mutexes or transactions
    Jepsen,
    /// The same as Porcupine's tests read it: a cas that fails has found another value
    Porcupine,
    /// The folder of a report of etcd's robustness tests
    EtcdRobustness,
}
