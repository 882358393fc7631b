//! Function libraries, and the FUNCTION command.
//!
//! One file holds the libraries of all shards. Shard 0 changes it through its log (`owner/group/libraries.rs`), and every worker
//! checks before each call whether it has changed.

use super::library::Function;
use super::limits::{LIBRARIES_BYTES_MAX, LIBRARIES_MAX, TEXT_BYTES_MAX};
use super::runtime::{Program, Runtime};
use super::sandbox::Slot;
use super::stdlib::cmsgpack::{read, write_map, Item};
use super::{is, library, lossy, shebang, values, Failure};
use crate::owner::Owner;
use crate::rdb;
use hashlink::LinkedHashMap;
use protocol::reply::Sink;
use protocol::table::OTHERS;
use protocol::{Args, Fail, Reason, Refused};
use shm::glob;
use shm::log::libraries::Files;
use std::os::unix::fs::MetadataExt;
use std::{fs, io};

/// The start of a FUNCTION DUMP of the first releases.
const FORMER_DUMP: &[u8] = b"SHMF1";

struct Library {
    text: Vec<u8>,
    functions: Vec<Function>,
}

/// Inode, modification time and size of the file; None if it is missing.
type Version = Option<(u64, i64, i64, u64)>;

#[derive(Default)]
pub struct Functions {
    /// None without a server: then `kept` stands for the file, with the number of its writes.
    files: Option<Files>,
    kept: Option<(u64, Vec<u8>)>,
    /// The file's version and the Lua state's generation that the libraries belong to.
    loaded: Option<(Version, u64)>,
    libraries: LinkedHashMap<String, Library>,
    /// By the name in lower case.
    programs: LinkedHashMap<Vec<u8>, Program>,
    /// What the file will have if the open group commits.
    uncommitted: Option<Vec<u8>>,
    pub changes: u64,
}

/// The texts in a MessagePack array.
fn unpack(mut data: &[u8]) -> Option<Vec<Vec<u8>>> {
    let Item::Array(count @ ..=LIBRARIES_MAX) = read(&mut data)? else {
        return None;
    };
    (0..count)
        .map(|_| {
            if let Item::Binary(text) = read(&mut data)? {
                Some(text.to_vec())
            } else {
                None
            }
        })
        .collect()
}

/// The libraries in a FUNCTION DUMP of this server or of Redis.
fn undump(payload: &[u8]) -> Result<Vec<Vec<u8>>, Fail> {
    let crc32 = |data: &[u8]| {
        !data.iter().fold(!0, |crc, &byte| {
            (0..8).fold(crc ^ u32::from(byte), |crc, _| crc >> 1 ^ (0xedb8_8320 * (crc & 1)))
        })
    };
    let former = payload
        .split_last_chunk()
        .filter(|(body, check)| body.starts_with(FORMER_DUMP) && crc32(body).to_le_bytes() == **check);
    former
        .and_then(|(body, _)| unpack(&body[FORMER_DUMP.len()..]))
        .map_or_else(|| rdb::libraries(payload, LIBRARIES_BYTES_MAX), Ok)
}

fn unstored(error: io::Error) -> Fail {
    Fail::err(format!("the function libraries cannot be stored: {error}"))
}

/// The `engines` of FUNCTION STATS.
pub fn write_engines(out: &mut Vec<u8>, (libraries, functions): (usize, usize)) {
    write_map(out, 1);
    out.bytes(b"LUA");
    write_map(out, 2);
    for (name, count) in [("libraries_count", libraries), ("functions_count", functions)] {
        out.bytes(name.as_bytes());
        out.int(count as i64);
    }
}

impl Functions {
    pub fn new(files: Option<Files>) -> Functions {
        Functions {
            files,
            ..Functions::default()
        }
    }

    /// The numbers of libraries and of functions.
    pub fn counts(&self) -> (usize, usize) {
        (self.libraries.len(), self.programs.len())
    }

