//! Dump files, as they come: piece by piece, each key with its value as a payload.
//!
//! ```text
//! REDIS or VALKEY, version, then records, each behind a byte that says which: of a key its type, name and value. Before it may stand its deadline,
//! how it was used, and the database. At the end a CRC-64, or 0.
//! ```

use super::crc64::crc64;
use super::source::{Read, Source, Trouble};
use super::{is_known, read, types, writing};
use shm::layout::Kind;

/// In Redis: module metadata of the next key. Valkey uses the number for an unfinished slot migration.
const KEY_METADATA: u8 = 243;
const SLOT_INFO: u8 = 244;
const MODULE_DATA: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const ABOUT: u8 = 250;
const SIZES: u8 = 251;
const DEADLINE_MS: u8 = 252;
const DEADLINE_S: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;
/// Older files have no checksum.
const VERSION_WITH_CRC: u16 = 5;

#[derive(Debug, PartialEq)]
pub enum Found {
    Key {
        database: u64,
        key: Vec<u8>,
        /// Unix ms; 0: none.
        deadline: u64,
        /// The name of the type if the value cannot be stored here: an array, or a module's value.
        payload: Result<(Kind, Vec<u8>), String>,
    },
    /// A library of functions.
    Library(Vec<u8>),
}

/// What is wrong with a file.
#[derive(Debug, PartialEq)]
pub struct Damage {
    pub offset: u64,
    pub what: String,
}

#[derive(Default)]
pub struct DumpFile {
    data: Vec<u8>,
    /// Of `data`, where the next record begins.
    at: usize,
    /// Of the file, where `data` begins.
    offset: u64,
    /// Bytes from `at` on without which it makes no sense to try again.
    wanted: usize,
    has_all: bool,
    is_done: bool,
    aof_role: &'static str,
    version: u16,
    crc: u64,
    database: u64,
    deadline: u64,
}

impl DumpFile {
    /// More of the file; nothing: that was all.
    pub fn feed(&mut self, more: &[u8]) {
        self.has_all |= more.is_empty();
        if self.at > self.data.len() / 2 {
            self.data.drain(..self.at);
            self.offset += self.at as u64;
            self.at = 0;
        }
        self.data.extend_from_slice(more);
    }

    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// `aof-base` in a multi-part AOF, `aof-preamble` in a single-file AOF, else empty. Known from the first key on.
    pub fn aof_role(&self) -> &'static str {
        self.aof_role
    }

    /// The file offset up to which the input is parsed, and the bytes that were fed beyond it.
    pub fn rest(&self) -> (u64, &[u8]) {
        (self.offset + self.at as u64, &self.data[self.at..])
    }

    /// The next key or library; None if there has to be more first, or at the end. `room`: as of a payload.
    pub fn next(&mut self, room: usize) -> Result<Option<Found>, Damage> {
        while !self.is_done {
            let length = self.data.len() - self.at;
            if length < self.wanted && !self.has_all {
                return Ok(None);
            }
            let data = std::mem::take(&mut self.data);
            let mut source = Source::new(&data[self.at..], room);
            let found = if self.version == 0 {
                self.header(&mut source)
            } else {
                self.record(&mut source)
            };
            let used = source.at;
            self.data = data;
            match found {
                Ok(found) => {
                    if !self.is_done {
                        self.crc = crc64(self.crc, &self.data[self.at..self.at + used]);
                    }
                    self.at += used;
                    self.wanted = 0;
                    if found.is_some() {
                        return Ok(found);
                    }
                }
                Err(Trouble::Short) if !self.has_all => {
                    // Twice as much: however large a value is, it is looked through a few times only.
                    self.wanted = 2 * length.max(1);
                    return Ok(None);
                }
                Err(trouble) => return Err(self.damage(trouble)),
            }
        }
        Ok(None)
    }

    fn damage(&self, trouble: Trouble) -> Damage {
        Damage {
            offset: self.offset + self.at as u64,
            what: match trouble {
                Trouble::Short => "the file is truncated".into(),
                Trouble::Bad => "damaged".into(),
                Trouble::Unknown(code) if types::is_hash_template(code, self.version) => {
                    format!("RDB type {code}, for the hash templates of Redis 8.10, is not supported: import from the running server, without --follow")
                }
                Trouble::Unknown(code) => {
                    format!("RDB type {code} is unknown and cannot be skipped: an import from the running server, without --follow, copies the other keys")
                }
                Trouble::Fail(fail) => fail.message.into_owned(),
            },
        }
    }

    fn header(&mut self, source: &mut Source) -> Read<Option<Found>> {
        let (magic, version) = match source.chunk::<9>()? {
            [b'V', b'A', b'L', b'K', b'E', b'Y', version @ ..] => ("VALKEY", version.to_vec()),
            [b'R', b'E', b'D', b'I', b'S', version @ ..] => ("REDIS", version.to_vec()),
            _ => return Err(Trouble::Fail(protocol::Fail::err("this is not a Redis RDB file"))),
        };
        let version: Option<u16> = std::str::from_utf8(&version).ok().and_then(|version| version.parse().ok());
        let version = version.ok_or(Trouble::Bad)?;
        if !is_known(version) || (magic == "VALKEY") != (version >= types::VALKEY) {
            return Err(Trouble::Fail(protocol::Fail::err(format!(
                "unsupported version {version} of {magic}'s RDB format: it needs a later release of shmcache"
            ))));
        }
        self.version = version;
        Ok(None)
    }

    fn record(&mut self, source: &mut Source) -> Read<Option<Found>> {
        match source.byte()? {
            END => {
                if self.version >= VERSION_WITH_CRC {
                    let crc = crc64(self.crc, &[END]);
                    if !matches!(source.word()?, known if known == 0 || known == crc) {
                        return Err(Trouble::Fail(protocol::Fail::err(
                            "the checksum is wrong: the file is corrupt",
                        )));
                    }
                }
                self.is_done = true;
            }
            DATABASE => self.database = source.number()?,
            DEADLINE_MS => self.deadline = source.word()?,
            DEADLINE_S => self.deadline = 1000 * u32::from_le_bytes(source.chunk()?) as u64,
            IDLE => _ = source.number()?,
            FREQUENCY => _ = source.byte()?,
            SIZES => _ = (source.number()?, source.number()?),
            SLOT_INFO => _ = (source.number()?, source.number()?, source.number()?),
            ABOUT => {
                let (name, value) = (source.string()?, source.string()?);
                match (&*name, &*value) {
                    (b"aof-base", b"1") => self.aof_role = "aof-base",
                    (b"aof-preamble", b"1") => self.aof_role = "aof-preamble",
                    _ => {}
                }
            }
            KEY_METADATA if self.version < types::VALKEY => {
                for _ in 0..source.number()? {
                    source.chunk::<4>()?;
                    skip_module(source)?;
                }
            }
            types::LIBRARY => return Ok(Some(Found::Library(source.string()?.into_owned()))),
            MODULE_DATA => {
                source.number()?;
                skip_module(source)?;
            }
            code => return self.key(source, code).map(Some),
        }
        Ok(None)
    }

    fn key(&mut self, source: &mut Source, code: u8) -> Read<Found> {
        let kind = types::kind_of(code, self.version);
        let is_array = code == types::ARRAY && self.version < types::VALKEY;
        if code != types::MODULE && !is_array && kind.is_none() {
            return Err(Trouble::Unknown(code));
        }
        let key = source.string()?.into_owned();
        let start = source.at;
        let payload = if let Some(kind) = kind {
            read(source, code, self.version, &mut |_, _, _| Ok(()))?;
            let value = source.since(start);
            let mut payload = Vec::with_capacity(value.len() + 11);
            payload.push(code);
            payload.extend_from_slice(value);
            writing::seal(&mut payload, self.version);
            Ok((kind, payload))
        } else if is_array {
            skip_array(source)?;
            Err("array".into())
        } else {
            let name = module_name(source.number()?);
            skip_module(source)?;
            Err(name)
        };
        Ok(Found::Key {
            database: self.database,
            key,
            deadline: std::mem::take(&mut self.deadline),
            payload,
        })
    }
}

