//! Values in Redis' format: payloads of DUMP, and dump files.
//!
//! ```text
//! | type (1) | value | version (2, little-endian) | CRC-64 of all before it (8, little-endian) |
//! ```
//! All types of Redis up to 8.8 and of Valkey 9 are read, but modules'. What is written has the plainest form of each type (`writing.rs`). Whoever
//! takes a value gets its elements one after the other, named as the owner names them (owner/collections/large.rs), so that a payload takes no memory but its own.

pub mod crc64;
pub mod file;
mod former;
mod packs;
pub mod source;
pub mod streams;
pub mod types;
pub mod writing;

use packs::{Form, Pack};
use protocol::Fail;
use shm::layout::Kind;
use source::{Read, Source, Trouble};
use std::borrow::Cow;

/// Takes an element: name, value, deadline.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8], u64) -> Read<()> + 'v;

/// Later ones may mean something else by the types that are known: Redis up to 8.12, Valkey up to 10.
const VERSIONS: [std::ops::RangeInclusive<u16>; 2] = [1..=17, types::VALKEY..=82];

/// Compressed strings may be 88 times as long as what is written of them (source.rs); nothing that a server wrote comes near that.
const ROOM_RATIO_MAX: usize = 100;
const ROOM_BYTES_MIN: usize = 64 << 20;

pub fn is_known(version: u16) -> bool {
    VERSIONS.iter().any(|versions| versions.contains(&version))
}

enum Format {
    Former,
    Redis { code: u8, version: u16 },
}

/// What DUMP gave, here or elsewhere, its checksum being right.
pub struct Payload<'a> {
    pub kind: Kind,
    format: Format,
    body: &'a [u8],
    room: usize,
}

impl<'a> Payload<'a> {
    /// `room`: bytes that the value may take where it is written shorter than it is. However much that is, a short payload makes no long work.
    pub fn open(payload: &'a [u8], room: usize) -> Result<Payload<'a>, Fail> {
        let room = room.min(ROOM_BYTES_MIN + ROOM_RATIO_MAX * payload.len());
        if let Some((kind, body)) = former::open(payload) {
            return Ok(Payload {
                kind,
                format: Format::Former,
                body,
                room,
            });
        }
        let (data, version) = unseal(payload)?;
        let bad = || Fail::from(Trouble::Bad);
        let (&code, body) = data.split_first().ok_or_else(bad)?;
        Ok(Payload {
            kind: types::kind_of(code, version).ok_or_else(bad)?,
            format: Format::Redis { code, version },
            body,
            room,
        })
    }

    /// Of a string.
    pub fn string(&self) -> Result<Cow<'a, [u8]>, Fail> {
        if let Format::Former = self.format {
            return Ok(Cow::Borrowed(self.body));
        }
        let mut source = Source::new(self.body, self.room);
        let value = source.string()?;
        if source.is_empty() {
            Ok(value)
        } else {
            Err(Trouble::Bad.into())
        }
    }

    /// Show the elements of a collection.
    pub fn visit(&self, visit: &mut Visit) -> Result<(), Fail> {
        match self.format {
            Format::Former => former::read(self.kind, self.body, visit)?,
            Format::Redis { code, version } => {
                let mut source = Source::new(self.body, self.room);
                read(&mut source, code, version, visit)?;
                if !source.is_empty() {
                    return Err(Trouble::Bad.into());
                }
            }
        }
        Ok(())
    }
}

/// What stands before version and checksum, and the version.
fn unseal(payload: &[u8]) -> Result<(&[u8], u16), Fail> {
    let wrong = || Fail::err("DUMP payload version or checksum are wrong");
    let (sealed, crc) = payload.split_last_chunk::<8>().ok_or_else(wrong)?;
    let (data, version) = sealed.split_last_chunk::<2>().ok_or_else(wrong)?;
    let version = u16::from_le_bytes(*version);
    if !is_known(version) || crc64::crc64(0, sealed).to_le_bytes() != *crc {
        return Err(wrong());
    }
    Ok((data, version))
}

/// Libraries of functions as FUNCTION DUMP gives them.
pub fn library_payload(texts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.push(types::LIBRARY);
        writing::put_string(&mut out, text);
    }
    writing::seal(&mut out, types::version_of(types::LIBRARY));
    out
}

pub fn libraries(payload: &[u8], room: usize) -> Result<Vec<Vec<u8>>, Fail> {
    let (data, _) = unseal(payload)?;
    let (mut source, mut texts) = (Source::new(data, room), Vec::new());
    while !source.is_empty() {
        if source.byte().map_err(Fail::from)? != types::LIBRARY {
            return Err(Fail::err("given type is not a function"));
        }
        texts.push(
            source
                .string()
                .map_err(|_| Fail::err("Failed loading functions"))?
                .into_owned(),
        );
    }
    Ok(texts)
}

