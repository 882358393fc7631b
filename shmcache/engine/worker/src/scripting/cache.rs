//! The script cache, and the SCRIPT command.
//!
//! EVAL reaches one worker and a later EVALSHA any other, so each worker keeps its latest texts in a folder that the others read. A
//! file that is gone, or cannot be written or read, costs a NOSCRIPT, after which clients send the text again.

use super::limits::{CACHED_BYTES_MAX, CACHED_MAX, COMPILED_BYTES_MAX, TEXT_BYTES_MAX};
use super::runtime::{Program, Runtime};
use super::{is, lossy, shebang, Failure, Settings};
use crate::owner::Owner;
use hashlink::{LinkedHashMap, LruCache};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use xxhash_rust::xxh3::xxh3_64;

/// Lower-case hexadecimal digits.
type Sha = [u8; 40];
/// What a compiled script counts besides its text.
const COMPILED_OVERHEAD_BYTES: usize = 64;

pub fn sha_of(text: &[u8]) -> Sha {
    *sha1_smol::Sha1::from(text)
        .digest()
        .to_string()
        .as_bytes()
        .first_chunk()
        .expect("40 digits")
}

struct Script {
    text: Vec<u8>,
    /// With the epoch in which it was compiled.
    compiled: (u64, Program),
    /// The number of its file, which is gone if it is below `Cache::removed_files`.
    file: usize,
}

/// The scripts in `Slot::Scripts`. When they are too many, a new epoch starts without any.
#[derive(Default)]
struct Compiled {
    epoch: u64,
    generation: u64,
    count: i32,
    bytes: usize,
}

impl Compiled {
    fn add(&mut self, runtime: &mut Runtime, sha: &Sha, text: &[u8]) -> Result<(u64, Program), Fail> {
        let (code, flags) = shebang::of_script(text)?;
        if self.generation != runtime.generation || self.bytes + text.len() > COMPILED_BYTES_MAX {
            *self = Compiled {
                epoch: self.epoch + 1,
                generation: runtime.generation,
                count: 0,
                bytes: 0,
            };
        }
        runtime.compile(code, self.count + 1)?;
        self.count += 1;
        self.bytes += text.len() + COMPILED_OVERHEAD_BYTES;
        Ok((
            self.epoch,
            Program {
                name: lossy(sha).into(),
                is_function: false,
                is_confined: super::confined::is_confined(code),
                may_push: super::confined::names_push(code),
                number: self.count,
                flags,
            },
        ))
    }
}

pub struct Cache {
    scripts: LruCache<Sha, Script>,
    /// Saves EVAL the SHA-1. The key is a fast hash of the text.
    shas: LinkedHashMap<u64, Sha>,
    bytes: usize,
    compiled: Compiled,
    flushes: u64,
    own_folder: Option<PathBuf>,
    other_folders: Vec<PathBuf>,
    /// The files in `own_folder` with their sizes, oldest first.
    files: VecDeque<(Sha, usize)>,
    file_bytes: usize,
    removed_files: usize,
}

impl Cache {
    pub fn new(settings: &Settings) -> Cache {
        let mut folders: Vec<_> = (0..settings.shards)
            .map(|shard| settings.worker_path(shard, "texts"))
            .collect();
        let own_folder = folders.remove(settings.shard.into());
        let _ = own_folder.as_ref().map(fs::remove_dir_all);
        let (scripts, shas) = (LruCache::new_unbounded(), LinkedHashMap::new());
        Cache {
            scripts,
            shas,
            bytes: 0,
            compiled: Compiled::default(),
            flushes: 0,
            own_folder,
            other_folders: folders.into_iter().flatten().collect(),
            files: VecDeque::new(),
            file_bytes: 0,
            removed_files: 0,
        }
    }

    /// The number of scripts, and the bytes of their texts.
    pub fn size(&self) -> (usize, usize) {
        (self.scripts.len(), self.bytes)
    }

    /// A cached script, compiled. If `text` is given, the script must have that text.
    fn get(&mut self, runtime: &mut Runtime, sha: &Sha, text: Option<&[u8]>) -> Option<Result<Program, Fail>> {
        let script = self
            .scripts
            .get_mut(sha)
            .filter(|script| text.is_none_or(|text| text == script.text))?;
        if script.compiled.0 != self.compiled.epoch || self.compiled.generation != runtime.generation {
            match self.compiled.add(runtime, sha, &script.text) {
                Ok(compiled) => script.compiled = compiled,
                Err(fail) => return Some(Err(fail)),
            }
        }
        Some(Ok(script.compiled.1.clone()))
    }

