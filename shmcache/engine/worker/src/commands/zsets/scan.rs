//! ZSCAN.
//!
//! A step goes on behind the member that the last one ended with. Its score and name do not fit in a cursor's 64 bits: the owner keeps the latest
//! places, and the cursor names one. A place that is forgotten, after a restart too, is the start: then members are given again. What keeps its score
//! from the first step to the last is given at least once; of what gets another score meanwhile that is not sure.

use crate::commands::picks::Options;
use crate::commands::view::scored;
use crate::owner::collections::large::{Large, Opened};
use crate::owner::collections::order::Item;
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use reads::scan::cursor_arg;
use reads::zset_view::{write_one, Scored};
use shm::layout::Kind;

/// ZSCAN key cursor [MATCH pattern] [COUNT n] [NOSCORES].
pub fn scan(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let cursor = cursor_arg(args[2])?;
    match owner.open(args[1], Kind::Zset)? {
        Opened::Missing => write_step(0, &[], true, out),
        Opened::Compact(entry) => {
            let options = Options::parse(&args[3..], Kind::Zset)?;
            let all: Vec<Scored> = owner
                .small(&entry)
                .scored()
                .filter(|(_, member)| options.keeps(member))
                .collect();
            write_step(0, &all, options.values, out);
        }
        Opened::Large(large) => {
            let options = Options::parse(&args[3..], Kind::Zset)?;
            let (next, items) = step(owner, &large, cursor, options.count);
            let all = items.into_iter().map(|item| scored(owner, item));
            let kept: Vec<Scored> = all.filter(|(_, member)| options.keeps(member)).collect();
            write_step(next, &kept, options.values, out);
        }
    }
    Ok(())
}

fn step(owner: &mut Owner, large: &Large, cursor: u64, count: usize) -> (u64, Vec<Item>) {
    owner.order(large);
    let order = owner.known_order(large);
    let from = match owner.scan_places.find(cursor, large.collection()) {
        None => order.at_rank(0),
        Some(place) => {
            let (sort, name) = (place.sort, place.name.as_slice());
            order.first_not(|item| item.sort < sort || item.sort == sort && owner.item_name(*item) <= name)
        }
    };
    let mut items: Vec<Item> = order.forward(from).take(count + 1).collect();
    if items.len() <= count {
        return (0, items);
    }
    items.pop();
    let last = *items.last().expect("a count is at least one");
    let name = owner.item_name(last).to_vec();
    (owner.scan_places.keep(large.collection(), last.sort, &name), items)
}

fn write_step(cursor: u64, all: &[Scored], scores: bool, out: &mut impl Sink) {
    out.array(2);
    out.bytes(cursor.to_string().as_bytes());
    out.array(all.len() * (1 + scores as usize));
    all.iter().for_each(|&one| write_one(one, scores, out));
}
