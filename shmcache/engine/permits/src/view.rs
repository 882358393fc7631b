//! What a library needs to read as the gateway does: its regions, slot table and guards.
//!
//! A number is a little-endian u64. Bytes and lists begin with their length. An option is a list of at most one.

use reads::instance::Instance;
use shm::layout::SLOT_COUNT;
use shm::slots::SlotSet;
use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

/// A shared memory object. Its name may be given to another one, but not its inode while the gateway maps it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    pub name: String,
    pub inode: u64,
}

/// Open an object by a name that came from a socket or a region, and so may be anything.
pub fn open_object(name: &str, writable: bool) -> io::Result<File> {
    let is_plain = |rest: &str| {
        rest.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    if !name.strip_prefix("/shmcache.").is_some_and(is_plain) {
        return Err(io::ErrorKind::NotFound.into());
    }
    OpenOptions::new()
        .read(true)
        .write(writable)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(format!("/dev/shm{name}"))
}

impl Object {
    pub fn open(&self, writable: bool) -> io::Result<File> {
        let file = open_object(&self.name, writable)?;
        match file.metadata()?.ino() == self.inode {
            true => Ok(file),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// The data, as `reads::shards::Shards` has them.
#[derive(Clone, PartialEq, Eq)]
pub struct Data {
    /// Data and hints of each shard.
    pub shards: Vec<[Object; 2]>,
    pub slots: Vec<u16>,
    /// The cluster region, for its served slots.
    pub cluster: Option<Object>,
}

/// `reads::instance::Instance` by names.
#[derive(Clone, PartialEq, Eq)]
pub struct Memory {
    pub data: Data,
    pub guards: Vec<(Object, u64, u64)>,
    pub lease: Option<Object>,
}

impl Memory {
    /// None unless all that the instance maps still has one of these names.
    pub fn of(instance: &Instance, names: &[String]) -> Option<Memory> {
        let inode = |name: &String| Some(std::fs::symlink_metadata(format!("/dev/shm{name}")).ok()?.ino());
        let names: HashMap<u64, &String> = names.iter().filter_map(|name| Some((inode(name)?, name))).collect();
        let object = |inode: u64| {
            names.get(&inode).map(|&name| Object {
                name: name.clone(),
                inode,
            })
        };
        let optional = |inode: Option<u64>| inode.map_or(Some(None), |inode| object(inode).map(Some));
        let readers = &instance.reader.shards;
        let shards = readers
            .iter()
            .map(|shard| Some([object(shard.inodes[0])?, object(shard.inodes[1])?]));
        let guards = instance
            .guards
            .iter()
            .map(|(pages, at, value)| Some((object(pages.inode())?, *at, *value)));
        Some(Memory {
            data: Data {
                shards: shards.collect::<Option<_>>()?,
                slots: instance.reader.slots.to_vec(),
                cluster: optional(readers[0].cluster_region().map(|region| region.inode()))?,
            },
            guards: guards.collect::<Option<_>>()?,
            lease: optional(instance.lease.as_ref().map(|pages| pages.inode()))?,
        })
    }
}

/// What a Redis Cluster node answers without a redirect or a wait.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterRule {
    pub slots: SlotSet,
    /// Otherwise only connections that have sent READONLY are answered.
    pub is_primary: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub struct View {
    pub memory: Memory,
    /// With `--resp-cluster`.
    pub rule: Option<ClusterRule>,
    /// With more unread replies, the port might close the connection.
    pub unread_bytes_max: u64,
}

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn object(&mut self, object: &Object) {
        self.bytes(object.name.as_bytes());
        self.number(object.inode);
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Writer, &T)) {
        self.number(items.len() as u64);
        items.iter().for_each(|item| write(self, item));
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn number(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    fn object(&mut self) -> Option<Object> {
        Some(Object {
            name: std::str::from_utf8(self.bytes()?).ok()?.into(),
            inode: self.number()?,
        })
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }
}

impl View {
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, Memory { data, guards, lease }) = (Writer::default(), &self.memory);
        out.list(&data.shards, |out, pair| pair.iter().for_each(|object| out.object(object)));
        out.bytes(&data.slots.iter().flat_map(|shard| shard.to_le_bytes()).collect::<Vec<_>>());
        out.list(data.cluster.as_slice(), Writer::object);
        out.list(guards, |out, (object, at, value)| {
            out.object(object);
            out.number(*at);
            out.number(*value);
        });
        out.list(lease.as_slice(), Writer::object);
        out.list(self.rule.as_slice(), |out, rule| {
            out.bytes(rule.slots.bytes());
            out.number(rule.is_primary.into());
        });
        out.number(self.unread_bytes_max);
        out.0
    }

    /// None if it is corrupt. A later release may append fields.
    pub fn decode(bytes: &[u8]) -> Option<View> {
        let mut from = Reader(bytes);
        let shards = from.list(|from| Some([from.object()?, from.object()?]))?;
        let slots = from
            .bytes()?
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
        let slots: Vec<u16> = slots.collect();
        if slots.len() != SLOT_COUNT || slots.iter().any(|&shard| usize::from(shard) >= shards.len()) {
            return None;
        }
        let cluster = from.list(Reader::object)?.pop();
        let rule = |from: &mut Reader| {
            Some(ClusterRule {
                slots: SlotSet::of(from.bytes()?.try_into().ok()?),
                is_primary: from.number()? == 1,
            })
        };
        Some(View {
            memory: Memory {
                data: Data { shards, slots, cluster },
                guards: from.list(|from| Some((from.object()?, from.number()?, from.number()?)))?,
                lease: from.list(Reader::object)?.pop(),
            },
            rule: from.list(rule)?.pop(),
            unread_bytes_max: from.number()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn largest() -> View {
        let object = |kind: &str| Object {
            name: format!("/shmcache.{}.1023.{kind}", "n".repeat(40)),
            inode: u64::MAX,
        };
        View {
            memory: Memory {
                data: Data {
                    shards: vec![[object("data"), object("hints")]; 1024],
                    slots: (0..SLOT_COUNT).map(|slot| slot as u16 % 1024).collect(),
                    cluster: Some(object("cluster")),
                },
                guards: vec![(object("replication"), 8, 9); 6],
                lease: Some(object("cluster")),
            },
            rule: Some(ClusterRule {
                slots: SlotSet::all(),
                is_primary: true,
            }),
            unread_bytes_max: 7,
        }
    }

    #[test]
    fn the_largest_view_fits_and_is_read_back() {
        let bytes = largest().encode();
        assert!(bytes.len() as u64 <= crate::layout::VIEW_BYTES_MAX);
        assert!(View::decode(&bytes) == Some(largest()));
        assert!(View::decode(&bytes[..bytes.len() - 1]).is_none());
    }

    #[test]
    fn only_objects_of_instances_are_opened() {
        for name in [
            "/../../etc/passwd",
            "/shmcache./../../../etc/passwd",
            "",
            "/",
            "/shmcache.a\0",
        ] {
            assert_eq!(open_object(name, false).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }
}
