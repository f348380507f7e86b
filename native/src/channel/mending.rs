//! The Python class `Mending`, for a salvage: reads around the damage in trees, and fits channels to what is left.

use std::sync::{Arc, Mutex};

use itertools::Itertools;
use pyo3::prelude::*;

use crate::channel::Channel;
use crate::channel::cold::{Cold, Goal};
use crate::chunks::id_at;
use crate::history::damage::unless_damaged;
use crate::history::export::Export;
use crate::history::medium::SortedMap;
use crate::history::rows::{self, EXPIRY, FIRST, MESSAGES, SAMPLE, SUMMARY, key, split_key};
use crate::history::version::Extent;
use crate::history::volume::Volume;
use crate::payloads::damaged;
use crate::values::{ID_MAX, Id};

/// Below and above the keys that are exported.
const START: &[u8] = &[0];
const END: &[u8] = &[SUMMARY];
const PROBE_BYTES: usize = 32;

/// The rows between two keys of a tree, which can't be read.
struct Span {
    is_segment: bool,
    flushes: (u64, u64),
    after: Vec<u8>,
    before: Vec<u8>,
}

impl Span {
    fn touches(&self, is_segment: bool, low: &[u8], high: &[u8]) -> bool {
        self.is_segment == is_segment && *self.after < *high && *low < *self.before
    }
}

/// The key, as a number of PROBE_BYTES, plus a power of two.
fn ahead(key: &[u8], power: usize) -> Vec<u8> {
    let (mut probe, mut carry) = (key.to_vec(), 1 << (power % 8));
    probe.resize(PROBE_BYTES, 0);
    for byte in probe.iter_mut().rev().skip(power / 8) {
        [carry, *byte] = (u16::from(*byte) + u16::from(carry)).to_be_bytes();
    }
    probe
}

/// Where rows can be read again behind the damage that follows a key: gallops past it, and walks back to its edge.
fn resume_after(map: &dyn SortedMap, last: &[u8]) -> PyResult<Vec<u8>> {
    let mut probes = (0..8 * PROBE_BYTES).map(|power| ahead(last, power)).take_while(|probe| **probe < *END);
    let found = probes.find_map(|probe| unless_damaged(map.range(&probe, END).next()?)).transpose()?;
    let beyond = found.map_or(END.into(), |row| row.0);
    let back = map.range(last, &beyond).rev().map_while(unless_damaged);
    let edge = back.process_results(|rows| rows.take_while(|(key, _)| **key > *last).last())?;
    Ok(edge.map_or(beyond, |row| row.0).to_vec())
}

#[derive(Default)]
#[pyclass(module = "riverbus._native")]
pub struct Mending {
    spans: Arc<Mutex<Vec<Span>>>,
    /// A bit for each number that a channel has claimed. After a RENAME, an outdated record may claim one again.
    claimed: Vec<u8>,
}

impl Mending {
    fn claim(&mut self, number: u64) -> bool {
        let (at, bit) = (number as usize / 8, 1 << (number % 8));
        self.claimed.resize(self.claimed.len().max(at + 1), 0);
        let is_free = self.claimed[at] & bit == 0;
        self.claimed[at] |= bit;
        is_free
    }
}

/// The ids of a channel that a span may have had, judged by the rows around it.
fn ids_in(span: &Span, Cold { archive, extent, .. }: &Cold) -> PyResult<(Id, Id)> {
    let (version, mut ids) = (archive.version(), (extent.first, extent.last));
    let [low, high] = [(0, 0), ID_MAX].map(|id| key(MESSAGES, extent.number, id));
    for tree in &version.segments {
        let (until, from) = match tree.flushes == span.flushes {
            true => (span.after.as_slice().max(&low), span.before.as_slice().min(&high)),
            false => (&high[..], &low[..]),
        };
        if tree.flushes <= span.flushes
            && let Some(row) = tree.map().range(&low, until).next_back()
        {
            ids.0 = ids.0.max(rows::after(split_key(&row?.0)?.1).unwrap_or(ID_MAX));
        }
        if tree.flushes >= span.flushes
            && let Some(row) = tree.map().range(from, &high).next()
        {
            ids.1 = ids.1.min(rows::before(id_at(&row?.1, 0)?).unwrap_or_default());
        }
    }
    Ok(ids)
}

