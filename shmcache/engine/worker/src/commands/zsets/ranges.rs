//! ZRANGESTORE and the ZREMRANGEBY commands.

use super::changes::{element_of, take_ranks};
use crate::owner::collections::large::{Element, Opened};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::zset_ranges::{Bounds, By, Wanted};
use reads::zset_view::look;
use shm::events::event;
use shm::layout::Kind;

/// ZRANGESTORE and ZREMRANGEBY...
pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let by = match command {
        Command::Zremrangebyrank => By::Rank,
        Command::Zremrangebyscore => By::Score,
        Command::Zremrangebylex => By::Member,
        _ => return store(owner, args, out),
    };
    let bounds = Bounds::parse(by, args[2], args[3])?;
    let ranks = look(owner, args[1], |ranked| bounds.ranks(ranked))?;
    let is_done = match owner.open(args[1], Kind::Zset)? {
        Opened::Large(large) if ranks.len() == owner.length(&large) && !ranks.is_empty() => owner.remove(args[1]),
        Opened::Large(large) => owner.remove_range(args[1], &large, ranks.clone()),
        _ => false,
    };
    if !is_done {
        take_ranks(owner, args[1], protocol::reply::ReplyRoom::UNLIMITED, |_| ranks.clone())?;
    }
    out.int(ranks.len() as i64);
    Ok(())
}

/// Check the range and the options of ZRANGESTORE.
pub fn check_store(args: &Args) -> Result<(), Fail> {
    Wanted::parse(&args[3..], true, None, None).map(drop)
}

fn store(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let wanted = Wanted::parse(&args[3..], true, None, None)?;
    let elements = look(owner, args[2], |ranked| {
        let ranks = wanted.ranks(ranked);
        let mut elements: Vec<Element> = Vec::with_capacity(ranks.len());
        ranked.each(ranks, false, |one| elements.push(element_of(one)));
        elements
    })?;
    if elements.is_empty() {
        owner.set_event(event("del"));
    }
    owner.store(args[1], Kind::Zset, &elements, 0)?;
    out.int(elements.len() as i64);
    Ok(())
}
