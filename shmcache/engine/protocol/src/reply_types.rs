//! Reply types: what a command's result is. The engine writes every result as RESP2 mostly has it, of texts, numbers and arrays. The type says what they are
//! in RESP3 (`resp.rs`), and to the methods of this package's clients (`results.rs`).
//!
//! A type speaks of values of its own kind. Any other stays as it is: ZRANK gives a number, or a `Row` if it was asked for the score, too.

use crate::keys::Words;
use crate::number::parse_int;
use crate::table::Spec;
use Reply::{
    Above, Binary, Cursor, Differs, Fields, If, Int, Keyed, List, Map, Nth, OrEmpty, OrNil, Pairs, Part, Place, Plain, Record, Row,
    Score, Set, Status, Text, Truth, Tuple,
};

#[derive(Debug, PartialEq)]
pub enum Reply {
    Plain,
    /// A status that is True in Python.
    Status(&'static str),
    /// A bool in Python.
    Truth,
    /// A str in Python, whatever the client decodes.
    Text,
    /// Bytes in Python, whatever the client decodes.
    Binary,
    /// Digits, a number in Python.
    Int,
    /// A number that is digits for all Redis clients.
    Cursor,
    /// Digits, a float in RESP3 and Python.
    Score,
    /// An array of different members.
    Set,
    /// `[name, value, ...]`
    Map,
    /// The same with fixed names and, for some, the types of their values.
    Fields(&'static [(&'static str, Reply)]),
    /// `[name, value, ...]` that is `[[name, value], ...]` in RESP3 and Python.
    Pairs(&'static Reply),
    /// `[[key, value], ...]` that is a map.
    Keyed(&'static Reply),
    List(&'static Reply),
    /// The types of its elements; the last one is that of all that follow.
    Row(&'static [Reply]),
    /// The same, a tuple in Python.
    Tuple(&'static [Reply]),
    /// The same, a dict with these names in Python.
    Record(&'static [(&'static str, Reply)]),
    /// Only this element, in Python.
    Nth(usize),
    /// `[longitude, latitude]`, or digits that are a float in Python only.
    Place,
    /// An array that may be missing: nil is that of an array in RESP2.
    OrNil(&'static Reply),
    /// The same, an empty list in Python.
    OrEmpty(&'static Reply),
    /// In Python, and in RESP2 and RESP3.
    Differs(&'static Reply, &'static Reply),
    /// With that option, and without.
    If(&'static str, &'static Reply, &'static Reply),
    /// With more arguments than that, the name included, and with fewer.
    Above(usize, &'static Reply, &'static Reply),
    /// By the subcommand.
    Part(&'static [(&'static str, Reply)]),
}

pub const PLAIN: Reply = Plain;
pub const BINARY: Reply = Differs(&Binary, &Plain);
pub const OK: Reply = Status("OK");
pub const PONG: Reply = Status("PONG");
pub const TRUTH: Reply = Truth;
pub const FLOAT: Reply = Differs(&Score, &Plain);
pub const SCORE: Reply = Score;
pub const SCORES: Reply = List(&Score);
pub const TIME: Reply = Tuple(&[Int]);
pub const STAMPED: Reply = Tuple(&[Plain, Int]);
pub const SET: Reply = Set;
pub const MAP: Reply = Map;
pub const MATCHES: Reply = Differs(&Plain, &Map);

pub const KEYS_STEP: Reply = Tuple(&[Cursor, Plain]);
pub const SET_STEP: Reply = Tuple(&[Int, Plain]);
pub const HASH_STEP: Reply = If("NOVALUES", &SET_STEP, &Differs(&Tuple(&[Int, Map]), &Plain));
pub const ZSET_STEP: Reply = If("NOSCORES", &SET_STEP, &Differs(&Tuple(&[Int, SCORED]), &Plain));

/// From the end of a list.
pub const ELEMENTS: Reply = Above(2, &OrNil(&Plain), &Plain);
/// From the first of several lists that has any.
pub const FIRST_ELEMENT: Reply = OrNil(&Tuple(&[Plain]));
pub const FIRST_ELEMENTS: Reply = OrNil(&Plain);
pub const SOME_MEMBERS: Reply = Differs(&Plain, &Set);
pub const SOME_FIELDS: Reply = If("WITHVALUES", &Differs(&Plain, &Pairs(&Plain)), &Plain);

const SCORED: Reply = Pairs(&Score);
const SCORED_MEMBER: Reply = Row(&[Plain, Score]);
pub const RANK: Reply = SCORED_MEMBER;
pub const MEMBERS: Reply = If("WITHSCORES", &SCORED, &Plain);
pub const MEMBERS_FLAT: Reply = If("WITHSCORES", &Differs(&Plain, &SCORED), &Plain);
pub const POPPED: Reply = Above(2, &SCORED, &Differs(&SCORED, &SCORED_MEMBER));
/// From the first of several sorted sets that has any.
pub const FIRST_MEMBER: Reply = OrNil(&Tuple(&[Plain, Plain, Score]));
pub const FIRST_MEMBERS: Reply = OrNil(&Differs(&Plain, &Row(&[Plain, List(&SCORED_MEMBER)])));
pub const PLACES: Reply = List(&OrNil(&Place));
pub const FOUND: Reply = List(&Row(&[Plain, Place]));
pub const TEXTS: Reply = List(&Text);

const ENTRY: Reply = Tuple(&[Plain, Map]);
const ENTRIES: Reply = List(&ENTRY);
/// With the fields, if it was not deleted.
const READ_ENTRY: Reply = Row(&[Plain, OrNil(&Plain)]);
pub const CLAIMED: Reply = Differs(&ENTRIES, &Plain);
pub const AUTOCLAIMED: Reply = If(
    "JUSTID",
    &Differs(&Nth(1), &Plain),
    &Differs(&Row(&[Plain, ENTRIES, Plain]), &Plain),
);
pub const RANGE: Reply = OrNil(&CLAIMED);
pub const READ: Reply = OrEmpty(&Differs(
    &List(&Row(&[Plain, ENTRIES])),
    &Keyed(&Row(&[Plain, List(&READ_ENTRY)])),
));
pub const PENDING: Reply = Above(
    3,
    &List(&Record(&[
        ("message_id", Plain),
        ("consumer", Plain),
        ("time_since_delivered", Plain),
        ("times_delivered", Plain),
    ])),
    &Record(&[
        ("pending", Plain),
        ("min", Plain),
        ("max", Plain),
        ("consumers", OrEmpty(&List(&Record(&[("name", Plain), ("pending", Int)])))),
    ]),
);
const CONSUMERS: Reply = List(&Fields(&[]));
pub const ABOUT_STREAM: Reply = Part(&[
    ("CONSUMERS", CONSUMERS),
    ("GROUPS", List(&Fields(&[]))),
    (
        "STREAM",
        Fields(&[
            ("first-entry", Differs(&ENTRY, &Plain)),
            ("last-entry", Differs(&ENTRY, &Plain)),
            ("entries", Differs(&Keyed(&ENTRY), &Plain)),
            ("groups", List(&Fields(&[("consumers", CONSUMERS)]))),
        ]),
    ),
]);

impl Spec {
    /// What the result is with these arguments.
    #[inline]
    pub fn reply_to(&self, args: &(impl Words + ?Sized)) -> &'static Reply {
        match self.reply {
            If(option, with, without) => {
                let count = args.word(self.numkeys, parse_int).flatten().unwrap_or(0);
                let keys_end = if self.numkeys == 0 {
                    0
                } else {
                    self.numkeys + 1 + count.clamp(0, 1 << 32) as usize
                };
                let begin = keys_end.max(self.arity.unsigned_abs() as usize);
                if (begin..args.count()).any(|at| args.is(at, option) && !(at > begin && args.is(at - 1, "MATCH"))) {
                    with
                } else {
                    without
                }
            }
            Above(arguments, more, fewer) => {
                if args.count() > *arguments {
                    more
                } else {
                    fewer
                }
            }
            Part(parts) => parts
                .iter()
                .find(|(name, _)| args.is(1, name))
                .map_or(&Plain, |(_, reply)| reply),
            reply => reply,
        }
    }
}

impl Reply {
    /// The type of an array's element; `name`: of the value in a map of fields.
    #[inline]
    pub fn element(&self, at: usize, name: &[u8]) -> &'static Reply {
        match *self {
            List(one) | Keyed(one) => one,
            Row(all) | Tuple(all) => &all[at.min(all.len() - 1)],
            Record(all) => all.get(at).map_or(&Plain, |(_, one)| one),
            Pairs(value) if at % 2 == 1 => value,
            Fields(all) if at % 2 == 1 => all
                .iter()
                .find(|(known, _)| known.as_bytes() == name)
                .map_or(&Plain, |(_, one)| one),
            Place => &Score,
            _ => &Plain,
        }
    }
}
