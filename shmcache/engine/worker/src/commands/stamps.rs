//! CHECKSTAMP: whether keys are what they were, for whoever watches them.

use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};

/// OK, or ABORTED if a key's stamp is another. It is no access.
pub fn check(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if args.len().is_multiple_of(2) {
        return Err(Fail::arity("checkstamp"));
    }
    for pair in args[1..].as_chunks::<2>().0 {
        let stamp = owner.lookup(pair[0]).map_or(0, |entry| owner.stamp(&entry));
        if stamp as i64 != int_arg(pair[1])? {
            return Err(Fail::new("ABORTED", "a watched key has changed"));
        }
    }
    out.ok();
    Ok(())
}
