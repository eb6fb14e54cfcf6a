//! The one program of the server level. It implements `detcd-sim serve` and `detcd-sim fault`. Under the name
//! `detcd-server-sim` or `detcd-server-replay`, it is `detcd-sim` or `detcd-replay` with that level.

use std::path::PathBuf;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let main = if name.ends_with("detcd-server-sim") {
        detcd_scenarios::cli::program::main
    } else if name.ends_with("detcd-server-replay") {
        detcd_replay::program::main
    } else {
        return detcd_server_sim::serve::main();
    };
    detcd_server_sim::LEVEL.install_with_source(env!("DETCD_SOURCE"));
    detcd_scenarios::campaign::results::Commit::stamp(detcd_commit::commit!());
    main()
}
