//! Requests as Redis clients send them: arrays of bulk strings, and inline commands.

use crate::decode::MAX_ARGUMENTS;
use crate::number::parse_int;
use crate::Args;
use smallvec::SmallVec;

pub const BULK_BYTES_MAX: usize = 512 << 20;
/// Of an inline command, and of a line with a length.
pub const LINE_BYTES_MAX: usize = 64 << 10;
/// The limits before a client has logged in.
pub const LOGIN_ARGUMENTS_MAX: usize = 10;
pub const LOGIN_BULK_BYTES_MAX: usize = 16 << 10;
const KEPT_SPANS: usize = 256;

pub type Words<'a> = SmallVec<&'a [u8], 24>;

/// Parses one request at a time. It keeps its progress, so a request that arrives in pieces is scanned once.
#[derive(Default)]
pub struct Parser {
    /// Of the arguments so far, in the request or in `inline`.
    spans: Vec<(usize, usize)>,
    /// The unquoted words of an inline command.
    inline: Option<Vec<u8>>,
    /// Bytes of the request that are parsed; 0 before its first line.
    scanned: usize,
    missing: usize,
    expected: usize,
}

impl Parser {
    /// The length of the request at the start of `data`, once it is complete. The error is a protocol error's text.
    #[inline]
    pub fn parse(&mut self, data: &[u8], needs_login: bool) -> Result<Option<usize>, String> {
        if self.scanned == 0 {
            match data.first() {
                None => return Ok(None),
                Some(b'*') => {}
                Some(_) => return self.parse_inline(data),
            }
            let Some((count, end)) = length(data, 0, "mbulk")? else {
                return Ok(None);
            };
            let count = count.filter(|&count| count <= i32::MAX.into());
            self.missing = count.ok_or("invalid multibulk length")?.max(0) as usize;
            if needs_login && self.missing > LOGIN_ARGUMENTS_MAX {
                return Err("unauthenticated multibulk length".into());
            }
            if self.missing > MAX_ARGUMENTS {
                return Err(format!(
                    "invalid multibulk length: a command can have at most {MAX_ARGUMENTS} arguments"
                ));
            }
            self.scanned = end;
        }
        while self.missing > 0 {
            match data.get(self.scanned) {
                None => return Ok(None),
                Some(b'$') => {}
                Some(&other) => return Err(format!("expected '$', got '{}'", shown(other))),
            }
            let Some((bytes, begin)) = length(data, self.scanned, "bulk")? else {
                return Ok(None);
            };
            let bytes = bytes.filter(|bytes| (0..=BULK_BYTES_MAX as i64).contains(bytes));
            let end = begin + bytes.ok_or("invalid bulk length")? as usize;
            if needs_login && end - begin > LOGIN_BULK_BYTES_MAX {
                return Err("unauthenticated bulk length".into());
            }
            // Like Redis, it does not check that the two bytes after an argument are a line end.
            if end + 2 > data.len() {
                self.expected = end + 2;
                return Ok(None);
            }
            self.spans.push((begin, end));
            (self.scanned, self.missing) = (end + 2, self.missing - 1);
        }
        Ok(Some(self.scanned))
    }

    /// The arguments of the complete request; none for an empty one.
    #[inline]
    pub fn words<'a>(&'a self, data: &'a [u8]) -> Words<'a> {
        let data = self.inline.as_deref().unwrap_or(data);
        self.spans.iter().map(|&(begin, end)| &data[begin..end]).collect()
    }

    /// Its first argument; empty if it has none.
    #[inline]
    pub fn name<'a>(&'a self, data: &'a [u8]) -> &'a [u8] {
        self.word(data, 0)
    }

    #[inline]
    pub fn word<'a>(&'a self, data: &'a [u8], number: usize) -> &'a [u8] {
        let data = self.inline.as_deref().unwrap_or(data);
        self.spans.get(number).map_or(b"", |&(begin, end)| &data[begin..end])
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.spans.len()
    }

    /// The least length of the incomplete request.
    pub fn expected_bytes(&self) -> usize {
        self.expected
    }

    /// Go on to the next request.
    #[inline]
    pub fn reset(&mut self) {
        self.spans.clear();
        self.spans.shrink_to(KEPT_SPANS);
        (self.inline, self.scanned, self.expected) = (None, 0, 0);
    }

    #[cold]
    fn parse_inline(&mut self, data: &[u8]) -> Result<Option<usize>, String> {
        let Some(end) = line_end(data, "inline request")? else {
            return Ok(None);
        };
        let is_space = |byte: &u8| b" \t\n\r\x0b\x0c".contains(byte);
        let (mut line, mut words) = (&data[..end], Vec::new());
        while let Some(begin) = line.iter().position(|byte| !is_space(byte)) {
            line = &line[begin..];
            let start = words.len();
            while let [byte, rest @ ..] = line {
                line = match byte {
                    _ if is_space(byte) => break,
                    b'"' | b'\'' => unquote(*byte, rest, &mut words)
                        .filter(|rest| rest.first().is_none_or(is_space))
                        .ok_or("unbalanced quotes in request")?,
                    _ => {
                        words.push(*byte);
                        rest
                    }
                };
            }
            self.spans.push((start, words.len()));
        }
        (self.inline, self.scanned) = (Some(words), end + 1);
        Ok(Some(self.scanned))
    }
}

