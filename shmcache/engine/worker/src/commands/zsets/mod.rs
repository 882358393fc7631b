//! Commands that change a sorted set. The reads are in `reads::zsets`.

pub(crate) mod changes;
mod geo;
mod pops;
pub(crate) mod ranges;

use crate::owner::Owner;
use changes::{remove_members, set_scores, Rules};
use protocol::reply::Sink;
use protocol::scores::score_arg;
use protocol::table::Command;
use protocol::{Args, Fail};
use reads::zset_view::{write_score, Scored};
use shm::events::event;

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    use Command::*;
    match command {
        Zadd => add(owner, args, out),
        Zincrby => {
            let by = score_arg(args[2])?;
            let rules = Rules {
                add: true,
                ..Rules::default()
            };
            let outcome = set_scores(owner, args[1], &[(by, args[3])], rules)?;
            write_score(outcome.score.expect("no rule forbids it"), out);
            Ok(())
        }
        Zrem => {
            let gone = remove_members(owner, args[1], &args[2..])?;
            out.int(gone as i64);
            Ok(())
        }
        Zrangestore | Zremrangebyrank | Zremrangebyscore | Zremrangebylex => ranges::run(owner, command, args, out),
        Zpopmin | Zpopmax | Bzpopmin | Bzpopmax | Zmpop | Bzmpop => pops::run(owner, command, args, out),
        Geoadd => geo::add(owner, args, out),
        Geosearchstore | Georadius | Georadiusbymember => geo::run(owner, command, args, out),
        _ => super::algebra::run(owner, command, args, out),
    }
}

fn add(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let mut rules = Rules::default();
    let mut count_changed = false;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        match word.to_ascii_lowercase().as_slice() {
            b"nx" => rules.only_new = true,
            b"xx" => rules.only_existing = true,
            b"gt" => rules.only_greater = true,
            b"lt" => rules.only_less = true,
            b"ch" => count_changed = true,
            b"incr" => rules.add = true,
            _ => break,
        }
        at += 1;
    }
    let pairs = &args[at..];
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Fail::syntax());
    }
    if rules.only_new && rules.only_existing {
        return Err(Fail::err("XX and NX options at the same time are not compatible"));
    }
    if (rules.only_new as u8 + rules.only_greater as u8 + rules.only_less as u8) > 1 {
        return Err(Fail::err("GT, LT, and/or NX options at the same time are not compatible"));
    }
    if rules.add && pairs.len() > 2 {
        return Err(Fail::err("INCR option supports a single increment-element pair"));
    }
    let mut scored: Vec<Scored> = Vec::with_capacity(pairs.len() / 2);
    for pair in pairs.as_chunks::<2>().0 {
        scored.push((score_arg(pair[0])?, pair[1]));
    }
    if rules.add {
        owner.set_event(event("zincr"));
    }
    let outcome = set_scores(owner, args[1], &scored, rules)?;
    match (rules.add, outcome.score) {
        (true, Some(score)) => write_score(score, out),
        (true, None) => out.nil(),
        (false, _) => out.int((outcome.added + if count_changed { outcome.updated } else { 0 }) as i64),
    }
    Ok(())
}
