//! Compact values: a lookup agrees with a scan, and the elements survive a round trip.
#![no_main]

use shm::compact::{Builder, Compact};

fn built(fill: impl FnOnce(&mut Builder)) -> Vec<u8> {
    let mut builder = Builder::with_room(0);
    fill(&mut builder);
    builder.finish()
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some(value) = Compact::parse(input) else { return };

    let strings: Vec<_> = value.strings().collect();
    let list = built(|builder| strings.iter().for_each(|string| builder.string(string)));
    let list = Compact::parse(&list).unwrap();
    assert!(list.count == strings.len() && list.strings().eq(value.strings()));
    assert!(strings.last().is_none_or(|last| value.has_member(last)));
    let range = usize::from(input[1].min(input[2]))..usize::from(input[1].max(input[2]));
    assert!(value.some(range.clone()).bytes() <= value.bytes());
    if let Some(expected) = strings.get(range.clone()) {
        assert!(list.some(range).strings().eq(expected.iter().copied()));
    }

    let hash = built(|builder| value.pairs().for_each(|(field, text)| builder.pair(field, text)));
    assert!(Compact::parse(&hash).unwrap().pairs().eq(value.pairs()));
    let name = value.pairs().last().map_or(&b""[..], |pair| pair.0);
    assert_eq!(
        value.field(name),
        value.pairs().find(|pair| pair.0 == name).map(|pair| pair.1)
    );

    let zset = built(|builder| value.scored().for_each(|(score, member)| builder.scored(score, member)));
    let comparable = |(score, member): (f64, &[u8])| ((!score.is_nan()).then_some(score), member.to_vec());
    assert!(Compact::parse(&zset)
        .unwrap()
        .scored()
        .map(comparable)
        .eq(value.scored().map(comparable)));
    let name = value.scored().last().map_or(&b""[..], |pair| pair.1);
    let scanned = value.scored().find(|pair| pair.1 == name).map(|pair| pair.0);
    assert_eq!(value.score(name).map(f64::to_bits), scanned.map(f64::to_bits));
});
