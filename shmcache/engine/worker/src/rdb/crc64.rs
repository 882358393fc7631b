//! The checksum of Redis' files and payloads: CRC-64/Jones, eight bytes at a time.

const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

const TABLES: [[u64; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = (byte as u64, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[table - 1][byte];
            tables[table][byte] = before >> 8 ^ tables[0][(before & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
};

/// `so_far`: of what stands before, 0 at the beginning.
pub fn crc64(so_far: u64, data: &[u8]) -> u64 {
    let mut words = data.chunks_exact(8);
    let mut crc = so_far;
    for word in &mut words {
        let bytes = (crc ^ u64::from_le_bytes(word.try_into().expect("eight bytes"))).to_le_bytes();
        crc = (0..8).fold(0, |sum, at| sum ^ TABLES[7 - at][bytes[at] as usize]);
    }
    for &byte in words.remainder() {
        crc = crc >> 8 ^ TABLES[0][(crc as u8 ^ byte) as usize];
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_answers() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let text: Vec<u8> = (0..100).collect();
        let by_bytes = text.iter().fold(0, |crc, &byte| crc64(crc, &[byte]));
        assert_eq!(
            (crc64(0, &text), crc64(crc64(0, &text[..13]), &text[13..])),
            (by_bytes, by_bytes)
        );
    }
}
