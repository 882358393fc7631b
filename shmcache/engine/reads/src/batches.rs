//! Batches that only read, answered by a reader in the place of their shard's owner.

use crate::local::{Local, Scratch};
use crate::shards::Shards;
use protocol::decode::{Batch, FULL_REPLY_BYTES};
use protocol::lines::{header as fields, Header};
use protocol::reply::Sink;
use protocol::table::{Command, Spec};
use protocol::{resolve, table, Args, ASK_OWNER};
use shm::clock::is_to_come;
use shm::layout::header::LAST_STAMP;
use shm::reader::prefetch::{prefetch, KEYS_AHEAD};
use shm::reader::Unread;

impl Shards {
    /// The owner's reply to a request: header and payload. None: it has to be asked.
    pub fn reply(&self, request: &Header, payload: &[u8], epoch: u32) -> Result<Option<(Header, Vec<u8>)>, Unread> {
        let slot = u16::from_le_bytes([request[2], request[3]]);
        let deadline_us = fields::deadline_us(request);
        let is_late = deadline_us != 0 && request[1] & fields::HOST_CLOCK != 0 && !is_to_come(deadline_us);
        if request[0] != fields::VERSION
            || request[1] & !fields::HOST_CLOCK != fields::READ_ONLY
            || slot > fields::SLOT_MAX
            || is_late
        {
            return Ok(None);
        }
        let stamp = self.shards[self.slots[slot as usize] as usize].header(LAST_STAMP);
        let mut scratch = Scratch::default();
        let mut failed = None;
        let reply = read_batch(self, payload, |spec, args, out| {
            // LCS takes long, and others wait here.
            if spec.flags & table::LOCAL == 0 || !spec.has_keys() || spec.command == Command::Lcs {
                return false;
            }
            let mark = out.mark();
            let mut local = Local::new(self, &mut scratch);
            let result = local.encode(spec, args, out);
            failed = local.failed;
            match result {
                _ if failed.is_some() => return false,
                Err(fail) if fail.code == ASK_OWNER => return false,
                Err(fail) => {
                    out.rewind(mark);
                    out.fail(&fail);
                }
                Ok(()) => {}
            }
            true
        });
        if failed == Some(Unread::Retired) {
            return Err(Unread::Retired);
        }
        let mut header = *request;
        header[1] = 0;
        header[4..8].copy_from_slice(&epoch.to_le_bytes());
        header[16..].copy_from_slice(&stamp.to_le_bytes());
        Ok(reply.map(|reply| (header, reply)))
    }
}

/// Answer a batch of commands that only read: `read` writes a result, or says that it cannot. None: another one has to answer all of it.
fn read_batch(reader: &Shards, payload: &[u8], mut read: impl FnMut(&'static Spec, &Args, &mut Vec<u8>) -> bool) -> Option<Vec<u8>> {
    let batch = Batch::parse(payload, false).ok()?;
    let mut out = Vec::with_capacity(64 + batch.count() * 16);
    out.array(batch.count());
    for number in 0..batch.count() {
        if number.is_multiple_of(KEYS_AHEAD) && number + 1 < batch.count() {
            let keys = (number..batch.count()).map(|number| {
                let shard = reader.shard_of(batch.arg(number, 1)).shard;
                (shard, shard.hash(batch.arg(number, 1)))
            });
            prefetch(keys);
        }
        let args = batch.args(number);
        if out.len() > FULL_REPLY_BYTES || batch.requester(number).is_some() || !read(resolve(&args).ok()?, &args, &mut out) {
            return None;
        }
    }
    Some(out)
}
