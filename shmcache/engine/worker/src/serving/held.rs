//! Replies to writes that wait until others have what they rest on: the disk, or replicas. There is a queue for each thing to wait for; how far each
//! has come is the caller's to know.

use protocol::lines::Header;
use std::collections::VecDeque;

/// Replies that wait; with so many, further writes are passed on.
const HELD_MAX: usize = 65_536;

pub struct Held {
    /// Of the log: what lies before it the reply rests on.
    pub position: u64,
    /// `clock::monotonic_us` when it began to wait.
    pub since_us: u64,
    pub line: u64,
    pub header: Header,
    pub payload: Vec<u8>,
}

#[derive(Default)]
struct Queue {
    /// What stands before the batches whose replies wait here.
    options: Vec<u8>,
    /// By position, as the log grows.
    held: VecDeque<Held>,
}

/// Queue 0 is that of batches without options.
pub struct HeldReplies {
    queues: Vec<Queue>,
    count: usize,
}

impl Default for HeldReplies {
    fn default() -> HeldReplies {
        HeldReplies {
            queues: vec![Queue::default()],
            count: 0,
        }
    }
}

impl HeldReplies {
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn is_full(&self) -> bool {
        self.count >= HELD_MAX
    }

    /// A new queue, for batches behind these options; returns its number.
    pub fn add_queue(&mut self, options: &[u8]) -> usize {
        self.queues.push(Queue {
            options: options.to_vec(),
            held: VecDeque::new(),
        });
        self.queues.len() - 1
    }

    /// The queue of a payload that begins with options, and the batch behind them; None if there is none for these.
    #[inline]
    pub fn split<'a>(&self, payload: &'a [u8]) -> Option<(usize, &'a [u8])> {
        let mut queues = self.queues.iter().enumerate().skip(1);
        queues.find_map(|(number, queue)| Some((number, payload.strip_prefix(&queue.options[..])?)))
    }

    pub fn options(&self, queue: usize) -> &[u8] {
        &self.queues[queue].options
    }

    pub fn push(&mut self, queue: usize, held: Held) {
        self.queues[queue].held.push_back(held);
        self.count += 1;
    }

    /// The next reply of a queue that rests on nothing behind `position`.
    pub fn next_up_to(&mut self, queue: usize, position: u64) -> Option<Held> {
        let held = &mut self.queues.get_mut(queue)?.held;
        held.front().filter(|held| held.position <= position)?;
        self.count -= 1;
        held.pop_front()
    }

    /// Replies of a queue that have waited since `us` or longer.
    pub fn take_overdue(&mut self, queue: usize, us: u64) -> Vec<Held> {
        let Some(queue) = self.queues.get_mut(queue) else {
            return Vec::new();
        };
        let overdue = queue.held.iter().take_while(|held| held.since_us <= us).count();
        self.count -= overdue;
        queue.held.drain(..overdue).collect()
    }
}
