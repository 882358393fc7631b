//! Log records with correct checksums, applied to a shard as a start or a replica does: its accounts stay consistent.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let records = fuzz::sealed_records(input);
    if records.is_empty() {
        return;
    }
    let mut shard = fuzz::Shard::empty();
    let _ = shard.owner.apply(&records);
    shard.verify();
});
