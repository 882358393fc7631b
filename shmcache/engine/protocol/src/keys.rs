//! Where the keys of a command stand.

use crate::table::Spec;

/// Keys that stand behind a word and options.
#[derive(Clone, Copy)]
pub struct KeysAfter {
    pub word: &'static str,
    /// Options that may stand before it, and how many arguments each has: one may be called as the word is.
    pub options: &'static [(&'static str, usize)],
}

/// The first half of what follows are keys.
pub const STREAMS: KeysAfter = KeysAfter {
    word: "STREAMS",
    options: &[("COUNT", 1), ("BLOCK", 1)],
};
pub const GROUP_STREAMS: KeysAfter = KeysAfter {
    word: "STREAMS",
    options: &[("GROUP", 2), ("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1)],
};
/// All that follows are keys, instead of the one that stands first.
pub const MIGRATED: KeysAfter = KeysAfter {
    word: "KEYS",
    options: &[("COPY", 0), ("REPLACE", 0), ("AUTH", 1), ("AUTH2", 2)],
};

/// Keys that options name.
pub struct NamedKeys {
    /// What stands before may be called as an option is.
    pub begin: usize,
    /// Behind these a key stands that is written to; of several the last one counts.
    pub stores: &'static [&'static str],
    /// Behind these a pattern of keys that are read.
    pub reads: &'static [&'static str],
}

const fn behind(begin: usize, stores: &'static [&'static str], reads: &'static [&'static str]) -> NamedKeys {
    NamedKeys { begin, stores, reads }
}

pub const SORTED: NamedKeys = behind(2, &["STORE"], &["BY", "GET"]);
pub const SORTED_ONLY: NamedKeys = behind(2, &[], &["BY", "GET"]);
pub const BEHIND_PLACE: NamedKeys = behind(6, &["STORE", "STOREDIST"], &[]);
pub const BEHIND_MEMBER: NamedKeys = behind(5, &["STORE", "STOREDIST"], &[]);

fn is_one_of(words: &[&str], arg: &[u8]) -> bool {
    words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
}

impl NamedKeys {
    /// Whether a command has such options.
    pub fn are_in(&self, args: &[&[u8]]) -> bool {
        let mut options = args.iter().skip(self.begin);
        options.any(|arg| is_one_of(self.stores, arg) || is_one_of(self.reads, arg))
    }

    /// The key that is written to.
    pub fn stored<'a>(&self, args: &[&'a [u8]]) -> Option<&'a [u8]> {
        let at = args.iter().rposition(|arg| is_one_of(self.stores, arg))?;
        args.get(at + 1).copied().filter(|_| at >= self.begin)
    }
}

impl Spec {
    pub fn has_keys(&self) -> bool {
        self.keys.0 != 0 || self.numkeys != 0 || self.keys_after.is_some()
    }

    fn half_after_word(&self, args: &[&[u8]]) -> std::ops::Range<usize> {
        let Some(KeysAfter { word, options }) = self.keys_after else {
            return 0..0;
        };
        let mut at = 1;
        while let Some(arg) = args.get(at) {
            at += 1;
            if arg.eq_ignore_ascii_case(word.as_bytes()) {
                return at..at + (args.len() - at) / 2;
            }
            let option = options.iter().find(|(name, _)| arg.eq_ignore_ascii_case(name.as_bytes()));
            at += option.map_or(0, |(_, arguments)| *arguments);
        }
        0..0
    }

    /// Positions of the keys among the arguments, the name being number 0. A number of keys that is wrong names none: the command refuses it.
    #[inline]
    pub fn key_positions(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> + use<> {
        let (first, last, step) = self.keys;
        let fixed = if first == 0 {
            (0..0).step_by(1)
        } else {
            let end = if last < 0 {
                (args.len() as i32 + last + 1).max(0) as usize
            } else {
                (last as usize + 1).min(args.len())
            };
            (first as usize..end).step_by(step as usize)
        };
        let stride = step.max(1) as usize;
        let told = match self.numkeys {
            0 => self.half_after_word(args),
            at => {
                let count = args.get(at).and_then(|text| super::number::parse_int(text)).unwrap_or(0);
                let rest = args.len().saturating_sub(at + 1);
                at + 1..at + 1 + usize::try_from(count).unwrap_or(0).saturating_mul(stride).min(rest)
            }
        };
        fixed.chain(told.step_by(stride))
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::find;

    #[test]
    fn key_positions_follow_the_row() {
        assert_eq!(
            find(b"MSET")
                .unwrap()
                .key_positions(&[b"x".as_slice(); 5])
                .collect::<Vec<_>>(),
            [1, 3]
        );
        assert_eq!(
            find(b"DEL").unwrap().key_positions(&[b"x".as_slice(); 4]).collect::<Vec<_>>(),
            [1, 2, 3]
        );
        assert_eq!(
            find(b"RENAME")
                .unwrap()
                .key_positions(&[b"x".as_slice(); 3])
                .collect::<Vec<_>>(),
            [1, 2]
        );
        assert_eq!(
            find(b"BITOP")
                .unwrap()
                .key_positions(&[b"x".as_slice(); 5])
                .collect::<Vec<_>>(),
            [2, 3, 4]
        );
        assert_eq!(
            find(b"OBJECT")
                .unwrap()
                .key_positions(&[b"x".as_slice(); 3])
                .collect::<Vec<_>>(),
            [2]
        );
        assert_eq!(find(b"OBJECT").unwrap().key_positions(&[b"x".as_slice(); 2]).count(), 0);
        let read = b"XREADGROUP COUNT 1 GROUP streams bob streams a b > >";
        let words: Vec<&[u8]> = read.split(|&byte| byte == b' ').collect();
        assert_eq!(find(b"XREADGROUP").unwrap().key_positions(&words).collect::<Vec<_>>(), [7, 8]);
        assert_eq!(find(b"PING").unwrap().key_positions(&[b"x".as_slice(); 1]).count(), 0);
    }
}
