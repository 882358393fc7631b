//! The checksum of Redis' files and payloads.

use crc::{Crc, Table, CRC_64_REDIS};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// `so_far` is the checksum of the preceding bytes, or 0.
pub fn crc64(so_far: u64, data: &[u8]) -> u64 {
    let mut digest = CRC.digest_with_initial(so_far.reverse_bits());
    digest.update(data);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_answers() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), crc64(0, b"123456789"));
    }
}
