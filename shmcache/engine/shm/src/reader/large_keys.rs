//! Lists the keys of a shard's large collections. Their contents are not part of their own entry.

use super::walk::{KeyBuffer, Sight, Visitor};
use super::{ShardReader, Unread};
use crate::layout::roots::{root_id, ROOT_BYTES};
use crate::layout::Kind;

/// A key and the type of its collection.
pub type LargeKey = (Vec<u8>, Kind);

struct LargeKeys {
    key: KeyBuffer,
    count: usize,
    found: Vec<LargeKey>,
}

impl Visitor for LargeKeys {
    fn mark(&self) -> usize {
        self.found.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.found.truncate(mark);
    }

    fn visit(&mut self, sight: &Sight) {
        let kind = Kind::from_code(sight.meta().kind_code()).filter(|kind| kind.is_collection());
        let (Some(kind), ROOT_BYTES) = (kind, sight.meta().value_bytes() as usize) else {
            return;
        };
        let mut value = [0; ROOT_BYTES];
        sight.value(0, &mut value);
        if root_id(&value).is_some() {
            self.found.push((sight.key(&mut self.key).to_vec(), kind));
        }
    }

    fn go_on(&mut self) -> bool {
        self.found.len() < self.count
    }

    fn copies_values(&self) -> bool {
        false
    }
}

impl ShardReader {
    /// The next cursor (0 at the end), and about `count` keys from `cursor` on.
    pub fn large_keys(&self, cursor: u64, count: usize) -> Result<(u64, Vec<LargeKey>), Unread> {
        let mut keys = LargeKeys {
            key: KeyBuffer::default(),
            count,
            found: Vec::new(),
        };
        Ok((self.walk(cursor, &mut keys)?, keys.found))
    }
}