    pub fn find(&mut self, runtime: &mut Runtime, name: &[u8]) -> Result<Program, Fail> {
        self.refresh(runtime)?;
        self.programs
            .get(&name.to_ascii_lowercase())
            .cloned()
            .ok_or(Fail::err("Function not found").because(Reason::NoFunction))
    }

    fn version(&self) -> Version {
        let Some(files) = &self.files else {
            return self.kept.as_ref().map(|(writes, _)| (*writes, 0, 0, 0));
        };
        fs::metadata(&files.current)
            .ok()
            .map(|file| (file.ino(), file.mtime(), file.mtime_nsec(), file.size()))
    }

    fn packed(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.array(self.libraries.len());
        self.libraries.values().for_each(|library| out.bytes(&library.text));
        out
    }

    fn read(&self) -> Option<Vec<u8>> {
        match &self.files {
            Some(files) => fs::read(&files.current).ok(),
            None => self.kept.as_ref().map(|(_, data)| data.clone()),
        }
    }

    /// Has the open group commit the libraries that are loaded.
    fn save(&mut self, owner: &mut Owner) -> Result<(), Fail> {
        let packed = self.packed();
        owner.change_libraries(&packed).map_err(unstored)?;
        self.uncommitted = Some(packed);
        Ok(())
    }

    #[inline]
    pub fn end_group(&mut self, is_committed: bool) {
        let Some(packed) = self.uncommitted.take() else { return };
        if is_committed && self.files.is_none() {
            self.kept = Some((self.kept.as_ref().map_or(0, |(writes, _)| writes + 1), packed));
        }
        self.loaded = self
            .loaded
            .filter(|_| is_committed)
            .map(|(_, generation)| (self.version(), generation));
    }

    /// Loads the libraries again if the file has changed or the Lua state was replaced.
    fn refresh(&mut self, runtime: &mut Runtime) -> Result<(), Fail> {
        let mut version = self.version();
        if self.loaded == Some((version, runtime.generation)) {
            return Ok(());
        }
        let is_lost = version.is_none() && self.loaded.is_some() && !self.libraries.is_empty() && self.uncommitted.is_none();
        if let Some(files) = self.files.as_ref().filter(|_| is_lost) {
            files.restore(&self.packed()).map_err(unstored)?;
            version = self.version();
        }
        let texts = match &self.uncommitted {
            Some(packed) => unpack(packed),
            None if version.is_some() => self.read().and_then(|data| unpack(&data)),
            None => Some(Vec::new()),
        };
        let texts = texts.ok_or(Fail::err("the function libraries cannot be read"))?;
        self.loaded = None;
        self.clear(runtime)?;
        texts.iter().try_for_each(|text| self.load(runtime, text, false).map(drop))?;
        self.loaded = Some((version, runtime.generation));
        Ok(())
    }

    fn clear(&mut self, runtime: &mut Runtime) -> Result<(), Fail> {
        self.libraries.clear();
        self.programs.clear();
        Ok(runtime.with(None, |lua| {
            lua.new_table(0, 0);
            lua.set_slot(Slot::Functions);
            lua.context().last_function.set(0);
        })?)
    }

    fn remove(&mut self, runtime: &mut Runtime, name: &str) -> Option<()> {
        let library = self.libraries.remove(name)?;
        let _ = runtime.with(None, |lua| {
            lua.push_slot(Slot::Functions);
            for Function { program, .. } in library.functions {
                self.programs.remove(program.name.to_lowercase().as_bytes());
                lua.push_nil();
                lua.set_at(1, program.number);
            }
        });
        Some(())
    }

