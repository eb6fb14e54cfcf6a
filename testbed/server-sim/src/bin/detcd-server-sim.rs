//! `detcd-sim` with the server level.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_server_sim::LEVEL.install_with_source(env!("DETCD_SOURCE"));
    detcd_scenarios::campaign::results::Commit::stamp(detcd_commit::commit!());
    detcd_scenarios::cli::program::main()
}
