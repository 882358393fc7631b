//! Commands that read a sorted set.

use crate::collections::{if_small, look_for};
use crate::view::{Elements, View};
use crate::zset_view::write_score;
use crate::{geo, geo_search, random, zset_ranges};
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::compact::Compact;
use shm::layout::roots::score_of;
use shm::layout::Kind;

/// Commands that a lock-free reader answers too.
pub fn read<V: View, S: Sink>(view: &mut V, command: Command, args: &Args, out: &mut S) -> Result<(), Fail> {
    use Command::*;
    match command {
        Zscore | Zmscore => {
            let scores = scores_of(view, args[1], &args[2..])?;
            if command == Zmscore {
                out.array(scores.len());
            }
            for score in scores {
                match score {
                    Some(score) => write_score(score, out),
                    None => out.nil(),
                }
            }
            Ok(())
        }
        Zcard => {
            let length = match if_small(view, args[1], Kind::Zset, |compact| compact.map_or(0, |zset| zset.count))? {
                Some(length) => length,
                None => view.large(args[1], Kind::Zset)?.count(),
            };
            out.int(length as i64);
            Ok(())
        }
        Zrank | Zrevrank => rank(view, command == Zrevrank, args, out),
        Zrandmember => random::random_scored(view, args, out),
        Geopos | Geodist | Geohash => geo::read(view, command, args, out),
        Geosearch | GeoradiusRo | GeoradiusbymemberRo => geo_search::read(view, command, args, out),
        _ => zset_ranges::read(view, command, args, out),
    }
}

/// The scores of members, None for those that are missing.
pub fn scores_of<V: View>(view: &mut V, key: &[u8], members: &[&[u8]]) -> Result<Vec<Option<f64>>, Fail> {
    let small = |compact: Option<Compact>| {
        members
            .iter()
            .map(|member| compact.and_then(|zset| zset.score(member)))
            .collect()
    };
    let large = |found: Vec<Option<Vec<u8>>>| {
        found
            .iter()
            .map(|value| value.as_ref().map(|value| score_of(value)))
            .collect()
    };
    look_for(view, key, Kind::Zset, members, small, large)
}

fn rank<V: View, S: Sink>(view: &mut V, reverse: bool, args: &Args, out: &mut S) -> Result<(), Fail> {
    let with_score = match args.get(3) {
        None => false,
        Some(word) if word.eq_ignore_ascii_case(b"withscore") && args.len() == 4 => true,
        Some(_) => return Err(Fail::syntax()),
    };
    let (key, member) = (args[1], args[2]);
    let small = if_small(view, key, Kind::Zset, |compact| {
        let zset = compact?;
        let (rank, (score, _)) = zset.scored().enumerate().find(|(_, (_, name))| *name == member)?;
        Some((rank, score, zset.count))
    })?;
    let found = match small {
        Some(found) => found,
        None => view.large_rank(key, member)?,
    };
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
