//! Replies of the Redis protocol, as RESP2 or RESP3.

use crate::lines::buffers;
use crate::reply::{Encoder, Sink, FRAMING_BYTES};
use crate::reply_types::Reply;
use smallvec::SmallVec;

/// Writes replies as RESP2 or RESP3, each as its type says.
pub struct RespSink {
    pub out: Vec<u8>,
    pub resp3: bool,
    /// Of the reply that comes next, or is being written.
    reply: &'static Reply,
    /// Arrays that are not complete, unless all of the reply is plain.
    open: SmallVec<Open, 4>,
}

struct Open {
    reply: &'static Reply,
    at: usize,
    length: usize,
    /// The value that comes next, in a map with fixed names.
    value: &'static Reply,
    /// Its rows are no arrays of their own.
    is_flat: bool,
}

impl RespSink {
    pub fn new(resp3: bool, capacity: usize) -> RespSink {
        RespSink::behind(Vec::with_capacity(capacity), resp3)
    }

    /// Replies behind others.
    #[inline]
    pub fn behind(out: Vec<u8>, resp3: bool) -> RespSink {
        RespSink {
            out,
            resp3,
            reply: &Reply::Plain,
            open: SmallVec::new(),
        }
    }

    /// The type of the next replies.
    #[inline]
    pub fn expect(&mut self, reply: &'static Reply) {
        self.reply = reply;
    }

    /// The header of a map (`%`), set (`~`) or push (`>`) of plain values. RESP2 has arrays instead.
    pub fn aggregate(&mut self, mark: u8, length: usize) {
        match mark {
            _ if self.resp3 => self.line(mark, length as i64),
            b'%' => self.line(b'*', 2 * length as i64),
            _ => self.line(b'*', length as i64),
        }
    }

