//! The time limit of a script, and the marker files for BUSY and SCRIPT KILL (`server/common/running_script.py`).

use super::limits::{GRACE, GUESSING_TIME, NOTICE};
use super::lua::{set_alarm, Lua};
use super::Settings;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Args, Refused};
use shm::clock::monotonic_us;
use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Instructions between two clock readings. Fewer run if they take longer than `HOOK_INTERVAL`: some copy megabytes.
const HOOK_INSTRUCTIONS_MAX: i32 = 1_000;
const HOOK_INTERVAL: Duration = Duration::from_millis(2);
/// Steps of a native loop between two clock readings.
const STEPS_MAX: usize = 4096;
const MARKER_WORDS_MAX: usize = 32;
const MARKER_WORD_BYTES_MAX: usize = 128;

pub struct Timer {
    limit: Duration,
    /// The marker, and the file that asks for the script's end. None without a server.
    files: Option<(PathBuf, PathBuf)>,
    begun: Cell<Instant>,
    /// Times since `begun`.
    hooked: Cell<Duration>,
    next_flush: Cell<Duration>,
    next_notice: Cell<Duration>,
    instructions: Cell<i32>,
    steps: Cell<usize>,
    is_marked: Cell<bool>,
    /// Once set, every instruction raises an error.
    pub is_stopped: Cell<bool>,
}

impl Timer {
    pub fn new(settings: &Settings) -> Timer {
        Timer {
            limit: settings.time_limit,
            files: (settings.worker_path(settings.shard, "script")).zip(settings.worker_path(settings.shard, "kill")),
            begun: Cell::new(Instant::now()),
            hooked: Cell::default(),
            next_flush: Cell::default(),
            next_notice: Cell::default(),
            instructions: Cell::new(0),
            steps: Cell::new(0),
            is_marked: Cell::new(false),
            is_stopped: Cell::new(false),
        }
    }

    pub fn start(&self, lua: &Lua, now: Instant) {
        self.begun.set(now);
        self.hooked.set(Duration::ZERO);
        self.next_flush.set(GUESSING_TIME);
        self.next_notice.set(NOTICE);
        self.set_pace(lua, HOOK_INSTRUCTIONS_MAX);
    }

    /// Returns whether the script was stopped.
    pub fn finish(&self) -> bool {
        if let Some((marker, kill)) = self.files.as_ref().filter(|_| self.is_marked.take()) {
            set_alarm(0);
            let _ = (fs::remove_file(marker), fs::remove_file(kill));
        }
        self.is_stopped.take()
    }

    fn set_pace(&self, lua: &Lua, instructions: i32) {
        if self.instructions.replace(instructions) != instructions {
            lua.set_hook(instructions);
        }
    }

    /// Stops the script if its time is over or a client has asked for that.
    fn check(&self, lua: &Lua, now: Instant) -> Duration {
        let elapsed = now - self.begun.get();
        if !self.is_stopped.get() && elapsed >= self.next_flush.get().min(self.limit) {
            lua.verify_with(Owner::flush_deferred);
            // From its end, or one slow flush would follow another.
            self.next_flush.set(self.begun.get().elapsed() + GUESSING_TIME);
        }
        if self.is_stopped.get() || elapsed >= self.limit {
            lua.stop();
        }
        if let Some((marker, kill)) = self.files.as_ref().filter(|_| elapsed >= self.next_notice.get()) {
            self.next_notice.set(elapsed + NOTICE / 5);
            if !self.is_marked.replace(true) {
                set_alarm((self.limit + GRACE).as_secs().try_into().unwrap_or(u32::MAX));
                let _ = fs::remove_file(kill);
                let text = lua.with_session(|session| describe(session.command, session.function_counts, elapsed));
                // Without the file, the time limit still ends the script.
                let _ = fs::write(
                    marker,
                    text.unwrap_or_else(|| describe(&[b"function", b"load"], (0, 0), elapsed)),
                );
            } else if kill.exists() {
                lua.stop();
            }
        }
        elapsed
    }
}

fn describe(command: &Args, counts: (usize, usize), elapsed: Duration) -> Vec<u8> {
    let words = &command[1..command.len().min(MARKER_WORDS_MAX)];
    let mut out = Vec::new();
    out.array(3);
    out.array(1 + words.len());
    out.bytes(&command[0].to_ascii_lowercase());
    words
        .iter()
        .for_each(|word| out.bytes(&word[..word.len().min(MARKER_WORD_BYTES_MAX)]));
    out.int(monotonic_us() as i64 * 1000 - elapsed.as_nanos() as i64);
    super::functions::write_engines(&mut out, counts);
    out
}

pub fn on_hook(lua: &Lua) {
    let timer = &lua.context().timer;
    let elapsed = timer.check(lua, Instant::now());
    let took = elapsed.saturating_sub(timer.hooked.replace(elapsed));
    let factor = (HOOK_INTERVAL.as_secs_f64() / took.as_secs_f64()).min(4.0);
    timer.set_pace(
        lua,
        ((f64::from(timer.instructions.get()) * factor) as i32).clamp(2, HOOK_INSTRUCTIONS_MAX),
    );
}

impl Lua {
    /// Ends the script with an error that it cannot catch.
    pub fn stop(&self) -> ! {
        let timer = &self.context().timer;
        timer.is_stopped.set(true);
        timer.set_pace(self, 1);
        self.push("the script was stopped");
        self.throw()
    }

    /// Stops the script if a predicted result that it has got was wrong, or a deferred write has failed.
    pub fn verify_with(&self, flush: fn(&mut Owner) -> Result<(), Refused>) {
        let is_aborted = self.with_session(|session| {
            let confirmed = flush(session.owner);
            confirmed.map_err(|refused| session.abort = Some(refused.into())).is_err()
        });
        if is_aborted == Some(true) {
            self.stop();
        }
    }

    pub fn check_time(&self) {
        self.check_time_at(Instant::now());
    }

    pub fn check_time_at(&self, now: Instant) {
        self.context().timer.check(self, now);
    }

    /// Counts the work of a native loop, in values. The hook does not see that work.
    #[inline]
    pub fn spend(&self, steps: usize) {
        let timer = &self.context().timer;
        timer.steps.set(timer.steps.get() + steps);
        if timer.steps.get() >= STEPS_MAX {
            timer.steps.set(0);
            self.check_time();
        }
    }
}
