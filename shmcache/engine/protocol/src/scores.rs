//! Scores as text, and the bounds of ranges: read as C's strtod reads them, and written in the shortest form, as by Redis 8.

use crate::number::parse_int;
use crate::Fail;
use smallvec::SmallVec;

/// All of the text as a number: decimal, hexadecimal (`0x1.8p3`) or infinite. Out of the range of doubles: infinite or zero.
fn number_of(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) => {
            let value = hexadecimal(digits)?;
            Some(if text.starts_with('-') { -value } else { value })
        }
        None => text.parse().ok().filter(|value: &f64| !value.is_nan()),
    }
}

/// Digits behind `0x`. (Those beyond 53 bits are rounded one by one: the last bit may be another than C's.)
fn hexadecimal(text: &str) -> Option<f64> {
    let (mantissa, exponent) = match text.split_once(['p', 'P']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?.clamp(-3000, 3000)),
        None => (text, 0),
    };
    let (whole, places) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && places.is_empty() {
        return None;
    }
    let mut value = 0.0;
    for digit in whole.chars().chain(places.chars()) {
        value = value * 16.0 + digit.to_digit(16)? as f64;
    }
    let exponent = exponent - 4 * places.len().min(1000) as i32;
    // In two steps, for a power alone may be out of range where the product is not.
    Some(value * 2f64.powi(exponent / 2) * 2f64.powi(exponent - exponent / 2))
}

/// Infinite though no infinity was written, or zero though the digits are not.
fn is_out_of_range(text: &[u8], value: f64) -> bool {
    let has = |wanted: fn(&u8) -> bool| text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e')).any(wanted);
    (value.is_infinite() && !has(|byte| byte.eq_ignore_ascii_case(&b'n')))
        || (value == 0.0 && has(|byte| (b'1'..=b'9').contains(byte)))
}

/// A score; never NaN.
pub fn score_arg(text: &[u8]) -> Result<f64, Fail> {
    number_of(text)
        .filter(|&value| !is_out_of_range(text, value))
        .ok_or_else(|| Fail::err("value is not a valid float"))
}

/// Call `with` with a score's text, as Redis writes it.
#[inline]
pub fn with_score_text<T>(score: f64, with: impl FnOnce(&[u8]) -> T) -> T {
    let (mut integer, mut shortest, rewritten) = (itoa::Buffer::new(), ryu::Buffer::new(), &mut Text::new());
    with(match score {
        _ if (score as i64 as f64).to_bits() == score.to_bits() && score.abs() <= (1u64 << 62) as f64 => integer.format(score as i64).as_bytes(),
        _ if score.is_nan() => b"nan",
        _ if score == 0.0 => b"-0",
        _ if score.is_infinite() => shortest.format(score).as_bytes(),
        _ => in_redis_notation(score, shortest.format_finite(score).as_bytes(), rewritten),
    })
}

type Text = SmallVec<u8, 32>;

/// `text`: the shortest digits of a score that is neither zero nor a small integer, as `ryu` writes them.
fn in_redis_notation<'a>(score: f64, text: &'a [u8], out: &'a mut Text) -> &'a [u8] {
    // Between two equally close texts `ryu` takes the even one, and we take the larger. They have at least 16 digits.
    let may_be_tie = text.len() > 16;
    if !may_be_tie && (1e-3..1e4).contains(&score.abs()) {
        return text;
    }
    let (mantissa, power) = match text.iter().position(|&byte| byte == b'e') {
        Some(at) => (&text[..at], parse_int(&text[at + 1..]).expect("an exponent") as i32),
        None => (text, 0),
    };
    let places = mantissa.iter().rev().position(|&byte| byte == b'.').unwrap_or(0) as i32 - power;
    // A number has as many decimal places as binary ones. With one more than the text, the last is a 5.
    let exact_places = 1075 - (score.to_bits() >> 52 & 0x7ff) as i32 - (score.to_bits() | 1 << 52).trailing_zeros() as i32;
    let is_rounded_down = places > 0 && exact_places == places + 1 && mantissa.ends_with(b"2");
    if power == 0 && !is_rounded_down && (places < 7 || (1e-3..1e4).contains(&score.abs())) {
        return text;
    }
    out.extend(mantissa.iter().copied().filter(u8::is_ascii_digit).skip_while(|&digit| digit == b'0'));
    *out.last_mut().expect("it is not zero") += u8::from(is_rounded_down);
    let exponent = out.len() as i32 - 1 - places;
    // The thresholds of Redis' fpconv_dtoa.
    match places {
        -7..=0 => out.resize(exponent as usize + 1, b'0'),
        1.. if places >= 7 && exponent.abs() >= 4 => with_exponent(out, exponent),
        1.. if exponent >= 0 => out.insert(exponent as usize + 1, b'.'),
        1.. => out.insert_from_slice_copy(0, &b"0.00000"[..(1 - exponent) as usize]),
        _ => with_exponent(out, exponent),
    }
    if score < 0.0 {
        out.insert(0, b'-');
    }
    out
}

fn with_exponent(digits: &mut Text, exponent: i32) {
    if digits.len() > 1 {
        digits.insert(1, b'.');
    }
    digits.extend_from_slice_copy(if exponent < 0 { b"e-" } else { b"e+" });
    digits.extend_from_slice_copy(itoa::Buffer::new().format(exponent.abs()).as_bytes());
}

