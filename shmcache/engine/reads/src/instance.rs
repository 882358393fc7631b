//! An instance's shared memory, for threads that answer Redis commands from it.

use crate::local::{Local, Scratch};
use crate::shards::Shards;
use protocol::prefixes::in_database;
use protocol::reply::Sink;
use protocol::resp::RespSink;
use protocol::table::{self, Spec};
use protocol::{resolve, Args, Fail, ASK_OWNER};
use shm::clock::boot_us;
use shm::memory::Pages;
use shm::served::LEASE_UNTIL_AT;
use std::sync::Arc;

/// Whether `Instance::answer` takes this command.
#[inline]
pub fn is_local(spec: &Spec) -> bool {
    spec.flags & (table::LOCAL | table::ALL_SHARDS | table::BLOCKING) == table::LOCAL
}

#[derive(Clone)]
pub struct Instance {
    pub reader: Shards,
    /// Words of shared memory, with the values that they have while nothing has changed.
    pub guards: Vec<(Arc<Pages>, u64, u64)>,
    /// The cluster region, at the primary of a cluster.
    pub lease: Option<Arc<Pages>>,
}

impl Instance {
    /// Append the reply to a client's command, for the port and for libshmcache. None: the shard's worker must answer.
    ///
    /// Nothing is appended for an error. It is not inlined, so that only this crate compiles the commands for RESP.
    #[inline(never)]
    pub fn answer(
        &self,
        database: u8,
        spec: &Spec,
        args: &Args,
        scratch: &mut Scratch,
        out: &mut RespSink,
    ) -> Option<Result<(), Fail>> {
        let start = out.mark();
        out.expect(spec.reply_to(args));
        let result = in_database(database, spec, args, |args| {
            match args.iter().any(|arg| shm::parts::is_reserved(arg)).then(|| resolve(args)) {
                Some(Err(fail)) => Some(Err(fail)),
                _ => self.read(spec, args, scratch, out),
            }
        });
        if result != Some(Ok(())) {
            out.rewind(start);
        }
        result
    }

    #[inline]
    fn read(&self, spec: &Spec, args: &Args, scratch: &mut Scratch, out: &mut RespSink) -> Option<Result<(), Fail>> {
        let mut local = Local::new(&self.reader, scratch);
        let result = local.encode(spec, args, out);
        let failed = local.failed;
        scratch.trim();
        (failed.is_none() && !result.as_ref().is_err_and(|fail| fail.code == ASK_OWNER)).then_some(result)
    }

    pub fn has_same_users(&self) -> bool {
        self.guards.first().is_none_or(|(pages, at, value)| pages.word(*at) == *value)
    }

    /// Whether directory, role and users are unchanged, and a cluster's primary still has its lease.
    pub fn is_current(&self) -> bool {
        self.guards.iter().all(|(pages, at, value)| pages.word(*at) == *value)
            && self
                .lease
                .as_ref()
                .is_none_or(|region| boot_us() < region.word(LEASE_UNTIL_AT))
    }
}
