//! Entry point: selects the allocator, and runs the command line.

use std::process::ExitCode;

// Sanitizers provide their own allocator.
#[cfg(not(asan))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    falconer_cli::main(env!("FALCONER_BUILD_COMMIT"))
}
