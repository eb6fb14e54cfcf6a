//! Importers for histories that other tools wrote: Jepsen, Porcupine, and etcd's robustness tests.

pub(crate) mod jepsen;
pub(crate) mod robustness;

/// The format of a history, named after the tool that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Origin {
    /// detcd's own JSON Lines format, as written by `detcd-sim record` (docs/reference/history-format.md)
    #[default]
    Detcd,
    /// A Jepsen history.edn or log, with register, mutex or transaction operations
    Jepsen,
    /// Jepsen's format as Porcupine's tests interpret it: a failed cas means that the register held another value
    Porcupine,
    /// The report directory of etcd's robustness tests
    EtcdRobustness,
}
