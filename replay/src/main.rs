//! The `detcd-replay` program: replays, shrinks and inspects simulator runs and recordings of real members.

/// A simulation makes many small, short-lived allocations. This allocator halves their cost.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_replay::program::main()
}
