//! GEOADD, and the geospatial searches that can store their result.

use super::changes::{element_of, set_scores, sort, Rules};
use crate::owner::collections::large::Element;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::geo::search::{find, write, Query};
use reads::geo::Point;
use reads::zset_view::Scored;
use shm::events::event;
use shm::layout::Kind;

/// GEOADD.
pub fn add(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut rules = Rules::default();
    let mut count_changed = false;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        match word.to_ascii_lowercase().as_slice() {
            b"nx" => rules.only_new = true,
            b"xx" => rules.only_existing = true,
            b"ch" => count_changed = true,
            _ => break,
        }
        at += 1;
    }
    let triples = &args[at..];
    if !triples.len().is_multiple_of(3) || (rules.only_new && rules.only_existing) {
        return Err(Fail::syntax());
    }
    let mut pairs: Vec<Scored> = Vec::with_capacity(triples.len() / 3);
    for triple in triples.as_chunks::<3>().0 {
        pairs.push((Point::parse(triple[0], triple[1])?.score(), triple[2]));
    }
    if pairs.is_empty() {
        return Err(Fail::syntax());
    }
    let outcome = set_scores(owner, args[1], &pairs, rules)?;
    out.int((outcome.added + if count_changed { outcome.updated } else { 0 }) as i64);
    Ok(())
}

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let key_at = if command == Command::Geosearchstore { 2 } else { 1 };
    let query = Query::parse(owner, command, args, key_at)?;
    let found = find(owner, args[key_at], &query)?;
    let Some(target) = query.target else {
        write(&query, &found, out);
        return Ok(());
    };
    let mut all: Vec<Scored> = found
        .iter()
        .map(|one| (query.stored_score(one.score), &one.member[..]))
        .collect();
    sort(&mut all);
    let elements: Vec<Element> = all.into_iter().map(element_of).collect();
    if elements.is_empty() {
        owner.set_event(event("del"));
    }
    owner.store(target, Kind::Zset, &elements, 0)?;
    out.int(elements.len() as i64);
    Ok(())
}