/// A sparse array of Redis 8.8: count, optional insert position, then index, tag and value of each element.
fn skip_array(source: &mut Source) -> Read<()> {
    let count = source.number()?;
    if source.number()? != 0 {
        source.number()?;
    }
    for _ in 0..count {
        source.number()?;
        match source.number()? {
            // A long or a short string.
            0 | 3 => _ = source.string()?,
            // An integer or a float.
            1 | 2 => _ = source.word()?,
            _ => return Err(Trouble::Bad),
        }
    }
    Ok(())
}

/// A module's data tell their own lengths.
fn skip_module(source: &mut Source) -> Read<()> {
    loop {
        match source.number()? {
            0 => return Ok(()),
            1 | 2 => _ = source.number()?,
            3 => _ = source.chunk::<4>()?,
            4 => _ = source.chunk::<8>()?,
            5 => _ = source.string()?,
            _ => return Err(Trouble::Bad),
        }
    }
}

/// Nine characters of six bits, then the module's version.
fn module_name(id: u64) -> String {
    const CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9)
        .rev()
        .map(|place| CHARACTERS[(id >> (10 + 6 * place) & 0x3f) as usize] as char)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(data: &[u8], step: usize) -> Result<Vec<Found>, Damage> {
        let (mut file, mut all) = (DumpFile::default(), Vec::new());
        let mut pieces = data.chunks(step);
        while !file.is_done() {
            match file.next(1000)? {
                Some(one) => all.push(one),
                None => file.feed(pieces.next().unwrap_or_default()),
            }
        }
        Ok(all)
    }

    #[test]
    fn a_file_in_pieces() {
        let mut data =
            b"REDIS0009\xfa\x03abc\x01x\xfe\x03\xfb\x02\x01\xfc\x01\0\0\0\0\0\0\0\0\x01k\x01v\x02\x01s\x02\x01a\x01b\xff"
                .to_vec();
        data.extend(crc64(0, &data).to_le_bytes());
        let whole = found(&data, 1000).unwrap();
        assert_eq!(whole.len(), 2);
        let Found::Key {
            database: 3,
            key,
            deadline: 1,
            payload: Ok((Kind::String, payload)),
        } = &whole[0]
        else {
            panic!("{whole:?}")
        };
        assert_eq!(key, b"k");
        assert_eq!(payload[..3], *b"\0\x01v");
        assert!((1..data.len()).all(|step| found(&data, step).unwrap() == whole));
        let what = |data: &[u8]| found(data, 7).unwrap_err();
        for cut in 9..data.len() - 8 {
            assert_eq!(what(&data[..cut]).what, "the file is truncated", "{cut}");
        }
        let last = data.len() - 1;
        data[last] ^= 1;
        assert!(what(&data).what.contains("checksum"));
        assert!(what(b"REDIS0099").what.contains("99"));
        assert_eq!(
            what(b"REDIS0009\x63\x01k"),
            Damage {
                offset: 9,
                what: what(b"REDIS0009\x63").what
            }
        );
    }
}
