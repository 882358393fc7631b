//! What a reading command can see: the entries of a shard, and the trees of its large collections.

use protocol::{Fail, ASK_OWNER};
use shm::layout::Kind;
use shm::parts::CollectionId;
use shm::reader::syncs::Syncs;
use shm::tree::{Pages, Torn, Trees};

/// The reader's retries ran out, or its region is retired: the reader knows which.
#[derive(Debug, PartialEq, Eq)]
pub struct Busy;

/// Which part of the value is wanted.
#[derive(Clone, Copy)]
pub enum Part {
    Nothing,
    All,
    /// First and last byte, as GETRANGE has them.
    Range(i64, i64),
}

impl Part {
    /// Start and length within a value of `total` bytes.
    pub fn of(self, total: u64) -> (u64, u64) {
        match self {
            Part::Nothing => (0, 0),
            Part::All => (0, total),
            Part::Range(first, last) => {
                let total = total as i64;
                // As Redis: both from the end and in the wrong order is nothing, even where clamping would make them meet.
                if first < 0 && last < 0 && first > last {
                    return (0, 0);
                }
                let clamp = |end: i64| if end < 0 { (total + end).max(0) } else { end };
                let (first, last) = (clamp(first), clamp(last).min(total - 1));
                if total == 0 || first > last {
                    (0, 0)
                } else {
                    (first as u64, (last - first + 1) as u64)
                }
            }
        }
    }
}

/// A live entry, consistent in itself.
pub struct Seen<'a> {
    pub stamp: u64,
    /// Unix ms; 0 = none.
    pub deadline: u64,
    pub kind_code: u8,
    /// Bytes of the whole value.
    pub total: u64,
    /// The part that was asked for.
    pub value: &'a [u8],
}

pub trait View {
    /// Somebody else may change what is looked at between two looks.
    const CONCURRENT: bool;
    type Pages<'a>: Pages;
    fn time_ms(&mut self) -> u64;
    /// Look at a key's live entry; it counts as an access.
    fn look<T>(&mut self, key: &[u8], part: Part, visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy>;

    /// As `look`, without the value, and no use of the key for eviction. Redis calls it LOOKUP_NOTOUCH.
    fn peek<T>(&mut self, key: &[u8], visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy>;

    /// As `look`, at a key that the command has looked at before.
    fn look_again<T>(&mut self, key: &[u8], visit: impl FnOnce(Option<Seen>) -> T) -> Result<T, Busy> {
        self.look(key, Part::All, visit)
    }

    /// Run a read whose looks are neither hits nor misses.
    fn uncounted<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T;

    /// Values that are copied before the reply is written count, too, because a request may name one many times.
    fn reply_room(&self) -> protocol::reply::ReplyRoom {
        protocol::reply::ReplyRoom::of_process()
    }

    /// Say that these keys come next.
    fn prefetch(&self, _key: &[u8]) {}

    /// Read the large collection whose root the latest `look` has seen at this key.
    ///
    /// `read` also gets a Unix time in ms: hash fields with a deadline up to it have expired.
    fn trees<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        collection: CollectionId,
        read: impl FnOnce(&mut Trees<'_, Self::Pages<'_>>, u64) -> Result<T, Torn>,
    ) -> Result<T, Busy>;

    /// For a reader: those of the slot's shard. The owner checks for a sync before it runs a command.
    fn syncs(&self, _slot: u16) -> Syncs {
        Syncs::default()
    }

    /// Something random.
    fn draw(&mut self) -> u64;

    /// Whether all that was looked at was there at one moment. A command with several keys is asked so at its end; who computes for long asks before.
    fn meet(&mut self) -> Result<(), Busy> {
        Ok(())
    }
}

/// The value of a string, or the part that was asked for; None without a key.
pub fn string_of<'a>(seen: Option<Seen<'a>>) -> Result<Option<&'a [u8]>, Fail> {
    match seen {
        Some(seen) => expect_string(seen.kind_code).map(|()| Some(seen.value)),
        None => Ok(None),
    }
}

impl From<Busy> for Fail {
    fn from(_: Busy) -> Fail {
        Fail::new(ASK_OWNER, "the bucket is being changed, or only the owner knows")
    }
}

/// The only kind that string commands accept.
#[inline]
pub fn expect_string(kind_code: u8) -> Result<(), Fail> {
    if kind_code == Kind::String as u8 {
        Ok(())
    } else {
        Err(Fail::wrong_type())
    }
}
