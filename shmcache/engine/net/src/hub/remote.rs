//! The hub's ZeroMQ sockets. Python creates them, uses them between two calls of `serve`, and reads the subscriptions.

use super::Names;
use crate::router::Listeners;
use protocol::hub_wire;
use protocol::zmq::{Frame, Socket};
use std::os::fd::RawFd;
use std::sync::Arc;

/// A larger frame is shared with libzmq.
const COPIED_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub struct Remote {
    /// The ROUTER of each side, and its descriptor.
    pub controls: Listeners,
    pub fds: Vec<RawFd>,
    /// The XPUB of each side.
    pub outs: Vec<Socket>,
    /// The side and the frames of the requests that Python has to answer, in order.
    pub requests: Vec<(u8, Vec<Frame>)>,
    /// Python checks the subscribers' backlogs after so many bytes (`backlogs.py`).
    pub unchecked_bytes: usize,
    /// By topic, since the last check: the bytes of all frames, and of the largest.
    sent: Names<(usize, usize)>,
    sent_bytes: usize,
    /// Sending may have consumed the signal of a new subscription.
    has_sent: bool,
}

impl Remote {
    pub fn may_send(&self) -> bool {
        self.sent_bytes < self.unchecked_bytes
    }

    /// An XPUB drops the frame for each subscriber whose queue is full.
    pub fn send(&mut self, frame: Vec<u8>) {
        let topic = hub_wire::split_topic(&frame).map_or(&[][..], |(topic, _)| topic);
        match self.sent.get_mut(topic) {
            Some((total, largest)) => (*total, *largest) = (*total + frame.len(), frame.len().max(*largest)),
            None => drop(self.sent.insert(topic.to_vec(), (frame.len(), frame.len()))),
        }
        (self.sent_bytes, self.has_sent) = (self.sent_bytes + frame.len(), true);
        if frame.len() <= COPIED_BYTES_MAX {
            return self.outs.iter_mut().for_each(|out| _ = out.send(&frame, false));
        }
        let frame = Arc::new(frame);
        self.outs.iter_mut().for_each(|out| out.send_last(Frame::of(frame.clone())));
    }

    /// Empty until a check is due.
    pub fn take_sent(&mut self) -> Vec<(Vec<u8>, usize, usize)> {
        if self.sent_bytes < self.unchecked_bytes {
            return Vec::new();
        }
        self.sent_bytes = 0;
        let sent = std::mem::take(&mut self.sent).into_iter();
        sent.map(|(topic, (total, largest))| (topic, total, largest)).collect()
    }

    pub fn is_due(&self) -> bool {
        self.controls.0.iter().any(|control| control.is_due)
    }

    /// Whether a subscription waits that no descriptor may announce.
    pub fn has_unannounced(&mut self) -> bool {
        std::mem::take(&mut self.has_sent) && self.outs.iter_mut().any(Socket::has_message)
    }
}
