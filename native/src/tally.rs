//! The Python class `Tally`: messages and bytes by channel, in a table of bounded size (core/delivery/traffic.py).

use std::cmp::Reverse;
use std::collections::HashMap;

use pyo3::prelude::*;

use crate::runs::{Appended, Runs};

/// A channel's weight is its bytes, and so many more for each message.
const MESSAGE_BYTES: u64 = 100;

/// messages, bytes
type Sums = (u64, u64);

#[pyclass(module = "riverbus._native")]
pub struct Tally {
    channels: HashMap<Vec<u8>, Sums>,
    channels_max: usize,
    #[pyo3(get)]
    total: Sums,
}

/// The heaviest comes first. Names decide between equals, for the order of the table is left to chance.
fn rank(name: &[u8], (messages, bytes): Sums) -> impl Ord + '_ {
    (Reverse(bytes + MESSAGE_BYTES * messages), name)
}

#[pymethods]
impl Tally {
    #[new]
    fn new(channels_max: usize) -> Tally {
        Tally { channels: HashMap::new(), channels_max: channels_max.max(1), total: (0, 0) }
    }

    fn add(&mut self, channel: &[u8], messages: u64, bytes: u64) {
        self.total = (self.total.0 + messages, self.total.1 + bytes);
        if let Some(sums) = self.channels.get_mut(channel) {
            *sums = (sums.0 + messages, sums.1 + bytes);
            return;
        }
        if self.channels.len() >= self.channels_max {
            let (mut all, half) = (self.channels.drain().collect::<Vec<_>>(), self.channels_max / 2);
            all.select_nth_unstable_by(half, |one, other| rank(&one.0, one.1).cmp(&rank(&other.0, other.1)));
            self.channels.extend(all.into_iter().take(half));
        }
        self.channels.insert(channel.into(), (messages, bytes));
    }

    fn add_runs(&mut self, py: Python<'_>, runs: &Runs) {
        for Appended { run, .. } in &runs.0 {
            self.add(run.channel.as_bytes(py), run.count.into(), run.body_bytes.into());
        }
    }

    fn heaviest(&self, count: usize) -> Vec<(&[u8], Sums)> {
        let mut all: Vec<_> = self.channels.iter().map(|(name, sums)| (name.as_slice(), *sums)).collect();
        all.sort_unstable_by_key(|(name, sums)| rank(name, *sums));
        all.truncate(count);
        all
    }
}
