//! A standalone shim binary for this crate's tests, running the same code as the main binary. It
//! must stay single-threaded.

fn main() {
    match piecework_runtime::shim::dispatch(&std::env::args_os().collect::<Vec<_>>()) {
        Some(code) => std::process::exit(code.into()),
        None => {
            eprintln!("runtime-shim: expected `shim container DIR`");
            std::process::exit(2);
        }
    }
}
