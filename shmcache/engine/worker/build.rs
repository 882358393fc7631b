//! Builds LuaJIT's interpreter, without the JIT compiler and the FFI, as a static library.

use std::env;
use std::path::Path;

/// `make` finds them in `OUT_DIR`, and patches its copy of LuaJIT.
const PATCHES: [(&str, &str); 3] = [
    ("patches.mk", include_str!("luajit/patches.mk")),
    ("lua51_tables.h", include_str!("luajit/lua51_tables.h")),
    ("discarded_results.h", include_str!("luajit/discarded_results.h")),
];

#[allow(unsafe_code)]
fn set_variable(name: &str, value: &str) {
    // SAFETY: This script has only one thread.
    unsafe { env::set_var(name, value) }
}

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=SHMCACHE_SKIP_LUAJIT");
    // For clippy, and for `cargo check` of a target whose C compiler is missing (scripts/check-macos).
    if env::var_os("SHMCACHE_SKIP_LUAJIT").is_some() {
        return;
    }
    if env::var("CARGO_CFG_TARGET_OS").as_deref() == Ok("macos") {
        // Else the Makefile assumes the system that it runs on.
        set_variable("TARGET_SYS", "Darwin");
    }
    let optimization = match env::var("OPT_LEVEL").as_deref() {
        Ok("0") => "-O0",
        Ok("1") => "-O1",
        _ => "-O2",
    };
    let out_dir = env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    for (name, text) in PATCHES {
        std::fs::write(Path::new(&out_dir).join(name), text).expect("OUT_DIR is writable");
    }
    // LuaJIT's Makefile takes its variables from the environment.
    let variables = [
        (
            "CCOPT",
            format!("{optimization} -fno-sanitize=undefined -DLUAJIT_DISABLE_JIT -DLUAJIT_DISABLE_FFI"),
        ),
        // Lua errors must run the destructors of the Rust frames that they pass: see src/scripting/lua.rs.
        ("TARGET_FLAGS", "-funwind-tables -DLUAJIT_UNWIND_EXTERNAL".into()),
        // Code generators run on the build machine, also when zig compiles for the target.
        ("HOST_CC", env::var("HOST_CC").or(env::var("CC")).unwrap_or("cc".into())),
        ("HOST_CFLAGS", "-O0".into()),
        ("TARGET_AR", format!("{} rcs", env::var("AR").unwrap_or("ar".into()))),
        // Relative to OUT_DIR/luajit-build/src, because make splits this variable at spaces.
        ("MAKEFILES", "../../patches.mk".into()),
        ("TARGET_STRIP", ":".into()),
        ("TARGET_T", "libluajit.a".into()),
        ("MAKEFLAGS", format!("-j{}", env::var("NUM_JOBS").unwrap_or("1".into()))),
    ];
    for (name, value) in variables {
        set_variable(name, &value);
    }
    match luajit_src::Build::new().debug(false).try_build() {
        Ok(library) => library.print_cargo_metadata(),
        Err(error) => panic!("cannot build LuaJIT, which needs make, ar and a C compiler: {error}"),
    }
}
