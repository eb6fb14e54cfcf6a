//! The entry point of `detcd-sim`, which runs fault-injection scenarios on a simulated cluster.

/// A simulated world makes and drops small things all the time; this allocator halves what that costs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_scenarios::cli::program::main()
}
