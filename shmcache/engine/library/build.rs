//! Linker options of libshmcache.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,libshmcache.so");
        // `shm::forks` registers fork handlers, and mappings outlive their handles.
        println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    }
}
