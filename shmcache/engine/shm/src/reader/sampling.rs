//! The readers' part in sampled accesses (`samples.rs`): clients note them, observers collect them.

use super::{ShardReader, Unread};
use crate::clock::now_ms;
use crate::hints::ClientTotals;
use crate::layout::header;
use crate::parts::is_part_key;
use crate::samples::{Event, Rates, Ring, Sample};

impl ShardReader {
    #[inline(always)]
    pub fn sample_rates(&self) -> Rates {
        Rates(self.map.load(header::SAMPLE_RATES))
    }

    /// After a lookup.
    #[inline(always)]
    pub(super) fn sample(&self, hash: u64, key: &[u8], is_hit: bool) {
        let rates = self.sample_rates();
        if rates.0 != 0 && (self.countdown.step(rates) || rates.traces(hash)) {
            self.note(rates, hash, key, is_hit);
        }
    }

    #[cold]
    #[inline(never)]
    fn note(&self, rates: Rates, hash: u64, key: &[u8], is_hit: bool) {
        let is_drawn = self.countdown.take_draw(rates, self.random());
        if is_part_key(key) || !self.hints.has_samples() {
            return;
        }
        if is_drawn {
            self.samples.draw(rates, hash, Event::Read);
        }
        if !rates.traces(hash) {
            return;
        }
        if !is_hit {
            self.samples.trace(hash, Event::Read, None, 0);
        } else if !self.samples.is_recent(hash) {
            // A second lookup here spares all other reads from keeping these fields.
            if let Ok(entry @ Some(_)) = self.read_raw(key, |map, glimpse| (glimpse.meta, glimpse.deadline(map))) {
                self.samples.trace(hash, Event::Read, entry, now_ms());
            }
        }
    }

    /// Ask the owner to sample for the next moments, by a bit of `hints::SAMPLES_WANTED`.
    pub fn request_samples(&self, bit: usize) {
        self.hints.request_samples(bit);
    }

    /// As `Samples::since`; from now on if there is no position. None while the ring is off: it may have no memory.
    pub fn samples_since(&self, ring: Ring, position: &mut Option<u64>) -> Option<(Vec<Sample>, u64)> {
        if self.sample_rates().of(ring) == 0 || !self.hints.has_samples() {
            *position = None;
            return None;
        }
        Some(self.samples.since(ring, position.get_or_insert_with(|| self.samples.head(ring))))
    }

    pub fn key_of_hash(&self, hash: u64) -> Result<Option<Vec<u8>>, Unread> {
        let keys = self.bucket_keys(self.state().bucket_of(hash))?;
        Ok(keys.into_iter().map(|(key, _)| key).find(|key| self.hash(key) == hash))
    }

    pub fn client_totals(&self) -> ClientTotals {
        self.hints.clients()
    }
}
