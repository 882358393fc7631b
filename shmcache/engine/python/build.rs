//! With the feature `library`, builds libshmcache into OUT_DIR, from which maturin copies it into the wheel (pyproject.toml).
//!
//! maturin builds only one crate, and stable Cargo cannot depend on a cdylib. The second Cargo inherits linker and flags.

use std::env::var;
use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("CARGO_FEATURE_LIBRARY").is_err() || var("CARGO_CFG_TARGET_OS").unwrap() != "linux" {
        return;
    }
    for source in ["Cargo.toml", "Cargo.lock", "shm", "protocol", "reads", "permits", "library"] {
        println!("cargo::rerun-if-changed=../{source}");
    }
    let (out, target) = (PathBuf::from(var("OUT_DIR").unwrap()), var("TARGET").unwrap());
    let profile = var("PROFILE").unwrap();
    let status = Command::new(var("CARGO").unwrap())
        .args(["build", "--manifest-path", "../library/Cargo.toml", "--target", &target])
        .args((profile == "release").then_some("--release"))
        // The tests spend less time in the library than the optimiser would.
        .env("CARGO_PROFILE_DEV_OPT_LEVEL", "0")
        // The first Cargo has locked its own directories.
        .env("CARGO_TARGET_DIR", out.join("target"))
        .env("CARGO_BUILD_BUILD_DIR", out.join("target"))
        .status()
        .expect("cargo starts");
    assert!(status.success(), "libshmcache could not be built");
    let built = out.join("target").join(target).join(profile).join("libshmcache.so");
    std::fs::copy(built, out.join("libshmcache.so")).expect("the library was built");
}