/// Append the text up to the closing quote to `word`, and return what follows it.
fn unquote<'a>(quote: u8, mut line: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let hex = |digit: &u8| (*digit as char).to_digit(16).unwrap_or(0) as u8;
    loop {
        let (byte, rest) = match (quote, line) {
            (_, []) => return None,
            (_, [byte, rest @ ..]) if *byte == quote => return Some(rest),
            (b'"', [b'\\', b'x', high, low, rest @ ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex(high) << 4 | hex(low), rest)
            }
            (b'"', [b'\\', letter, rest @ ..]) => {
                let known = b"nrtba".iter().position(|known| known == letter);
                (known.map_or(*letter, |at| b"\n\r\t\x08\x07"[at]), rest)
            }
            (_, [b'\\', b'\'', rest @ ..]) => (b'\'', rest),
            (_, [byte, rest @ ..]) => (*byte, rest),
        };
        word.push(byte);
        line = rest;
    }
}

fn line_end(data: &[u8], what: &str) -> Result<Option<usize>, String> {
    match data.iter().take(LINE_BYTES_MAX + 2).position(|&byte| byte == b'\n') {
        None if data.len() > LINE_BYTES_MAX => Err(format!("too big {what}")),
        found => Ok(found),
    }
}

/// The number after the mark at `at` (None if it is no number), and where the next line begins.
#[inline(always)]
fn length(data: &[u8], at: usize, kind: &str) -> Result<Option<(Option<i64>, usize)>, String> {
    Ok(match &data[at + 1..] {
        [one @ b'0'..=b'9', b'\r', b'\n', ..] => Some((Some((one - b'0') as i64), at + 4)),
        [ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((Some(((ten - b'0') * 10 + (one - b'0')) as i64), at + 5))
        }
        _ => return long_length(data, at, kind),
    })
}

#[inline(never)]
fn long_length(data: &[u8], at: usize, kind: &str) -> Result<Option<(Option<i64>, usize)>, String> {
    let line = &data[at + 1..];
    let end = line_end(line, "").map_err(|_| format!("too big {kind} count string"))?;
    Ok(end.map(|end| {
        (
            parse_int(line[..end].strip_suffix(b"\r").unwrap_or(&line[..end])),
            at + end + 2,
        )
    }))
}

fn shown(byte: u8) -> char {
    match byte {
        32..127 => byte as char,
        b'\r' | b'\n' => ' ',
        _ => '?',
    }
}

/// Append a request, as `Parser` reads it.
pub fn write_request(args: &Args, out: &mut Vec<u8>) {
    let mut line = |mark: u8, number: usize, text: Option<&[u8]>| {
        out.push(mark);
        for part in std::iter::once(itoa::Buffer::new().format(number).as_bytes()).chain(text) {
            out.extend_from_slice(part);
            out.extend_from_slice(b"\r\n");
        }
    };
    line(b'*', args.len(), None);
    args.iter().for_each(|arg| line(b'$', arg.len(), Some(arg)));
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parsed = (Vec<Vec<Vec<u8>>>, Option<String>);

    /// The requests in `data` when it arrives `step` bytes at a time.
    fn parsed(data: &[u8], step: usize) -> Parsed {
        let (mut parser, mut at, mut found) = (Parser::default(), 0, Vec::new());
        for end in (0..data.len()).step_by(step).map(|begin| data.len().min(begin + step)) {
            loop {
                match parser.parse(&data[at..end], false) {
                    Ok(Some(bytes)) => {
                        found.push(parser.words(&data[at..]).iter().map(|word| word.to_vec()).collect());
                        at += bytes;
                        parser.reset();
                    }
                    Ok(None) => break,
                    Err(error) => return (found, Some(error)),
                }
            }
        }
        (found, None)
    }

    #[test]
    fn inline_commands_are_unquoted() {
        let (found, error) = parsed(b"set \"a\\x41\\n b\" 'it\\'s' \"\"\r\n\r\nget \"a\"b\r\n", 100);
        let words = [&b"set"[..], b"aA\n b", b"it's", b""].map(<[u8]>::to_vec);
        assert_eq!(found, [words.to_vec(), vec![]]);
        assert_eq!(error.unwrap(), "unbalanced quotes in request");
    }

    #[test]
    fn the_result_does_not_depend_on_how_the_input_is_cut() {
        let mut seed = 7u64;
        let mut random = |below: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (seed >> 33) as usize % below
        };
        for _ in 0..2000 {
            let word = |random: &mut dyn FnMut(usize) -> usize| (0..random(120)).map(|_| b"*$\r\n\"'\\x1-"[random(10)]).collect();
            let request: Vec<Vec<u8>> = (0..1 + random(4)).map(|_| word(&mut random)).collect();
            let mut data = Vec::new();
            write_request(&request.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut data);
            assert_eq!(parsed(&data, 1 + random(9)), (vec![request], None));
            let at = random(data.len());
            data[at] = random(256) as u8;
            assert_eq!(parsed(&data, 1 + random(9)), parsed(&data, data.len()));
        }
    }
}
