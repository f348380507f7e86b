//! Tracks the messages that were written to a client's socket, until the client's machine has acknowledged them.
//!
//! A socket counts only bytes, and the size of a message on the wire depends on the protocol and on compression. A
//! connection therefore records where each piece of messages ends in its output, so that the socket's count of
//! acknowledged bytes tells how many messages are still in transit, and for how long the oldest one has waited.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Asking the socket costs a system call, so acknowledged records are dropped only when there are so many.
const RECORDS_KEPT: usize = 16;
/// Beyond so many records, small neighbors are merged.
const RECORDS_MAX: usize = 256;

/// The time of the current turn, in monotonic seconds. All connections of a process share it.
#[derive(Clone, Default)]
pub struct Clock(Arc<AtomicU64>);

impl Clock {
    pub fn now(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }

    pub fn set(&self, time: f64) {
        self.0.store(time.to_bits(), Relaxed);
    }
}

/// The number of messages in a piece of output, and the time at which the piece was queued.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stamp {
    pub time: f64,
    pub messages: u32,
}

struct Record {
    /// The position in the connection's output just after the piece.
    end: usize,
    time: f64,
    messages: u32,
    /// The bytes of the piece. It is 0 after a merge, because the sizes of the merged messages may differ widely.
    size: u32,
}

#[derive(Default)]
pub struct InTransit {
    records: VecDeque<Record>,
}

impl InTransit {
    /// Records a piece of `size` bytes that ends at the position `end`.
    pub fn add(&mut self, stamp: Stamp, end: usize, size: usize) {
        if self.records.len() >= RECORDS_MAX {
            self.merge_neighbors();
        }
        let size = u32::try_from(size).unwrap_or(0);
        self.records.push_back(Record { end, time: stamp.time, messages: stamp.messages, size });
    }

    /// Moves the pieces that end after `position`, because `bytes` were inserted somewhere among them.
    pub fn shift(&mut self, position: usize, bytes: usize) {
        self.records.iter_mut().rev().take_while(|it| it.end > position).for_each(|it| it.end += bytes);
    }

    /// True if it is time to call `acknowledge`.
    pub fn is_due(&self) -> bool {
        self.records.len() >= RECORDS_KEPT
    }

    /// Drops the pieces within the first `bytes` of the output.
    pub fn acknowledge(&mut self, bytes: usize) {
        self.records.drain(..self.records.partition_point(|it| it.end <= bytes));
        if self.records.is_empty() {
            self.records.shrink_to(RECORDS_KEPT);
        }
    }

    /// Returns the time of the oldest message beyond the first `bytes` of the output, and the number of such messages.
    ///
    /// If only a part of a piece has been acknowledged, its messages are assumed to have equal sizes.
    pub fn after(&mut self, bytes: usize) -> Option<(f64, usize)> {
        self.acknowledge(bytes);
        let first = self.records.front()?;
        let size = first.size as usize;
        let arrived = (size.saturating_sub(first.end - bytes) * first.messages as usize).checked_div(size).unwrap_or(0);
        Some((first.time, self.records.iter().map(|it| it.messages as usize).sum::<usize>() - arrived))
    }

    /// Leaves at most about half of the records, so that the precision is the same for old and for new output.
    fn merge_neighbors(&mut self) {
        let span = self.records.back().zip(self.records.front()).map_or(0, |(last, first)| last.end - first.end);
        let mut records = Vec::from(std::mem::take(&mut self.records));
        let width = span / (RECORDS_MAX / 4);
        let mut start = records[0].end.saturating_sub(width); // where the record that is being extended begins
        records.dedup_by(|next, merged| {
            let fits = next.end - start <= width;
            if fits {
                (merged.end, merged.size) = (next.end, 0);
                merged.messages = merged.messages.saturating_add(next.messages);
            } else {
                start = merged.end;
            }
            fits
        });
        self.records = records.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_the_messages_beyond_the_acknowledged_bytes() {
        let mut transit = InTransit::default();
        transit.add(Stamp { time: 1.0, messages: 10 }, 100, 100);
        transit.add(Stamp { time: 2.0, messages: 1 }, 250, 50); // follows a reply of 100 bytes
        assert_eq!(transit.after(0), Some((1.0, 11)));
        assert_eq!(transit.after(59), Some((1.0, 6)));
        assert_eq!(transit.after(100), Some((2.0, 1)));
        assert_eq!(transit.after(249), Some((2.0, 1)));
        assert_eq!(transit.after(250), None);
    }

    #[test]
    fn many_pieces_take_bounded_memory_and_never_count_as_arrived_too_early() {
        for size in [0, 1, 100] {
            let mut transit = InTransit::default();
            for number in 1..=100_000 {
                transit.add(Stamp { time: number as f64, messages: 1 }, 1000 + number * size, size);
                assert!(transit.records.len() <= RECORDS_MAX);
            }
            assert_eq!(transit.after(0), Some((1.0, 100_000)));
            for arrived in (0..100_000).step_by(999).filter(|_| size > 0) {
                let (time, messages) = transit.after(1000 + arrived * size).unwrap();
                assert!((100_000 - arrived..102_000 - arrived).contains(&messages), "{arrived}: {messages}");
                assert_eq!(time, (100_001 - messages) as f64);
            }
        }
    }
}
