//! Adds up the INFO texts of several shards.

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
pub fn sum(texts: &[String]) -> String {
    let mut sections: Vec<(&str, Vec<(&str, String)>)> = Vec::new();
    for text in texts {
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

#[test]
fn info_adds_the_shards_up() {
    let shard = |number, rest| format!("# Server\r\nshard:{number}\r\n\r\n# Keyspace\r\npolicy:lru\r\n{rest}\r\n\r\n");
    let total = sum(&[
        shard(1, "keys:2\r\ndb0:keys=2,expires=1"),
        shard(2, "keys:4\r\ndb0:keys=3,expires=0\r\ndb5:keys=1,expires=1"),
    ]);
    assert_eq!(total, shard(1, "keys:6\r\ndb0:keys=5,expires=1\r\ndb5:keys=1,expires=1"));
}