#[pymethods]
impl Mending {
    #[new]
    fn new() -> Mending {
        Mending::default()
    }

    fn readable(&self, volume: Volume, is_segment: bool, id: u64, flushes: (u64, u64)) -> PyResult<Export> {
        let (spans, mut last) = (self.spans.clone(), if is_segment { vec![MESSAGES] } else { START.to_vec() });
        let lose = move |after, before| spans.lock().unwrap().push(Span { is_segment, flushes, after, before });
        let map = unless_damaged(volume.0.medium.open_remains(id)).transpose()?;
        if map.is_none() {
            lose(START.into(), END.into());
        }
        let mut rest = map.as_ref().map(|map| map.range(&last, END));
        let rows = std::iter::from_fn(move || {
            loop {
                if let Some(row) = unless_damaged(rest.as_mut()?.next()?) {
                    return Some(row.inspect(|(key, _)| key[..].clone_into(&mut last)));
                }
                let map = map.as_deref()?;
                let before = match resume_after(map, &last) {
                    Ok(before) => before,
                    Err(error) => return Some(Err(error)),
                };
                rest = (before != END).then(|| map.range(&before, END));
                lose(std::mem::replace(&mut last, before.clone()), before);
            }
        });
        Ok(Export::new(Vec::new(), rows, |row| Ok((![EXPIRY, FIRST, SAMPLE].contains(&row.0[0])).then_some(row))))
    }

    #[getter]
    fn has_damaged_layer(&self) -> bool {
        self.spans.lock().unwrap().iter().any(|span| !span.is_segment)
    }

    fn lacks_records(&self, partition: u16) -> bool {
        let [low, high] = [partition, partition + 1].map(|each| rows::record_key(each, b""));
        self.spans.lock().unwrap().iter().any(|span| span.touches(false, &low, &high))
    }

    fn lost_ids(&self, channel: &Channel) -> PyResult<Vec<(Id, Id)>> {
        let Some(cold) = channel.cold() else { return Ok(Vec::new()) };
        let [low, high] = [(0, 0), ID_MAX].map(|id| key(MESSAGES, cold.extent.number, id));
        let spans = self.spans.lock().unwrap();
        let ids = spans.iter().filter(|span| span.touches(true, &low, &high)).map(|span| ids_in(span, cold));
        ids.filter_ok(|(first, last)| first <= last).process_results(|ids| ids.dedup().collect())
    }

    fn recount(&mut self, channel: &mut Channel) -> PyResult<()> {
        let disk = channel.disk.as_deref_mut().ok_or_else(damaged)?;
        let (cold, dropped) = (&mut disk.cold, (channel.dropped_ms, channel.dropped_seq));
        if cold.count == 0 {
            return Ok(());
        }
        // An outdated record does not know of later flushes, with their messages and holes.
        let (old, flushes) = (cold.extent, (cold.extent.flushes.0, cold.archive.version().flushes));
        cold.extent = Extent { last: ID_MAX, edition: old.edition + 1, flushes, ..old };
        let Some(first) = cold.prefix(Goal::Count(0))?.next.filter(|_| self.claim(old.number)) else {
            disk.release();
            (channel.length, channel.retained_bytes) = (0, 0);
            (channel.dropped_ms, channel.dropped_seq) = (channel.last_ms, channel.last_seq);
            return Ok(());
        };
        let all = cold.prefix(Goal::Count(u64::MAX))?;
        let last = old.last.max(all.last);
        (cold.extent.first, cold.extent.last, cold.count, cold.bytes) = (first, last, all.count, all.bytes);
        (disk.flushed, disk.sealed) = (last, last);
        channel.added += all.count.saturating_sub(channel.length);
        (channel.length, channel.retained_bytes) = (all.count, all.bytes);
        (channel.last_ms, channel.last_seq) = all.last.max((channel.last_ms, channel.last_seq));
        if first > old.first {
            (channel.dropped_ms, channel.dropped_seq) = dropped.max(rows::before(first).unwrap_or_default());
        }
        Ok(())
    }
}
