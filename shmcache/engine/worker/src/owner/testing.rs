//! Regions in anonymous memory, for tests.

use super::{Options, Owner};
use protocol::reply::Sink;
use protocol::resolve;
use shm::layout::check::OwnError;
use shm::layout::policy::Policy;
use shm::layout::Kind;
use shm::log::record::{Effect, Record};
use shm::reader::ShardReader;
use shm::testing::memory;
use std::os::fd::{AsFd, OwnedFd};

pub struct Regions {
    pub data: OwnedFd,
    pub hints: OwnedFd,
    pub log: OwnedFd,
}

impl Default for Regions {
    fn default() -> Regions {
        Regions::new()
    }
}

impl Regions {
    pub fn new() -> Regions {
        Regions {
            data: memory(),
            hints: memory(),
            log: memory(),
        }
    }

    pub fn create(&self, memory_bytes: u64, log_bytes: u64, policy: Policy) -> Owner {
        let options = Options {
            memory_bytes,
            capacity_bytes: memory_bytes.max(16 << 20),
            log_bytes,
            shard: 0,
            shards: 1,
            is_spread: false,
            policy,
        };
        let mut owner = Owner::create(self.data.as_fd(), self.hints.as_fd(), self.log.as_fd(), &options).expect("memory for a test");
        owner.use_short_headers();
        // Tests read the log without registering a tailer, and need its values (`LogWriter::wants_value`).
        owner.log.map().store(shm::layout::log::TAILERS_AT + shm::layout::log::TAILER_NAME, 1);
        owner
    }

    pub fn attach(&self) -> Result<Owner, OwnError> {
        Owner::attach(self.data.as_fd(), self.hints.as_fd(), self.log.as_fd())
    }

    /// The decider has committed what the former owner prepared.
    pub fn attach_committing(&self) -> Result<Owner, OwnError> {
        Owner::attach_deciding(self.data.as_fd(), self.hints.as_fd(), self.log.as_fd(), true)
    }

    pub fn reader(&self) -> ShardReader {
        ShardReader::open(self.data.as_fd(), self.hints.as_fd()).expect("a region that was created")
    }
}

/// Run one command; its reply as msgpack.
pub fn run(owner: &mut Owner, args: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    match resolve(args) {
        Ok(spec) => owner.run(spec, args, &mut out),
        Err(fail) => out.fail(&fail),
    }
    out
}

/// The record of a SET as another host sends it.
pub fn set_record(key: &[u8], value: &[u8], stamp: u64) -> Vec<u8> {
    let mut data = Vec::new();
    let record = Record {
        seq: 1,
        stamp,
        epoch: 1,
        node: 0,
        effect: Effect::Set,
        kind: Kind::String,
        event: 0,
        more: false,
        created: false,
        deadline: 0,
        key,
        value,
    };
    record.encode(&mut data);
    data
}
