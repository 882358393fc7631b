//! Kinds of values.

/// Value types. Numbers are stored: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    String = 1,
    Hash = 2,
    List = 3,
    Set = 4,
    Zset = 5,
    /// Parts of large collections (`parts.rs`). No command sees them as keys.
    HashPart = 6,
    ListPart = 7,
    SetPart = 8,
    ZsetPart = 9,
    StreamPart = 10,
    Stream = 11,
    /// A part as well: several elements of a large list.
    ListChunk = 12,
    /// What a deletion leaves where there are several writers: stamp and node of it, until its deadline. No command sees it.
    Tombstone = 15,
}

impl Kind {
    pub fn from_code(code: u8) -> Option<Kind> {
        match code {
            1 => Some(Kind::String),
            2 => Some(Kind::Hash),
            3 => Some(Kind::List),
            4 => Some(Kind::Set),
            5 => Some(Kind::Zset),
            6 => Some(Kind::HashPart),
            7 => Some(Kind::ListPart),
            8 => Some(Kind::SetPart),
            9 => Some(Kind::ZsetPart),
            10 => Some(Kind::StreamPart),
            11 => Some(Kind::Stream),
            12 => Some(Kind::ListChunk),
            15 => Some(Kind::Tombstone),
            _ => None,
        }
    }

    #[inline]
    pub fn is_collection(self) -> bool {
        matches!(self, Kind::Hash | Kind::List | Kind::Set | Kind::Zset | Kind::Stream)
    }

    /// The kind of this collection's parts.
    pub fn part(self) -> Kind {
        match self {
            Kind::Hash => Kind::HashPart,
            Kind::List => Kind::ListPart,
            Kind::Set => Kind::SetPart,
            Kind::Zset => Kind::ZsetPart,
            Kind::Stream => Kind::StreamPart,
            other => unreachable!("{other:?} has no parts"),
        }
    }

    /// The reverse of `part`. None for the kind of a key.
    pub fn whole(self) -> Option<Kind> {
        match self {
            Kind::HashPart => Some(Kind::Hash),
            Kind::ListPart | Kind::ListChunk => Some(Kind::List),
            Kind::SetPart => Some(Kind::Set),
            Kind::ZsetPart => Some(Kind::Zset),
            Kind::StreamPart => Some(Kind::Stream),
            _ => None,
        }
    }

    /// As TYPE answers; "part" for a part.
    pub fn name_in_log(self) -> &'static str {
        match self {
            Kind::Tombstone => "none",
            kind if kind.is_collection() || kind == Kind::String => kind.name(),
            _ => "part",
        }
    }

    /// As TYPE answers.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::Zset => "zset",
            Kind::Stream => "stream",
            _ => "none",
        }
    }
}