    /// Bytes (`$`), verbatim text (`=`), a big number (`(`), an error (`-`) or an integer (`:`), already in its text form.
    pub fn marked(&mut self, mark: u8, text: &[u8]) {
        match (mark, self.resp3) {
            (b'$', _) | (b'=' | b'(', false) => return self.text(text),
            (b'=', true) => {
                self.line(mark, text.len() as i64 + 4);
                self.out.extend_from_slice(b"txt:");
            }
            _ => self.out.push(mark),
        }
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn nil_array(&mut self) {
        self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub fn boolean(&mut self, is_true: bool) {
        let texts = if self.resp3 { [b"#f\r\n", b"#t\r\n"] } else { [b":0\r\n", b":1\r\n"] };
        self.out.extend_from_slice(texts[usize::from(is_true)]);
    }

    pub fn float(&mut self, number: f64) {
        let outer = std::mem::replace(&mut self.reply, &Reply::Score);
        crate::scores::with_score_text(number, |text| self.bytes(text));
        self.reply = outer;
    }

    /// The type of the value that comes now.
    #[inline]
    fn next(&mut self, text: &[u8]) -> &'static Reply {
        match self.open.last_mut() {
            None => self.reply,
            Some(open) => open.next(text, self.resp3, &mut self.out),
        }
    }

    /// A value is complete, and so are arrays that it ends.
    #[inline]
    fn done(&mut self) {
        while self.open.last().is_some_and(|open| open.at == open.length) {
            self.open.pop();
        }
    }

    #[inline(always)]
    fn text(&mut self, data: &[u8]) {
        self.bytes_with(data.len(), |out| out.extend_from_slice(data));
    }

    #[inline(always)]
    fn line(&mut self, mark: u8, number: i64) {
        let digit = |unit: u32| b'0' + (number as u32 / unit % 10) as u8;
        match number {
            0..10 => self.out.extend_from_slice(&[mark, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[mark, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.out.extend_from_slice(&[mark, digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => self.long_line(mark, number),
        }
    }

    #[inline(never)]
    fn long_line(&mut self, mark: u8, number: i64) {
        self.out.push(mark);
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }
}

impl Encoder for RespSink {
    #[inline]
    fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    #[inline(always)]
    fn bytes_with(&mut self, length: usize, append: impl FnOnce(&mut Vec<u8>)) {
        buffers::reserve(&mut self.out, length + FRAMING_BYTES);
        self.line(b'$', length as i64);
        append(&mut self.out);
        self.out.extend_from_slice(b"\r\n");
    }
}

/// The type that Redis clients see.
#[inline]
fn on_the_wire(reply: &'static Reply) -> &'static Reply {
    match reply {
        Reply::Differs(_, wire) => wire,
        Reply::OrNil(found) | Reply::OrEmpty(found) => on_the_wire(found),
        reply => reply,
    }
}

impl Open {
    fn next(&mut self, text: &[u8], resp3: bool, out: &mut Vec<u8>) -> &'static Reply {
        let at = self.at;
        self.at += 1;
        match self.reply {
            Reply::Pairs(_) if resp3 && at.is_multiple_of(2) => out.extend_from_slice(b"*2\r\n"),
            Reply::Fields(_) if at.is_multiple_of(2) => self.value = self.reply.element(at + 1, text),
            Reply::Fields(_) => return self.value,
            _ => {}
        }
        self.reply.element(at, text)
    }
}

impl Sink for RespSink {
    fn nil(&mut self) {
        let reply = self.next(b"");
        self.out.extend_from_slice(match reply {
            _ if self.resp3 => b"_\r\n",
            Reply::OrNil(_) | Reply::OrEmpty(_) => b"*-1\r\n",
            _ => b"$-1\r\n",
        });
        self.done();
    }

    fn int(&mut self, value: i64) {
        if matches!(self.next(b""), Reply::Cursor) {
            let mut digits = itoa::Buffer::new();
            self.text(digits.format(value).as_bytes());
        } else {
            self.line(b':', value);
        }
        self.done();
    }

    fn bytes(&mut self, data: &[u8]) {
        let reply = self.next(data);
        if self.resp3 && matches!(on_the_wire(reply), Reply::Score) {
            self.out.push(b',');
            self.out.extend_from_slice(data);
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.text(data);
        }
        self.done();
    }

    fn status(&mut self, text: &str) {
        self.next(text.as_bytes());
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
        self.done();
    }

    fn array(&mut self, length: usize) {
        let is_row = self.open.last().is_some_and(|open| open.is_flat);
        let reply = on_the_wire(self.next(b""));
        let (mark, count) = match reply {
            _ if !self.resp3 => (b'*', length),
            Reply::Set => (b'~', length),
            Reply::Map | Reply::Fields(_) => (b'%', length / 2),
            Reply::Pairs(_) => (b'*', length / 2),
            Reply::Keyed(_) => (b'%', length),
            _ => (b'*', length),
        };
        if !is_row {
            self.line(mark, count as i64);
        }
        // Without a stack, the elements get the type of the whole reply. For these types, that writes them as plain values.
        let is_flat = matches!(self.reply, Reply::Map | Reply::Set) || !self.resp3 && matches!(self.reply, Reply::Pairs(_));
        if self.open.is_empty() && (is_flat || matches!(reply, Reply::Plain)) {
            return;
        }
        self.open.push(Open {
            reply,
            at: 0,
            length,
            value: &Reply::Plain,
            is_flat: self.resp3 && matches!(reply, Reply::Keyed(_)),
        });
        self.done();
    }

    fn error(&mut self, code: &str, message: &str) {
        self.next(b"");
        self.out.push(b'-');
        self.out.extend_from_slice(code.as_bytes());
        self.out.push(b' ');
        // One line, whatever the message quotes.
        self.out.extend(
            message
                .bytes()
                .map(|byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }),
        );
        self.out.extend_from_slice(b"\r\n");
        self.done();
    }

    #[inline]
    fn mark(&self) -> usize {
        self.out.len()
    }

    fn rewind(&mut self, mark: usize) {
        self.out.truncate(mark);
        self.open.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::find;

    #[test]
    fn replies_are_written_as_their_types_say() {
        let written = |words: &str, resp3: bool, result: &dyn Fn(&mut RespSink)| {
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            let mut sink = RespSink::new(resp3, 0);
            sink.expect(find(words[0]).unwrap().reply_to(words.as_slice()));
            result(&mut sink);
            // The next reply begins anew.
            sink.expect(&Reply::Plain);
            sink.int(7);
            String::from_utf8(sink.out).unwrap().replace("\r\n", " ")
        };
        let pair = |sink: &mut RespSink| {
            sink.array(2);
            sink.bytes(b"a");
            sink.bytes(b"1.5");
        };
        let flat = "*2 $1 a $3 1.5 :7 ";
        for (words, expected) in [
            ("HGETALL h", "%1 $1 a $3 1.5 :7 "),
            ("SMEMBERS s", "~2 $1 a $3 1.5 :7 "),
            ("ZRANGE z 0 1", flat),
            ("ZRANGE z 0 1 withscores", "*1 *2 $1 a ,1.5 :7 "),
            ("ZUNION 2 withscores b", flat),
            ("ZUNION 1 a WITHSCORES", "*1 *2 $1 a ,1.5 :7 "),
            ("ZRANK z a WITHSCORE", "*2 $1 a ,1.5 :7 "),
            ("ZPOPMIN z", "*2 $1 a ,1.5 :7 "),
            ("ZPOPMIN z 1", "*1 *2 $1 a ,1.5 :7 "),
            ("HSCAN h 0", flat),
            ("LRANGE l 0 1", flat),
        ] {
            assert_eq!(written(words, true, &pair), expected, "{words}");
            assert_eq!(written(words, false, &pair), flat, "{words}");
        }
        for (words, resp2) in [
            ("LPOP l", "$-1 :7 "),
            ("LPOP l 2", "*-1 :7 "),
            ("BLPOP l 0", "*-1 :7 "),
            ("XREAD STREAMS x 0", "*-1 :7 "),
            ("ZSCORE z a", "$-1 :7 "),
        ] {
            assert_eq!(written(words, false, &|sink| sink.nil()), resp2, "{words}");
            assert_eq!(written(words, true, &|sink| sink.nil()), "_ :7 ");
        }
        let streams = |sink: &mut RespSink| {
            sink.array(1);
            sink.array(2);
            sink.bytes(b"x");
            sink.array(1);
            sink.array(2);
            sink.bytes(b"1-1");
            sink.nil();
        };
        assert_eq!(written("XREAD STREAMS x 0", true, &streams), "%1 $1 x *1 *2 $3 1-1 _ :7 ");
        assert_eq!(
            written("XREAD STREAMS x 0", false, &streams),
            "*1 *2 $1 x *1 *2 $3 1-1 *-1 :7 "
        );
    }
}
