//! Estimates how much of each tree is live, without reading it all.
//!
//! Channels differ too much in size for a sample of keys. So a segment has a row that names some of its messages,
//! chosen in proportion to their bytes. A layer's records are ordered by a hash, so its first ones are a sample.

use std::collections::BTreeMap;
use std::sync::Arc;

use itertools::Itertools;
use pyo3::prelude::*;

use crate::chunks::Piece;
use crate::history::job::Job;
use crate::history::medium::Put;
use crate::history::rows::{HOLE, RECORD, SAMPLE, key, pack, unpack};
use crate::history::version::Version;
use crate::history::volume::Tree;

const SAMPLES_MAX: usize = 128;
const STRIDE_BYTES_MIN: u64 = 512;

/// A channel's number, and an id.
type Message = [u64; 3];

#[derive(Default)]
pub struct Sample {
    messages: Vec<Message>,
    halvings: u32,
    bytes: u64,
    next_at: u64,
}

impl Sample {
    pub fn add(&mut self, number: u64, piece: &Piece<'_>) {
        let size = piece.size() as u64;
        while self.next_at < self.bytes + size {
            let offset = (self.next_at - self.bytes) * u64::from(piece.count) / size;
            self.messages.push([number, piece.first.0, piece.first.1 + offset]);
            if self.messages.len() > SAMPLES_MAX {
                self.messages = self.messages.iter().copied().step_by(2).collect();
                self.halvings += 1;
            }
            // Without jitter, channels of equal size could all be hit at the same offset.
            let stride = STRIDE_BYTES_MIN << self.halvings;
            self.next_at += stride / 2 + u64::from(crc32fast::hash(&self.next_at.to_be_bytes())) % stride;
        }
        self.bytes += size;
    }

    pub fn write(&self, put: Put<'_>) -> PyResult<()> {
        if self.messages.is_empty() {
            return Ok(());
        }
        put(&[SAMPLE], &pack(self.messages.as_flattened()))
    }
}

/// A tree that can't be judged is left out, so that damage in one does not keep the others from shrinking.
pub fn job(version: Arc<Version>) -> Job {
    let work = move |_: &_| {
        let Version { layers, segments, .. } = &*version;
        let layers = layers.iter().enumerate().map(|(at, tree)| (tree.id, of_layer(tree, &layers[at + 1..])));
        let segments = segments.iter().map(|tree| (tree.id, of_segment(tree, &version)));
        Ok(layers.chain(segments).filter_map(|(id, share)| Some((id, share.ok()?))).collect())
    };
    Job::new(work, |shares: BTreeMap<u64, f64>| shares)
}

fn of_segment(segment: &Tree, version: &Version) -> PyResult<f64> {
    let row = segment.map().get(&[SAMPLE])?;
    share(row.as_deref().unwrap_or_default().chunks(size_of::<Message>()).map(|message| {
        let [number, ms, seq] = unpack(message)?;
        let is_retained = version.first_live(number)?.is_some_and(|first| first <= (ms, seq));
        Ok(is_retained && version.get(&key(HOLE, number, (ms, seq)))?.is_none())
    }))
}

fn of_layer(layer: &Tree, newer: &[Tree]) -> PyResult<f64> {
    share(layer.map().range(&[RECORD], &[RECORD + 1]).take(SAMPLES_MAX).map(|row| {
        let (key, value) = row?;
        Ok(!value.is_empty() && newer.iter().find_map(|tree| tree.map().get(&key).transpose()).transpose()?.is_none())
    }))
}

fn share(mut are_live: impl Iterator<Item = PyResult<bool>>) -> PyResult<f64> {
    let (live, all) = are_live.fold_ok((0, 0), |(live, all), is_live| (live + u32::from(is_live), all + 1))?;
    Ok(if all == 0 { 1.0 } else { f64::from(live) / f64::from(all) })
}