    /// Adds a library, and returns its name. After an error, the libraries must be loaded from the file again.
    fn load(&mut self, runtime: &mut Runtime, text: &[u8], replaces: bool) -> Result<String, Fail> {
        let (name, code) = shebang::of_library(text)?;
        if self.remove(runtime, &name).is_some() && !replaces {
            return Err(Fail::err(format!("Library '{name}' already exists")).because(Reason::LibraryExists));
        }
        let bytes: usize = self.libraries.values().map(|library| library.text.len()).sum();
        if self.libraries.len() >= LIBRARIES_MAX || bytes + text.len() > LIBRARIES_BYTES_MAX {
            return Err(Fail::new(
                "LIMIT",
                format!("the limit is {LIBRARIES_MAX} libraries, with {LIBRARIES_BYTES_MAX} bytes in total"),
            ));
        }
        let functions = library::run(runtime, code)?;
        let key = |function: &Function| function.program.name.to_lowercase().into_bytes();
        if let Some(function) = functions.iter().find(|function| self.programs.contains_key(&key(function))) {
            return Err(Fail::err(format!("Function {} already exists", function.program.name)));
        }
        self.programs
            .extend(functions.iter().map(|function| (key(function), function.program.clone())));
        self.libraries.insert(
            name.clone(),
            Library {
                text: text.to_vec(),
                functions,
            },
        );
        Ok(name)
    }

    /// Runs FUNCTION.
    pub(super) fn command(
        &mut self,
        runtime: &mut Runtime,
        owner: &mut Owner,
        write_error: Option<&Fail>,
        args: &Args,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let name = lossy(args[1]).to_lowercase();
        if !matches!(name.as_str(), "load" | "delete" | "flush" | "restore") {
            self.refresh(runtime)?;
            return Ok(self.inspect(&name, args, out)?);
        }
        if let Some(fail) = write_error {
            return Err(Fail::new(fail.code, fail.message.clone()).into());
        }
        if owner.is_replica() {
            return Err(Fail::new("READONLY", owner.refusal()).because(Reason::Replica).into());
        }
        if owner.shard().0 != 0 {
            return Err(Failure::Abort(Refused::Wider.into()));
        }
        if owner.in_group() && owner.reaches() {
            // No shard may call a function of a transaction that can still be abandoned.
            owner.hold_all().map_err(|refused| Failure::Abort(refused.into()))?;
        }
        self.changes += 1;
        self.refresh(runtime)?;
        let is_alone = !owner.in_group();
        let changed = owner.grouped(|owner| self.change(runtime, &name, args, out).and_then(|()| self.save(owner)));
        self.loaded = self.loaded.filter(|_| changed.is_ok());
        if is_alone {
            // The owner cannot reach its scripts while one of their commands runs.
            self.end_group(changed.is_ok());
        }
        Ok(changed?)
    }

