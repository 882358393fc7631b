//! The reasons of errors from the previous release's workers, which do not send these two (docs/internals/releases.md).

use crate::{Reason, DEMOTED, REPLY_TOO_LARGE};

pub fn reason_in(message: &str) -> Option<Reason> {
    match message {
        DEMOTED => Some(Reason::Demoted),
        REPLY_TOO_LARGE => Some(Reason::ReplyTooLarge),
        _ => None,
    }
}
