//! The entry point of `detcd-sim`, which runs fault-injection scenarios on a simulated cluster.

/// A simulation makes many small, short-lived allocations. This allocator halves their cost.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_scenarios::campaign::results::Commit::stamp(detcd_commit::commit!());
    detcd_scenarios::cli::program::main()
}
