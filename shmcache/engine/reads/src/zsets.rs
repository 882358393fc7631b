//! Commands that read a sorted set.

use crate::collections::{length, open, Collection};
use crate::view::View;
use crate::zset_view::write_score;
use crate::{element_scans, geo, random, zset_ranges};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::layout::Kind;
use shm::tree::{score_sort, Key};

/// Commands that a lock-free reader answers too.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    use Command::*;
    match command {
        Zscore | Zmscore => open(view, args[1], Kind::Zset, |mut zset| {
            if command == Zmscore {
                out.array(args.len() - 2);
            }
            for member in &args[2..] {
                match zset.score(member)? {
                    Some(score) => write_score(score, out),
                    None => out.nil(),
                }
            }
            Ok(())
        }),
        Zcard => length(view, args[1], Kind::Zset).map(|length| out.int(length as i64)),
        Zscan => element_scans::scan(view, Kind::Zset, args, out),
        Zrank | Zrevrank => rank(view, command == Zrevrank, args, out),
        Zrandmember => random::random_scored(view, args, out),
        Geopos | Geodist | Geohash => geo::read(view, command, args, out),
        Geosearch | GeoradiusRo | GeoradiusbymemberRo => geo::search::read(view, command, args, out),
        _ => zset_ranges::read(view, command, args, out),
    }
}

/// The scores of members, None for those that are missing.
pub fn scores_of<V: View>(view: &mut V, key: &[u8], members: &[&[u8]]) -> Result<Vec<Option<f64>>, Fail> {
    open(view, key, Kind::Zset, |mut zset| {
        members.iter().map(|member| zset.score(member)).collect()
    })
}

fn rank<V: View, S: Sink>(view: &mut V, reverse: bool, args: &Args, out: &mut S) -> Result<(), Fail> {
    let with_score = match args.get(3) {
        None => false,
        Some(word) if word.eq_ignore_ascii_case(b"withscore") && args.len() == 4 => true,
        Some(_) => return Err(Fail::syntax()),
    };
    let (key, member) = (args[1], args[2]);
    let found = open(view, key, Kind::Zset, |mut zset| {
        if let Collection::Small(compact) = zset {
            let mut all = compact.unwrap_or_default().scored().enumerate();
            return Ok(all
                .find(|(_, (_, name))| *name == member)
                .map(|(rank, (score, _))| (rank, score, zset.count())));
        }
        let (Some(score), Collection::Large(large)) = (zset.score(member)?, zset) else {
            return Ok(None);
        };
        let (rank, exists) = large.trees.view(0).rank(Key {
            sort: score_sort(score),
            name: member,
        })?;
        Ok(exists.then(|| (rank as usize, score, large.trees.count())))
    })?;
    match found {
        None => out.nil(),
        Some((rank, score, length)) => {
            let rank = if reverse { length.saturating_sub(rank + 1) } else { rank };
            if with_score {
                out.array(2);
            }
            out.int(rank as i64);
            if with_score {
                write_score(score, out);
            }
        }
    }
    Ok(())
}
