//! INFO in scripts: the shards' figures added up, and the fields by which scripts recognize the server.

use super::calls::Session;
use super::{is, lossy};
use crate::cross::Answer;
use protocol::reply::Sink;
use protocol::{Args, Fail};

pub fn text_of(answer: &Answer) -> String {
    if let Answer::Bytes(text) = answer {
        lossy(text).into_owned()
    } else {
        String::new()
    }
}

pub(super) fn run(session: &mut Session, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
    let names = &args[1..];
    // These sections need no other shard.
    let is_local = !names.is_empty() && names.iter().all(|name| is(name, "server") || is(name, "replication"));
    let was_asked = session.owner.is_asked();
    session.owner.set_asked(was_asked || is_local);
    let answer = session.ask(&[b"INFO"]);
    session.owner.set_asked(was_asked);
    let settings = &session.publisher.settings;
    let server = format!(
        "# Server\r\nredis_version:{}\r\nredis_mode:standalone\r\nrun_id:{}\r\n",
        settings.redis_version, settings.run_id
    );
    let role = if session.owner.is_replica() { "slave" } else { "master" };
    let text = text_of(&answer?).replacen("# Server\r\n", &server, 1) + &format!("# Replication\r\nrole:{role}\r\n");
    let is_wanted = |section: &&str| {
        let title = section.lines().next().unwrap_or_default().trim_start_matches("# ");
        names.is_empty()
            || names
                .iter()
                .any(|name| [title, "all", "default", "everything"].iter().any(|known| is(name, known)))
    };
    out.bytes(
        text.split_inclusive("\r\n\r\n")
            .filter(is_wanted)
            .collect::<String>()
            .as_bytes(),
    );
    Ok(())
}
