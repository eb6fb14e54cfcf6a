//! Implements `detcd-sim serve` and `detcd-sim fault`.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    detcd_server_sim::serve::main()
}
