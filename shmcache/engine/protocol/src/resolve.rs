//! Finds a command's row in the table, and checks the arguments against it.

use crate::table::Spec;
use crate::{table, Fail};
use shm::parts::is_reserved;

/// Arguments, the name first.
pub type Args<'a> = [&'a [u8]];

/// Check a command against its row: name, number of arguments, slots.
#[inline]
pub fn resolve(args: &Args) -> Result<&'static Spec, Fail> {
    let Some(spec) = args.first().and_then(|name| table::find(name)) else {
        return Err(unknown_command(args));
    };
    if !spec.arity_fits(args.len()) {
        return Err(Fail::arity(spec.name));
    }
    // Seldom does any argument begin so.
    if args.iter().any(|arg| is_reserved(arg)) && spec.key_positions(args).any(|at| is_reserved(args[at])) {
        return Err(Fail::new(
            "LIMIT",
            "keys that begin with the bytes ff 50 00 ff are reserved for the parts of large collections",
        ));
    }
    Ok(spec)
}

/// Bytes of the arguments that the refusal of an unknown command repeats: whoever sent it by mistake shall recognise it.
const SHOWN_BYTES: usize = 128;

pub fn unknown_command(args: &Args) -> Fail {
    let shown = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES)]).into_owned();
    let mut message = format!(
        "unknown command '{}', with args beginning with: ",
        args.first().map_or(String::new(), |name| shown(name))
    );
    let mut left = SHOWN_BYTES;
    for argument in args.iter().skip(1) {
        if left == 0 {
            break;
        }
        let part = shown(&argument[..argument.len().min(left)]);
        left -= argument.len().min(left);
        message.push_str(&format!("'{part}' "));
    }
    // An error is one line on the wires.
    Fail::err(message.replace(['\r', '\n'], " "))
}
