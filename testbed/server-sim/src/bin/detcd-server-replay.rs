//! `detcd-replay` with the server level.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_server_sim::LEVEL.install_with_source(env!("DETCD_SOURCE"));
    detcd_replay::program::main()
}
