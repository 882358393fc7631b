//! Wakes the log's sleeping tailers, such as the relay and the keeper, after a write.

use crate::owner::Owner;
use protocol::sockets::Ringer;
use std::ffi::OsString;

#[derive(Default)]
pub struct Tailers {
    /// What precedes and follows a tailer's name in the path of its doorbell. None: no tailer is woken.
    pub path: Option<(OsString, OsString)>,
    ringer: Ringer,
}

impl Tailers {
    /// Returns whether any tailer was asleep.
    pub fn wake(&mut self, owner: &mut Owner) -> bool {
        let names = owner.waiting_tailers();
        if let Some((before, after)) = &self.path {
            for name in &names {
                let path: OsString = [before.as_os_str(), name.as_ref(), after].into_iter().collect();
                self.ringer.ring(path.as_ref());
            }
        }
        !names.is_empty()
    }
}