    fn change(&mut self, runtime: &mut Runtime, name: &str, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        match (name, &args[2..]) {
            ("load", [options @ .., text]) => {
                if let Some(option) = options.iter().find(|option| !is(option, "REPLACE")) {
                    return Err(Fail::err(format!("Unknown option given: {}", lossy(option))));
                }
                if text.len() > TEXT_BYTES_MAX {
                    return Err(Fail::new(
                        "LIMIT",
                        format!("a library can have at most {TEXT_BYTES_MAX} bytes"),
                    ));
                }
                return self
                    .load(runtime, text, !options.is_empty())
                    .map(|name| out.bytes(name.as_bytes()));
            }
            ("delete", [name]) => self.remove(runtime, &lossy(name)).ok_or(Fail::err("Library not found"))?,
            ("flush", [mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => {
                Err(Fail::err("FUNCTION FLUSH only supports SYNC|ASYNC option"))?
            }
            ("flush", [] | [_]) => self.clear(runtime)?,
            ("restore", [payload]) => self.restore(runtime, payload, b"APPEND")?,
            ("restore", [payload, policy]) => self.restore(runtime, payload, policy)?,
            ("flush" | "restore", [_, ..]) => {
                let word = lossy(args[1]);
                return Err(Fail::err(format!(
                    "unknown subcommand or wrong number of arguments for '{word}'. Try FUNCTION HELP."
                )));
            }
            _ => return Err(Fail::arity(&format!("function|{name}"))),
        }
        out.ok();
        Ok(())
    }

    fn restore(&mut self, runtime: &mut Runtime, payload: &[u8], policy: &[u8]) -> Result<(), Fail> {
        if !["APPEND", "REPLACE", "FLUSH"].iter().any(|known| is(policy, known)) {
            return Err(Fail::err(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        let texts = undump(payload)?;
        if is(policy, "FLUSH") {
            self.clear(runtime)?;
        }
        for text in &texts {
            let (name, _) = shebang::of_library(text)?;
            if !is(policy, "REPLACE") && self.libraries.contains_key(&name) {
                return Err(Fail::err(format!("Library {name} already exists")).because(Reason::LibraryExists));
            }
            self.load(runtime, text, true)?;
        }
        Ok(())
    }

    fn inspect(&self, name: &str, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        match (name, &args[2..]) {
            ("list", options) => self.list(options, out)?,
            ("dump", []) => out.bytes(&rdb::library_payload(
                &self.libraries.values().map(|library| &library.text[..]).collect::<Vec<_>>(),
            )),
            ("stats", []) => {
                write_map(out, 2);
                out.bytes(b"running_script");
                out.nil();
                out.bytes(b"engines");
                write_engines(out, self.counts());
            }
            // A running script would have kept this command waiting.
            ("kill", []) => Err(Fail::new("NOTBUSY", "No scripts in execution right now."))?,
            ("help", _) => {
                let parts = OTHERS
                    .iter()
                    .filter_map(|row| Some((row.name.strip_prefix("FUNCTION ")?, row.syntax, row.summary)));
                let parts: Vec<_> = parts.chain([("HELP", "", "Show this help.")]).collect();
                out.array(1 + 2 * parts.len());
                out.status("FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
                for (name, syntax, summary) in parts {
                    out.status(format!("{name} {syntax}").trim_end());
                    out.status(&format!("    {summary}"));
                }
            }
            ("dump" | "stats" | "kill", _) => Err(Fail::arity(&format!("function|{name}")))?,
            _ => Err(Fail::err(format!(
                "unknown subcommand '{}'. Try FUNCTION HELP.",
                lossy(args[1])
            )))?,
        }
        Ok(())
    }

    fn list(&self, mut options: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
        let (mut with_code, mut pattern) = (false, None);
        while let Some(option) = options.split_off_first() {
            if is(option, "WITHCODE") && !with_code {
                with_code = true;
            } else if is(option, "LIBRARYNAME") && pattern.is_none() {
                pattern = Some(
                    options
                        .split_off_first()
                        .ok_or(Fail::err("library name argument was not given"))?,
                );
            } else {
                return Err(Fail::err(format!("Unknown argument {}", lossy(option))));
            }
        }
        let write_all = |out: &mut Vec<u8>, texts: &Args| texts.iter().for_each(|text| out.bytes(text));
        let shown = || {
            self.libraries
                .iter()
                .filter(|(name, _)| pattern.is_none_or(|pattern| glob::matches(pattern, name.as_bytes())))
        };
        out.array(shown().count());
        for (name, library) in shown() {
            write_map(out, 3 + usize::from(with_code));
            write_all(out, &[b"library_name", name.as_bytes(), b"engine", b"LUA", b"functions"]);
            out.array(library.functions.len());
            for Function {
                program,
                description,
                flags,
            } in &library.functions
            {
                write_map(out, 3);
                write_all(out, &[b"name", program.name.as_bytes(), b"description"]);
                if description.is_empty() {
                    out.nil()
                } else {
                    out.bytes(description)
                }
                out.bytes(b"flags");
                let start = out.len();
                out.array(flags.len());
                flags.iter().for_each(|flag| out.status(flag));
                values::make_set(out, start);
            }
            if with_code {
                write_all(out, &[b"library_code", &library.text]);
            }
        }
        Ok(())
    }
}
