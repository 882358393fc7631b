//! Commands about the server itself.

use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::table::Command;
use protocol::{Args, Fail};
use shm::databases;
use shm::layout::LAYOUT_VERSION;
use std::fmt::Write;

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    match command {
        Command::Ping => match args {
            [_] => out.status("PONG"),
            [_, message] => out.bytes(message),
            _ => return Err(Fail::arity("ping")),
        },
        Command::Echo => out.bytes(args[1]),
        Command::Time => {
            out.array(2);
            out.bytes((owner.now_us / 1_000_000).to_string().as_bytes());
            out.bytes((owner.now_us % 1_000_000).to_string().as_bytes());
        }
        Command::Info => {
            owner.publish_figures();
            out.bytes(info(owner, args.get(1).copied()).as_bytes());
        }
        other => unreachable!("{other:?} is no server command"),
    }
    Ok(())
}

/// The section of INFO by which DBSIZE counts: it includes an open transaction's writes, and waits for the counts after a restart.
pub const EXACT_KEYSPACE: &[u8] = b"dbsize";
/// The section for the gateway's INFO. Both skip the count of clients.
pub const DATABASES_SECTION: &[u8] = b"databases";

/// This shard's part of INFO; clients add the shards up.
fn info(owner: &mut Owner, asked: Option<&[u8]>) -> String {
    let mut stats = owner.stats();
    if asked == Some(EXACT_KEYSPACE) {
        (stats.databases.iter_mut().zip(0..)).for_each(|(counts, number)| counts[0] = owner.visible_keys_in(number));
        stats.keys = stats.databases.iter().map(|counts| counts[0]).sum();
    }
    let counters = &owner.counters;
    let (shard, shards) = owner.shard();
    let mut text = String::new();
    let mut section = |name: &str, lines: &[(&str, String)]| {
        let _ = write!(text, "# {name}\r\n");
        for (key, value) in lines {
            let _ = write!(text, "{key}:{value}\r\n");
        }
        text.push_str("\r\n");
    };
    section(
        "Server",
        &[
            ("shmcache_version", env!("CARGO_PKG_VERSION").into()),
            ("layout_version", LAYOUT_VERSION.to_string()),
            ("process_id", std::process::id().to_string()),
            ("shard", shard.to_string()),
            ("shards", shards.to_string()),
        ],
    );
    let clients = (!matches!(asked, Some(EXACT_KEYSPACE | DATABASES_SECTION))).then(|| ("connected_clients", owner.living_clients().to_string()));
    section("Clients", clients.as_slice());
    section(
        "Memory",
        &[
            ("used_memory", stats.used_bytes.to_string()),
            ("maxmemory", stats.memory_bytes.to_string()),
            ("maxmemory_policy", owner.policy().name().into()),
            ("committed_memory", stats.heap_committed_bytes.to_string()),
        ],
    );
    section(
        "Stats",
        &[
            ("total_commands_processed", counters.commands.to_string()),
            ("keyspace_hits", (counters.hits + stats.clients.hits).to_string()),
            ("keyspace_misses", (counters.misses + stats.clients.misses).to_string()),
            ("expired_subkeys", counters.expired_subkeys.to_string()),
            ("expired_keys", counters.expired.to_string()),
            ("evicted_keys", counters.evicted.to_string()),
            ("total_error_replies", counters.errors.to_string()),
        ],
    );
    let mut keyspace = vec![("keys", stats.keys.to_string()), ("expires", stats.expires.to_string())];
    let names: Vec<String> = (0..databases::COUNT).map(|number| format!("db{number}")).collect();
    for (name, [keys, expires]) in names.iter().zip(stats.databases).filter(|(_, counts)| counts[0] > 0) {
        keyspace.push((name, format!("keys={keys},expires={expires}")));
    }
    section("Keyspace", &keyspace);
    text
}
