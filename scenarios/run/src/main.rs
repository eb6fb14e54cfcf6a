//! `detcd-sim` without gRPC and TLS, which only `record --endpoints` needs. That command builds and starts the full
//! program. This is a package of its own because `cargo install detcd-scenarios` must enable them, and cargo has one
//! set of default features for both uses.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_scenarios::campaign::results::Commit::stamp(detcd_commit::commit!());
    detcd_scenarios::cli::program::main()
}
