//! `detcd-sim` with the core of the previous release.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_mixed::EXTENSION.install();
    detcd_scenarios::campaign::results::Commit::stamp(detcd_commit::commit!());
    detcd_scenarios::cli::program::main()
}
