//! Links debug builds at a fixed address.
//!
//! An unoptimized binary has 600,000 relocations. The loader would apply them whenever a test starts
//! a command, a shim or a runner. Release builds remain position-independent.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_set_to = |name, value| std::env::var(name).is_ok_and(|actual| actual == value);
    if is_set_to("PROFILE", "debug") && is_set_to("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}
