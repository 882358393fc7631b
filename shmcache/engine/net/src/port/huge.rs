//! A command with a huge argument. Copying it would hold up the thread's other clients, so it stays in the buffer that has
//! received it. The rest of the command is encoded around it, and the channel takes that buffer piece by piece.

use super::stream::Buffer;
use super::units::{write_command, Queue};
use protocol::reply::Sink;
use protocol::Args;
use shm::system::HUGE_BUFFER_BYTES;
use std::ops::Range;
use std::sync::Arc;

/// msgpack: an array of one command.
const BATCH_OF_ONE: u8 = 0x91;

/// Such a command is alone in its queue.
#[derive(Default)]
pub enum Huge {
    #[default]
    None,
    /// The command that is being begun has the argument at these addresses.
    Offered(Range<usize>),
    /// Its body lacks the argument at this position.
    Omitted(Range<usize>, usize),
    Kept(Batch),
}

/// The payload of the command's frame.
#[derive(Clone)]
pub struct Batch(Arc<Vec<u8>>, Range<usize>);

impl AsRef<[u8]> for Batch {
    fn as_ref(&self) -> &[u8] {
        &self.0[self.1.clone()]
    }
}

fn addresses(bytes: &[u8]) -> Range<usize> {
    bytes.as_ptr().addr()..bytes.as_ptr().addr() + bytes.len()
}

impl Queue {
    /// Call this on an empty queue before the command begins, and `keep_huge` afterwards.
    #[cold]
    pub fn offer_huge(&mut self, args: &Args) {
        if let Some(arg) = args
            .iter()
            .filter(|arg| arg.len() >= HUGE_BUFFER_BYTES)
            .max_by_key(|arg| arg.len())
        {
            self.huge = Huge::Offered(addresses(arg));
        }
    }

    /// Append a client's command to `bodies`.
    #[inline]
    pub fn write_body(&mut self, name: &str, args: &Args) {
        match &self.huge {
            // A command that is wrapped in a transaction is copied.
            Huge::Offered(huge) if self.bodies.is_empty() => self.write_without(huge.clone(), name, args),
            _ => write_command(name, args, 0, &mut self.bodies),
        }
    }

    #[cold]
    fn write_without(&mut self, huge: Range<usize>, name: &str, args: &Args) {
        write_command(name, &[], args.len(), &mut self.bodies);
        for arg in args {
            if addresses(arg) == huge {
                rmp::encode::write_bin_len(&mut self.bodies, arg.len() as u32).expect("a Vec takes everything");
                self.huge = Huge::Omitted(huge.clone(), self.bodies.len());
            } else {
                self.bodies.bytes(arg);
            }
        }
    }

    /// Consume so many bytes of the input. If an argument was omitted, take the buffer that has it.
    #[inline]
    pub fn keep_huge(&mut self, input: &mut Buffer, bytes: usize) {
        let Huge::Omitted(huge, gap) = std::mem::take(&mut self.huge) else {
            return input.consume(bytes);
        };
        let mut buffer = input.take_front(bytes);
        let start = huge.start - buffer.as_ptr().addr();
        buffer.truncate(start + huge.len());
        buffer.extend(self.bodies.drain(gap..));
        // msgpack is shorter than RESP, so the argument moves only if the prefixes of a database outweigh that.
        let first = start.saturating_sub(1 + gap);
        buffer.splice(first..start, std::iter::once(BATCH_OF_ONE).chain(self.bodies.drain(..)));
        let batch = first..buffer.len();
        self.units[0].body = first + 1..batch.end;
        self.huge = Huge::Kept(Batch(Arc::new(buffer), batch));
    }

    /// The commands of a unit, as msgpack.
    #[inline]
    pub fn body(&self, unit: usize) -> &[u8] {
        let all = match &self.huge {
            Huge::Kept(Batch(buffer, _)) => buffer,
            _ => &self.bodies,
        };
        &all[self.units[unit].body.clone()]
    }
}
