//! Limits of scripts. docs/guides/scripting.md lists those that users can reach.

use std::time::Duration;

/// The text of one script or library.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Scripts that a worker caches, and their texts together. The least recently used go first.
pub const CACHED_MAX: usize = 10_000;
pub const CACHED_BYTES_MAX: usize = 32 << 20;
/// Texts of the compiled scripts. The garbage collector visits all of their code.
pub const COMPILED_BYTES_MAX: usize = 4 << 20;
pub const LIBRARIES_MAX: usize = 1_000;
pub const LIBRARIES_BYTES_MAX: usize = 16 << 20;

/// What a running script may allocate at first. Each byte of its arguments and its commands' replies adds `MEMORY_PER_INPUT_BYTE`,
/// so a runaway script ends early, and one that moves large values does not.
pub const MEMORY_BYTES_MIN: usize = 64 << 20;
pub const MEMORY_PER_INPUT_BYTE: usize = 8;
pub const MEMORY_BYTES_MAX: usize = 1 << 30;
/// What the Lua state may keep between scripts before it is replaced.
pub const STATE_BYTES_MAX: usize = 128 << 20;
/// Native stack for functions that call Lua again, such as pcall and string.gsub.
pub const NATIVE_STACK_BYTES_MAX: usize = 1 << 20;
/// Nesting of JSON and MessagePack values.
pub const NESTING_MAX: usize = 1_000;

pub const RESULT_VALUES_MAX: usize = 1_000_000;
pub const RESULT_DEPTH_MAX: usize = 100;
/// The result, and all arguments of one command, if the script may allocate that much. Lua stores a repeated string only once.
pub const OUTPUT_BYTES_MAX: usize = 512 << 20;
/// Calls of one script that MONITOR shows with their arguments.
pub const TOLD_BYTES_MAX: usize = 1 << 20;
pub const LOG_LINE_BYTES_MAX: usize = 4096;

/// Messages that one script or transaction publishes.
pub const PUBLISHED_MAX: usize = 10_000;
pub const PUBLISHED_BYTES_MAX: usize = 64 << 20;
/// How long a worker waits for the hub.
pub const HUB_TIMEOUT: Duration = Duration::from_secs(1);

/// After this time a script gets only real results: a wrong guess could keep it in a loop. For the same reason, its
/// deferred writes are sent at this interval.
pub const GUESSING_TIME: Duration = Duration::from_millis(5);
/// After this time a script shows in its marker file, and SCRIPT KILL can end it.
pub const NOTICE: Duration = Duration::from_millis(50);
/// A script that still runs this long after its time limit ends with its worker.
pub const GRACE: Duration = Duration::from_secs(30);
