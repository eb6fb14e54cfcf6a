//! The `detcd-replay` program: replays, shrinks and inspects simulator runs and recordings of real members.

/// A simulated world makes and drops small things all the time; this allocator halves what that costs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_replay::program::main()
}
