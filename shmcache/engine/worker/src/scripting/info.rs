//! INFO in scripts: the shards' figures added up, and the fields by which scripts recognize the server.

use super::calls::Session;
use super::{is, lossy};
use crate::cross::Answer;
use protocol::reply::Sink;
use protocol::{Args, Fail};

fn text_of(answer: &Answer) -> String {
    if let Answer::Bytes(text) = answer {
        lossy(text).into_owned()
    } else {
        String::new()
    }
}

/// Adds the numbers of two values, such as `7` or `keys=1,expires=0`. Other text stays that of the first.
fn add(first: &str, second: &str) -> String {
    let is_separator = |character| character == '=' || character == ',';
    let add_part = |(part, other): (&str, &str)| {
        let digits = part.trim_end_matches(is_separator);
        match (digits.parse::<u64>(), other.parse::<u64>()) {
            (Ok(one), Ok(other)) => format!("{}{}", one + other, &part[digits.len()..]),
            _ => part.to_owned(),
        }
    };
    first
        .split_inclusive(is_separator)
        .zip(second.split(is_separator))
        .map(add_part)
        .collect()
}

/// One INFO text for all shards. The sections that describe the server and its clients are those of the first.
pub fn sum(answers: &[Answer]) -> String {
    let texts: Vec<String> = answers.iter().map(text_of).collect();
    let mut sections: Vec<(&str, Vec<(&str, String)>)> = Vec::new();
    for text in &texts {
        for (number, section) in text.split_terminator("\r\n\r\n").enumerate() {
            let title = section.lines().next().unwrap_or_default();
            if sections.len() == number {
                sections.push((title, Vec::new()));
            }
            let fields = &mut sections[number].1;
            for (name, value) in section.lines().filter_map(|line| line.split_once(':')) {
                match fields.iter_mut().find(|field| field.0 == name) {
                    Some(_) if title == "# Server" || title == "# Clients" => {}
                    Some(field) => field.1 = add(&field.1, value),
                    None => fields.push((name, value.into())),
                }
            }
        }
    }
    let mut out = String::new();
    for (title, fields) in sections {
        out.extend([title, "\r\n"]);
        out.extend(fields.iter().flat_map(|(name, value)| [name, ":", value.as_str(), "\r\n"]));
        out.push_str("\r\n");
    }
    out
}

pub(super) fn run(session: &mut Session, args: &Args, out: &mut Vec<u8>) -> Result<(), Fail> {
    let names = &args[1..];
    // These sections need no other shard.
    let is_local = !names.is_empty() && names.iter().all(|name| is(name, "server") || is(name, "replication"));
    let was_asked = session.owner.is_asked;
    session.owner.is_asked |= is_local;
    let answer = session.ask(&[b"INFO"]);
    session.owner.is_asked = was_asked;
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
