//! ZSCAN. `owner/collections/zset_scan.rs` has the cursors of large sorted sets.

use crate::commands::picks::Options;
use crate::commands::view::scored;
use crate::owner::collections::large::Opened;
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
            let (next, items) = owner.scan_zset(args[1], &large, cursor, options.count);
            let all = items.into_iter().map(|item| scored(owner, item));
            let kept: Vec<Scored> = all.filter(|(_, member)| options.keeps(member)).collect();
            write_step(next, &kept, options.values, out);
        }
    }
    Ok(())
}

fn write_step(cursor: u64, all: &[Scored], scores: bool, out: &mut impl Sink) {
    out.array(2);
    out.bytes(cursor.to_string().as_bytes());
    out.array(all.len() * (1 + scores as usize));
    all.iter().for_each(|&one| write_one(one, scores, out));
}