    pub fn by_text(&mut self, runtime: &mut Runtime, text: &[u8]) -> Result<Program, Fail> {
        let hash = xxh3_64(text);
        if let Some(found) = self
            .shas
            .get(&hash)
            .copied()
            .and_then(|sha| self.get(runtime, &sha, Some(text)))
        {
            return found;
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(Fail::new(
                "LIMIT",
                format!("a script can have at most {TEXT_BYTES_MAX} bytes"),
            ));
        }
        let sha = sha_of(text);
        let compiled = self.compiled.add(runtime, &sha, text)?;
        let program = compiled.1.clone();
        self.shas.insert(hash, sha);
        let file = self.share(&sha, text);
        self.bytes += text.len();
        self.bytes -= self
            .scripts
            .insert(
                sha,
                Script {
                    text: text.to_vec(),
                    compiled,
                    file,
                },
            )
            .map_or(0, |old| old.text.len());
        while self.scripts.len() > CACHED_MAX || self.bytes > CACHED_BYTES_MAX {
            let (_, old) = self.scripts.remove_lru().expect("the cache is over its limit");
            self.bytes -= old.text.len();
            self.shas.remove(&xxh3_64(&old.text));
        }
        Ok(program)
    }

    /// Write a text for the other workers. The files of all workers together keep the limits of one cache.
    fn share(&mut self, sha: &Sha, text: &[u8]) -> usize {
        let Some(folder) = self.own_folder.as_ref().filter(|_| !self.other_folders.is_empty()) else {
            return 0;
        };
        let workers = self.other_folders.len() + 1;
        self.file_bytes += text.len();
        while self.files.len() >= CACHED_MAX / workers || self.file_bytes > CACHED_BYTES_MAX / workers {
            let Some((old, bytes)) = self.files.pop_front() else { break };
            (self.file_bytes, self.removed_files) = (self.file_bytes - bytes, self.removed_files + 1);
            let _ = fs::remove_file(folder.join(&*lossy(&old)));
        }
        self.files.push_back((*sha, text.len()));
        let _ = fs::DirBuilder::new().mode(0o700).create(folder);
        let _ = fs::write(folder.join(&*lossy(sha)), text);
        self.removed_files + self.files.len() - 1
    }

    /// Whether every worker can run this script.
    fn has(&mut self, runtime: &mut Runtime, name: &[u8]) -> bool {
        let sha = Sha::try_from(name.to_ascii_lowercase()).unwrap_or([0; 40]);
        match self.scripts.peek(&sha) {
            None => return self.by_sha(runtime, name).is_ok(),
            Some(script) if script.file < self.removed_files => {
                let file = self.share(&sha, &script.text.clone());
                self.scripts.peek_mut(&sha).into_iter().for_each(|script| script.file = file);
            }
            Some(_) => {}
        }
        true
    }

    pub fn by_sha(&mut self, runtime: &mut Runtime, name: &[u8]) -> Result<Program, Fail> {
        let missing = || Fail::new("NOSCRIPT", "No matching script. Please use EVAL.");
        let mut sha = Sha::try_from(name).map_err(|_| missing())?;
        sha.make_ascii_lowercase();
        self.get(runtime, &sha, None).unwrap_or_else(|| {
            let folders = self.other_folders.iter().filter(|_| sha.iter().all(u8::is_ascii_hexdigit));
            // Another worker's file may be half written.
            let text = folders
                .filter_map(|folder| fs::read(folder.join(&*lossy(&sha))).ok())
                .find(|text| sha_of(text) == sha);
            self.by_text(runtime, &text.ok_or_else(missing)?)
        })
    }

    /// Forgets all scripts if a transaction of another worker has run SCRIPT FLUSH.
    #[inline]
    pub fn follow_flushes(&mut self, flushes: u64, runtime: &mut Runtime) {
        if std::mem::replace(&mut self.flushes, flushes) != flushes {
            self.clear(runtime);
        }
    }

    fn clear(&mut self, runtime: &mut Runtime) {
        self.scripts.clear();
        self.shas.clear();
        self.files.clear();
        (self.bytes, self.file_bytes) = (0, 0);
        runtime.reset();
    }

    /// Runs SCRIPT.
    pub(super) fn command(
        &mut self,
        runtime: &mut Runtime,
        owner: &mut Owner,
        args: &Args,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let name = lossy(args[1]).to_lowercase();
        runtime.limit_size();
        match (name.as_str(), &args[2..]) {
            ("load", [text]) => out.bytes(self.by_text(runtime, text)?.name.as_bytes()),
            ("exists", shas @ [_, ..]) => {
                out.array(shas.len());
                shas.iter().for_each(|sha| out.flag(self.has(runtime, sha)));
            }
            ("flush", [mode]) if !is(mode, "SYNC") && !is(mode, "ASYNC") => {
                Err(Fail::err("SCRIPT FLUSH only support SYNC|ASYNC option"))?
            }
            ("flush", [] | [_]) => {
                // Outside transactions, every worker gets the command itself.
                if owner.in_group() && owner.reaches() {
                    owner
                        .flush_scripts_of_peers()
                        .map_err(|refused| Failure::Abort(refused.into()))?;
                }
                // No worker may learn a flushed script again from another one.
                self.other_folders
                    .iter()
                    .chain(&self.own_folder)
                    .for_each(|folder| drop(fs::remove_dir_all(folder)));
                self.clear(runtime);
                out.ok();
            }
            ("load" | "exists" | "flush", _) => Err(Fail::arity(&format!("script|{name}")))?,
            _ => Err(Fail::err(format!(
                "unknown subcommand '{}'. Try SCRIPT HELP.",
                lossy(args[1])
            )))?,
        }
        Ok(())
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let _ = self.own_folder.as_ref().map(fs::remove_dir_all);
    }
}
