//! Former names that released versions offered. Use the names that they stand for.

#[doc(hidden)]
pub use crate::campaign::{
    aggregate as fold, canary as must_fail, merge_inputs as given, results, results_file as ledger, run_result as row,
    runner as trial, seeds, signature, summary,
};
#[doc(hidden)]
pub use crate::cli::{args, check, crashpoints, export, merge, record, run};
#[doc(hidden)]
pub use crate::coverage_marks as marks;
#[doc(hidden)]
pub use detcd_history::{
    format as history_file, import as foreign, input, linearizability as orders, streaming as judge,
};

#[cfg(feature = "endpoints")]
#[doc(hidden)]
pub mod live {
    pub use crate::cli::record::record_cluster as record;
}
