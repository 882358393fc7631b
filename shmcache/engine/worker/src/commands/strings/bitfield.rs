//! BITFIELD.

use crate::commands::write::{check_length, patch_changed, string_entry};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use reads::bitfield::{parse, read_only, Action, Field};

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let steps = parse(args)?;
    let written = steps.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let Some(bytes) = written.map(|(field, _)| field.end()).max() else {
        return read_only(owner, args, out);
    };
    let entry = string_entry(owner, args[1])?;
    check_length(bytes)?;
    // Only the bytes from the first field to the last one.
    let first = (steps.iter().map(|(field, _)| field.offset / 8).min().unwrap_or(0) as usize).min(bytes);
    let old = entry.map_or(&b""[..], |entry| owner.value(&entry));
    let mut changed = old.len() < bytes;
    let last = steps.iter().map(|(field, _)| field.end()).max().unwrap_or(bytes);
    let mut value = old.get(first..last.min(old.len())).unwrap_or_default().to_vec();
    // What is only read may lie behind the end.
    value.resize(value.len().max(bytes - first), 0);
    let mut answers = Vec::with_capacity(steps.len());
    for (field, action) in steps {
        let offset = field.offset - first as u64 * 8;
        let field = Field { offset, ..field };
        let old = field.read(&value);
        let (new, answer) = match action {
            Action::Get => (None, Some(old)),
            Action::Set(number, overflow) => {
                // For an unsigned field a negative number is a very large one.
                let number = if field.signed { number as i128 } else { number as u64 as i128 };
                let new = field.fit(number, overflow);
                (new, new.map(|_| old))
            }
            Action::Add(by, overflow) => {
                let new = field.fit(old as i128 + by as i128, overflow);
                (new, new)
            }
        };
        if let Some(new) = new.filter(|&new| new != old) {
            field.write(&mut value, new);
            changed = true;
        }
        answers.push(answer);
    }
    if changed {
        patch_changed(owner, args[1], entry, first, &value)?;
    }
    out.array(answers.len());
    for answer in answers {
        match answer {
            Some(number) => out.int(number),
            None => out.nil(),
        }
    }
    Ok(())
}
