//! What the fuzz targets share: a shard in anonymous memory, and the repair of checksums, which no mutation would get right.

use protocol::reply::Sink;
use protocol::results::{Results, Value};
use shm::layout::policy::Policy;
use shm::log::record::{record_bytes, HEADER_BYTES};
use shm::testing::memory;
use std::cell::RefCell;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use worker::commands::batch::FLAG_SCRIPTS;
use worker::commands::latencies::Latencies;
use worker::owner::{Options, Owner};
use worker::scripting::{Host, Scripts, Settings};

/// What a payload may expand to.
pub const ROOM_BYTES: usize = 4 << 20;
/// The clock stands still, so that an input gives the same result on any day.
const NOW_US: u64 = 1_700_000_000_000_000;

/// Reads and writes of every type. `k` stands for the key.
const COMMANDS: &str = "OBJECT ENCODING k; MEMORY USAGE k; PTTL k; GET k; PFCOUNT k; PFADD k a; APPEND k a
    HGETALL k; HLEN k; HRANDFIELD k -3 WITHVALUES; HSCAN k 0; HPTTL k FIELDS 1 a; HSET k a 1; HDEL k a
    LRANGE k 0 -1; LINDEX k -2; LSET k 1 a; LINSERT k AFTER a b; LREM k 0 a; RPUSH k a; LPOP k 2; LTRIM k 1 -2
    SMEMBERS k; SSCAN k 0; SADD k a; SPOP k 2
    ZRANGE k 0 -1 WITHSCORES; ZCOUNT k 0 +inf; ZSCAN k 0; ZINCRBY k 1 a; ZRANK k a; ZPOPMIN k 2
    XRANGE k - +; XINFO STREAM k FULL; XINFO GROUPS k; XINFO CONSUMERS k g; XPENDING k g; XPENDING k g - + 9
    XREADGROUP GROUP g me STREAMS k 0; XREADGROUP GROUP g me STREAMS k >; XAUTOCLAIM k g other 0 0; XADD k * f v
    XGROUP DELCONSUMER k g me; XTRIM k MAXLEN 1; XGROUP DESTROY k g
    DUMP k; DEL k";

pub struct Shard {
    pub owner: Owner,
    pub regions: [OwnedFd; 3],
}

thread_local! {
    static LATENCIES: RefCell<Latencies> = RefCell::default();
    static SCRIPTING: RefCell<Shard> = RefCell::new(Shard::with_scripts());
}

struct Quiet;

impl Host for Quiet {
    fn log(&self, _level: u8, _event: &str, _text: &str) {}

    fn start_hub(&self) -> bool {
        false
    }
}

impl Shard {
    pub fn empty() -> Shard {
        let options = Options {
            memory_bytes: ROOM_BYTES as u64,
            capacity_bytes: 16 << 20,
            log_bytes: 1 << 20,
            shard: 0,
            shards: 1,
            is_spread: false,
            policy: Policy::NoEviction,
        };
        let regions = [memory(), memory(), memory()];
        let [data, hints, log] = regions.each_ref().map(AsFd::as_fd);
        let mut owner = Owner::create(data, hints, log, &options).expect("memory for a shard");
        owner.fix_time(NOW_US);
        Shard { owner, regions }
    }

    fn with_scripts() -> Shard {
        let settings = Settings {
            folder: None,
            instance: String::new(),
            shard: 0,
            shards: 1,
            time_limit: Duration::from_millis(200),
            redis_version: "7.4.0".into(),
            run_id: "0".repeat(40),
            host: Box::new(Quiet),
        };
        let mut shard = Shard::empty();
        shard.owner.scripts = Some(Box::new(Scripts::new(settings, &shard.owner)));
        shard
    }

    /// Executes a command, whose reply must be one complete value. Returns the reply if it is a string, or an error's message.
    pub fn run(&mut self, args: &[&[u8]]) -> Result<Vec<u8>, String> {
        let reply = LATENCIES.with_borrow_mut(|latencies| self.owner.execute(&batch_of(&[args]), FLAG_SCRIPTS, latencies));
        let reply = reply.expect("a valid batch");
        let mut results = Results(&reply);
        assert_eq!(results.array(), Ok(1));
        let mut rest = results;
        assert!(rest.skip(1).is_ok() && rest.0.is_empty(), "{}", reply.escape_ascii());
        match results.value().expect("a value") {
            Value::Error(_, message, _) => Err(message.into()),
            Value::Bytes(bytes) => Ok(bytes.into()),
            _ => Ok(Vec::new()),
        }
    }

    /// Reads, changes and deletes a key, since a value that a parser has accepted must not harm a later command.
    pub fn exercise(&mut self, key: &[u8]) {
        for command in COMMANDS.split([';', '\n']) {
            let words = command.split_whitespace();
            let args: Vec<&[u8]> = words.map(|word| if word == "k" { key } else { word.as_bytes() }).collect();
            let _ = self.run(&args);
        }
    }

    /// Checks the shard's accounts before and after the housekeeping.
    pub fn verify(&mut self) {
        self.owner.verify().expect("consistent accounts");
        self.owner.tick(Duration::from_secs(1)).expect("a consistent region");
        self.owner.verify().expect("consistent accounts");
    }
}

pub fn batch_of(commands: &[&[&[u8]]]) -> Vec<u8> {
    let mut payload = Vec::new();
    payload.array(commands.len());
    for args in commands {
        payload.array(args.len());
        args.iter().for_each(|arg| payload.bytes(arg));
    }
    payload
}

/// Runs a script in the real sandbox. It may reach its limit of time or memory, but must not fail otherwise.
pub fn eval(script: &str, arguments: &[&[u8]]) {
    let args = [&[b"EVAL", script.as_bytes(), b"0"], arguments].concat();
    if let Err(message) = SCRIPTING.with_borrow_mut(|shard| shard.run(&args)) {
        assert!(message.contains("time limit") || message.contains("memory"), "{message}");
    }
}

/// The complete log records at the start of `data`, with correct lengths and checksums.
pub fn sealed_records(mut data: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::new();
    while let Some(header) = data.first_chunk::<{ HEADER_BYTES as usize }>() {
        let size = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().unwrap()) as usize;
        let Some(record) = data.split_off(..record_bytes(size(32), size(36)) as usize) else {
            break;
        };
        sealed.extend((record.len() as u32).to_le_bytes());
        sealed.extend(crc32c::crc32c(&record[8..]).to_le_bytes());
        sealed.extend(&record[8..]);
    }
    sealed
}