/// Read one value behind its type. A string is shown as an element without a name.
pub fn read(source: &mut Source, code: u8, version: u16, visit: &mut Visit) -> Read<()> {
    let form = match code {
        types::HASH_ZIPMAP => Form::Zipmap,
        types::SET_INTEGERS => Form::Integers,
        types::LIST_ZIPLIST | types::ZSET_ZIPLIST | types::HASH_ZIPLIST | types::LIST_ZIPLISTS => Form::Ziplist,
        _ => Form::Listpack,
    };
    let kind = types::kind_of(code, version).ok_or(Trouble::Unknown(code))?;
    match code {
        types::STRING => visit(&[], &source.string()?, 0),
        types::LIST | types::SET => {
            for _ in 0..source.number()? {
                single(kind, &source.string()?, visit)?;
            }
            Ok(())
        }
        types::ZSET | types::ZSET_BINARY => {
            for _ in 0..source.number()? {
                let member = source.string()?;
                let score = if code == types::ZSET {
                    source.decimal_score()
                } else {
                    source.binary_score()
                };
                visit(&member, &score?.to_le_bytes(), 0)?;
            }
            Ok(())
        }
        types::HASH | types::HASH_EARLY | types::HASH_WITH_DEADLINES => read_hash(source, code, version, visit),
        types::HASH_LISTPACK_EARLY | types::HASH_LISTPACK_WITH_DEADLINES => {
            if code == types::HASH_LISTPACK_WITH_DEADLINES {
                source.word()?;
            }
            let data = source.string()?;
            let mut pack = Pack::open(form, &data)?;
            while let Some(field) = pack.next()? {
                let (value, deadline) = (pack.cell()?.text(), pack.cell()?.number()?);
                visit(&field.text(), &value, u64::try_from(deadline).map_err(|_| Trouble::Bad)?)?;
            }
            Ok(())
        }
        types::LIST_ZIPLISTS | types::LIST_LISTPACKS => {
            for _ in 0..source.number()? {
                let is_plain = code == types::LIST_LISTPACKS && source.number()? == 1;
                let node = source.string()?;
                if is_plain {
                    visit(&[], &node, 0)?;
                } else {
                    read_pack(kind, form, &node, visit)?;
                }
            }
            Ok(())
        }
        types::STREAM_1 => streams::read(source, 1, visit),
        types::STREAM_2 => streams::read(source, 2, visit),
        types::STREAM_3 => streams::read(source, 3, visit),
        types::STREAM_4 => streams::read(source, 4, visit),
        types::STREAM_5 => streams::read(source, 5, visit),
        _ => read_pack(kind, form, &source.string()?, visit),
    }
}

/// An element of a list, or a member of a set.
fn single(kind: Kind, element: &[u8], visit: &mut Visit) -> Read<()> {
    match kind {
        Kind::List => visit(&[], element, 0),
        _ => visit(element, &[], 0),
    }
}

fn read_pack(kind: Kind, form: Form, data: &[u8], visit: &mut Visit) -> Read<()> {
    let mut pack = Pack::open(form, data)?;
    while let Some(cell) = pack.next()? {
        match kind {
            Kind::Hash => visit(&cell.text(), &pack.cell()?.text(), 0)?,
            Kind::Zset => visit(&cell.text(), &pack.cell()?.score()?.to_le_bytes(), 0)?,
            _ => single(kind, &cell.text(), visit)?,
        }
    }
    Ok(())
}

fn read_hash(source: &mut Source, code: u8, version: u16, visit: &mut Visit) -> Read<()> {
    let is_valkeys = code == types::HASH_EARLY && version >= types::VALKEY;
    let earliest = if code == types::HASH_WITH_DEADLINES {
        source.word()?
    } else {
        1
    };
    for _ in 0..source.number()? {
        let deadline = match code {
            types::HASH => 0,
            _ if is_valkeys => 0,
            _ => match source.number()? {
                0 => 0,
                later => earliest.checked_add(later - 1).ok_or(Trouble::Bad)?,
            },
        };
        let (field, value) = (source.string()?, source.string()?);
        let deadline = match is_valkeys {
            // Minus one: none.
            true => match source.word()? {
                u64::MAX => 0,
                // Long gone, but no 0 of ours.
                at => at.max(1),
            },
            false => deadline,
        };
        visit(&field, &value, deadline)?;
    }
    Ok(())
}
