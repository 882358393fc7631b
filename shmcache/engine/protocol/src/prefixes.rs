//! Rewrites a command for a database other than 0.

use crate::acl::named_positions;
use crate::table::{Command, Spec};
use crate::Args;
use shm::databases::prefix;
use smallvec::SmallVec;

/// Call `with` with the command as it is stored: its keys and key patterns have the database's prefix.
#[inline]
pub fn in_database<T>(database: u8, spec: &Spec, args: &Args, with: impl FnOnce(&Args) -> T) -> T {
    if database == 0 {
        return with(args);
    }
    let (prefix, mut room) = (prefix(database), SmallVec::<[u8; 256]>::new());
    let mut words: SmallVec<[&[u8]; 8]> = args.into();
    let mut places: SmallVec<[usize; 8]> = spec.key_positions(args).collect();
    if let Some(named) = spec.named {
        places.extend(
            named_positions(named, args)
                .filter(|&(at, stores)| stores || args[at].contains(&b'*'))
                .map(|(at, _)| at),
        );
    }
    match spec.command {
        Command::Keys | Command::Unlease => places = [1][..].into(),
        Command::Scan => {
            words.insert_from_slice(2, &[b"MATCH", b"*"]);
            places.extend(
                (3..words.len())
                    .step_by(2)
                    .filter(|&at| words[at - 1].eq_ignore_ascii_case(b"MATCH")),
            );
        }
        _ => {}
    }
    for &at in &places {
        room.extend_from_slice(&prefix);
        room.extend_from_slice(words[at]);
    }
    let mut rest = &room[..];
    for &at in &places {
        (words[at], rest) = rest.split_at(prefix.len() + words[at].len());
    }
    with(&words)
}