/// One end of a range of scores.
#[derive(Clone, Copy, Debug)]
pub struct ScoreBound {
    pub score: f64,
    pub excluded: bool,
}

impl ScoreBound {
    pub fn parse(text: &[u8]) -> Result<ScoreBound, Fail> {
        let (excluded, text) = match text.split_first() {
            Some((b'(', rest)) => (true, rest),
            _ => (false, text),
        };
        // As strtod has it: blanks may stand before, and nothing at all is zero.
        let text = text.trim_ascii_start();
        let score = if text.is_empty() { Some(0.0) } else { number_of(text) };
        let score = score.ok_or_else(|| Fail::err("min or max is not a float"))?;
        Ok(ScoreBound { score, excluded })
    }

    /// As the lower end: a score lies before the range.
    #[inline]
    pub fn is_above(&self, score: f64) -> bool {
        score < self.score || self.excluded && score == self.score
    }

    /// As the upper end: a score lies in the range or before it.
    #[inline]
    pub fn reaches(&self, score: f64) -> bool {
        score < self.score || !self.excluded && score == self.score
    }
}

/// One end of a range of members that have equal scores.
#[derive(Clone, Copy, Debug)]
pub enum LexBound<'a> {
    /// Before all.
    Lowest,
    /// Behind all.
    Highest,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

impl<'a> LexBound<'a> {
    pub fn parse(text: &'a [u8]) -> Result<LexBound<'a>, Fail> {
        match text {
            b"-" => Ok(LexBound::Lowest),
            b"+" => Ok(LexBound::Highest),
            [b'[', rest @ ..] => Ok(LexBound::Included(rest)),
            [b'(', rest @ ..] => Ok(LexBound::Excluded(rest)),
            _ => Err(Fail::err("min or max not valid string range item")),
        }
    }

    /// As `ScoreBound::is_above`.
    pub fn is_above(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Included(bound) => member < *bound,
            LexBound::Excluded(bound) => member <= *bound,
        }
    }

    /// As `ScoreBound::reaches`.
    pub fn reaches(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Included(bound) => member <= *bound,
            LexBound::Excluded(bound) => member < *bound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_score(score: f64) -> String {
        with_score_text(score, |text| String::from_utf8(text.to_vec()).unwrap())
    }

    fn by_standard_library(score: f64) -> String {
        if score.is_infinite() {
            return if score < 0.0 { "-inf" } else { "inf" }.to_string();
        }
        if score == score.trunc() && score.abs() <= (1u64 << 62) as f64 && (score != 0.0 || score.is_sign_positive()) {
            return (score as i64).to_string();
        }
        let text = format!("{score:e}");
        let (mantissa, exponent) = text.split_once('e').expect("it was asked for");
        let exponent: i32 = exponent.parse().expect("a number");
        let (sign, mantissa) = match mantissa.strip_prefix('-') {
            Some(rest) => ("-", rest),
            None => ("", mantissa),
        };
        let digits = mantissa.replace('.', "");
        let places = digits.len() as i32 - 1 - exponent;
        match places {
            -7..=0 => format!("{sign}{digits}{}", "0".repeat(-places as usize)),
            1.. if places < 7 || exponent.abs() < 4 => score.to_string(),
            _ => format!("{sign}{mantissa}e{exponent:+}"),
        }
    }

    #[test]
    fn scores_have_the_digits_of_the_standard_library() {
        let mut seed = 7u64;
        for round in 0..100_000 {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let whole = (seed as i64 >> (round % 64)) as f64;
            let (decimal, binary) = (whole / 10f64.powi(round % 41 - 15), whole / 2f64.powi(round % 37));
            for score in [f64::from_bits(seed), f64::from_bits(seed >> 52 << 52), decimal, binary] {
                if !score.is_nan() {
                    assert_eq!(format_score(score), by_standard_library(score));
                }
            }
        }
    }

    #[test]
    fn scores_are_written_as_redis_writes_them() {
        for (score, expected) in [
            (3.0, "3"),
            (-0.0, "-0"),
            (0.1, "0.1"),
            (1e18, "1000000000000000000"),
            (4.7e18, "4.7e+18"),
            (-1e20, "-1e+20"),
            (1.2345678901234567e19, "12345678901234567000"),
            (1.2345678901234568e24, "1.2345678901234568e+24"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.234e-5, "1.234e-5"),
            (0.00123456789012345, "0.00123456789012345"),
            (5e-324, "5e-324"),
            (4503599627370495.5, "4503599627370495.5"),
            (123456789012345678.0, "123456789012345680"),
            (-2.5, "-2.5"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(format_score(score), expected);
        }
    }

    #[test]
    fn scores_are_read_as_strtod_reads_them() {
        let read = |text: &str| score_arg(text.as_bytes()).ok();
        for (text, expected) in [
            ("0x10", 16.0),
            ("-0x1.8p1", -3.0),
            ("+5", 5.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("INF", f64::INFINITY),
            ("0e5", 0.0),
            ("-infinity", f64::NEG_INFINITY),
        ] {
            assert_eq!(read(text), Some(expected), "{text}");
        }
        for text in ["", " 1", "1 ", "nan", "1_0", "1e400", "1e-400", "0x", "0xg", "12a", "-", "1e"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(
            ScoreBound::parse(b"( 1").map(|bound| (bound.score, bound.excluded)),
            Ok((1.0, true))
        );
        assert!(ScoreBound::parse(b"1 ").is_err());
    }
}
