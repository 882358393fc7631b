//! With the feature `library`, makes libshmcache and the licence notices in OUT_DIR, from which maturin copies them into the
//! wheel (pyproject.toml).

use std::collections::BTreeMap;
use std::env::var;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NOTICES_HEAD: &str = "\
shmcache's engine and libshmcache are built with the Rust crates below, and with Rust's standard library
(by the Rust Project Contributors, under the MIT licence or the Apache License 2.0).
";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("CARGO_FEATURE_LIBRARY").is_err() {
        return;
    }
    for source in ["Cargo.toml", "Cargo.lock", "shm", "protocol", "reads", "permits", "library"] {
        println!("cargo::rerun-if-changed=../{source}");
    }
    let (out, target) = (PathBuf::from(var("OUT_DIR").unwrap()), var("TARGET").unwrap());
    fs::write(out.join("LICENSE.crates"), notices(&target)).unwrap();
    if var("CARGO_CFG_TARGET_OS").unwrap() == "linux" {
        build_library(&out, &target);
        let description = include_str!("../library/shmcache.pc.in").replace("@VERSION@", env!("CARGO_PKG_VERSION"));
        fs::write(out.join("shmcache.pc"), description).unwrap();
    }
}

/// The licence files of all dependencies on this target. A text that several crates share appears once.
fn notices(target: &str) -> String {
    let metadata = Command::new(var("CARGO").unwrap())
        .args(["metadata", "--format-version=1", "--filter-platform", target])
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo starts");
    assert!(metadata.status.success(), "the dependencies could not be listed");
    let mut sources_by_text = BTreeMap::<String, Vec<String>>::new();
    // A JSON parser for this one field would lengthen every build.
    for rest in String::from_utf8_lossy(&metadata.stdout)
        .split(r#""manifest_path":""#)
        .skip(1)
    {
        let directory = Path::new(rest.split_once("/Cargo.toml\"").unwrap().0);
        let listings = [directory.to_owned(), directory.join("LICENSES")].map(fs::read_dir);
        for file in listings.into_iter().flatten().flatten().flatten() {
            let inner = file.path().strip_prefix(directory).unwrap().to_owned();
            let name = inner.to_string_lossy().to_uppercase();
            if ["LICEN", "COPY", "NOTICE"].iter().any(|word| name.contains(word)) && file.path().is_file() {
                let source = Path::new(directory.file_name().unwrap()).join(inner);
                let text = String::from_utf8_lossy(&fs::read(file.path()).unwrap()).into_owned();
                sources_by_text
                    .entry(text)
                    .or_default()
                    .push(format!("=== {}\n", source.display()));
            }
        }
    }
    let sections = sources_by_text
        .iter()
        .map(|(text, sources)| format!("\n{}\n{text}", sources.concat()));
    NOTICES_HEAD.to_owned() + &sections.collect::<String>()
}

/// maturin builds only one crate, and stable Cargo cannot depend on a cdylib. The second Cargo inherits linker and flags.
fn build_library(out: &Path, target: &str) {
    let profile = var("PROFILE").unwrap();
    let status = Command::new(var("CARGO").unwrap())
        .args(["build", "--manifest-path", "../library/Cargo.toml", "--target", target])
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
    fs::copy(built, out.join("libshmcache.so")).expect("the library was built");
}
