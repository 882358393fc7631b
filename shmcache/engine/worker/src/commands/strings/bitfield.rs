//! BITFIELD.

use crate::commands::write::{changed_part, check_length, string_entry};
use crate::owner::Owner;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use reads::bitfield::{parse, read_only, Action, Field};
use smallvec::SmallVec;

/// Fields with a smaller gap between them are written together.
const GAP_BYTES_MIN: usize = 256;

/// Copies of the parts of a value that have the fields, with their positions, in ascending order. The value grows to `length`.
fn windows(value: &[u8], length: usize, steps: &[(Field, Action)]) -> SmallVec<(usize, Vec<u8>), 8> {
    // A field that is only read may lie after the end.
    let span = |(field, _): &(Field, Action)| (length.min((field.offset / 8) as usize), length.min(field.end()));
    let mut spans: SmallVec<(usize, usize), 8> = steps.iter().map(span).collect();
    spans.sort_unstable();
    spans.dedup_by(|next, last| {
        (next.0 < last.1 + GAP_BYTES_MIN)
            .then(|| last.1 = last.1.max(next.1))
            .is_some()
    });
    let copy = |(start, end): (usize, usize)| {
        let mut bytes = value.get(start..end.min(value.len())).unwrap_or_default().to_vec();
        bytes.resize(end - start, 0);
        (start, bytes)
    };
    spans.into_iter().map(copy).collect()
}

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let steps = parse(args)?;
    let written = steps.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let Some(bytes) = written.map(|(field, _)| field.end()).max() else {
        return read_only(owner, args, out);
    };
    let entry = string_entry(owner, args[1])?;
    check_length(bytes)?;
    let before = entry.map_or(&b""[..], |entry| owner.value(&entry));
    let mut windows = windows(before, before.len().max(bytes), &steps);
    let mut answers = Vec::with_capacity(steps.len());
    let mut changed = before.len() < bytes;
    for (field, action) in steps {
        let number = windows.partition_point(|(start, _)| *start as u64 * 8 <= field.offset) - 1;
        let (start, value) = &mut windows[number];
        let field = Field {
            offset: field.offset - *start as u64 * 8,
            ..field
        };
        let old = field.read(value);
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
            field.write(value, new);
            changed = true;
        }
        answers.push(answer);
    }
    if changed {
        let mut writes: SmallVec<_, 8> = windows
            .iter()
            .map(|(start, value)| changed_part(before, *start, value))
            .collect();
        writes.retain(|(_, bytes)| !bytes.is_empty());
        // A field that has got its old value back still counts as written.
        owner.patch_all(args[1], entry.as_ref(), if writes.is_empty() { &[(0, &[])] } else { &writes })?;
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
