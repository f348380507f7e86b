//! The Python class `Pending`: the entries that a consumer group has delivered, and that are not acknowledged yet.
//!
//! They lie in order of id, in blocks, 40 bytes each. No block is empty. A copy shares the blocks until one of them
//! changes, so a snapshot begins by copying references. A dict by id would take 180 bytes an entry, and has no order.
//! The entries of one consumer are found by a search, which skips the blocks that have never had one of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::channel::excerpt::Excerpt;
use crate::ids::Ids;
use crate::values::{Id, message_id};

/// In a snapshot a block is u32 count, then columns of so many bytes: ms, seq, time, deliveries, consumer.
const COLUMNS: [usize; 5] = [8, 8, 8, 8, 4];

#[pyclass(frozen, eq, from_py_object, module = "riverbus._native")]
#[derive(Clone, Copy, PartialEq)]
pub struct PendingEntry {
    id: Id,
    #[pyo3(get)]
    time_ms: i64,
    #[pyo3(get)]
    deliveries: u64,
    #[pyo3(get)]
    consumer: u32,
}

#[pymethods]
impl PendingEntry {
    #[new]
    fn new(id: Id, time_ms: i64, deliveries: u64, consumer: u32) -> PendingEntry {
        PendingEntry { id, time_ms, deliveries: deliveries.min(i64::MAX as u64), consumer }
    }

    #[getter]
    fn id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, self.id)
    }
}

#[derive(Clone)]
struct Block {
    entries: Arc<Vec<PendingEntry>>,
    /// No entry was delivered before this time. It is corrected when it matters.
    oldest: i64,
    /// In order: the consumers of its entries, and perhaps some former ones.
    consumers: Arc<Vec<u32>>,
}

impl Block {
    fn of(entries: Vec<PendingEntry>) -> Block {
        Block { oldest: earliest(&entries), consumers: Arc::new(consumers_of(&entries)), entries: Arc::new(entries) }
    }

    /// Its entries, to add `more` of this time and consumer.
    fn grow(&mut self, more: usize, time_ms: i64, consumer: u32) -> &mut Vec<PendingEntry> {
        self.oldest = self.oldest.min(time_ms);
        if !self.may_have(consumer) {
            let consumers = Arc::make_mut(&mut self.consumers);
            if consumers.len() > 2 * self.entries.len() {
                *consumers = consumers_of(&self.entries);
            }
            consumers.insert(consumers.partition_point(|each| *each < consumer), consumer);
        }
        let entries = Arc::make_mut(&mut self.entries);
        entries.reserve_exact(more);
        entries
    }

    fn may_have(&self, consumer: u32) -> bool {
        self.consumers.binary_search(&consumer).is_ok()
    }
}

fn consumers_of(entries: &[PendingEntry]) -> Vec<u32> {
    let runs = entries.chunk_by(|one, other| one.consumer == other.consumer);
    let mut consumers: Vec<u32> = runs.map(|run| run[0].consumer).collect();
    consumers.sort_unstable();
    consumers.dedup();
    consumers.shrink_to_fit();
    consumers
}

fn earliest(entries: &[PendingEntry]) -> i64 {
    entries.iter().map(|entry| entry.time_ms).min().unwrap_or(i64::MAX)
}

#[pyclass(module = "riverbus._native")]
#[derive(Clone)]
pub struct Pending {
    blocks: Vec<Block>,
    block_entries: usize,
    #[pyo3(get)]
    length: usize,
}

impl Pending {
    /// The only block that may have the id, and the position there of the first entry at or above it.
    fn locate(&self, id: Id) -> Option<(usize, usize)> {
        let index = self.blocks.partition_point(|block| block.entries[0].id <= id).saturating_sub(1);
        Some((index, self.blocks.get(index)?.entries.partition_point(|entry| entry.id < id)))
    }

    fn last(&self) -> Option<Id> {
        Some(self.blocks.last()?.entries.last()?.id)
    }

    fn shrink(&mut self, index: usize, remove: impl FnOnce(&mut Vec<PendingEntry>)) {
        let entries = Arc::make_mut(&mut self.blocks[index].entries);
        self.length -= entries.len();
        remove(entries);
        self.length += entries.len();
        if entries.is_empty() {
            self.blocks.remove(index);
        } else if 2 * entries.len() < entries.capacity() {
            entries.shrink_to_fit();
        }
    }

    fn remove_ids(&mut self, mut ids: &[Id]) -> Vec<(u32, usize)> {
        let mut taken = Vec::new();
        while let Some((index, at)) = ids.first().and_then(|id| self.locate(*id)) {
            let there = &self.blocks[index].entries[at..];
            let count = there.iter().zip(ids).take_while(|(entry, id)| entry.id == **id).count();
            let of_one = there[..count].chunk_by(|one, other| one.consumer == other.consumer);
            taken.extend(of_one.map(|entries| (entries[0].consumer, entries.len())));
            if count > 0 {
                self.shrink(index, |entries| drop(entries.drain(at..at + count)));
            }
            ids = &ids[count.max(1)..];
        }
        taken
    }
}

#[pymethods]
impl Pending {
    #[new]
    fn new(block_entries: usize) -> Pending {
        Pending { blocks: Vec::new(), block_entries: block_entries.max(2), length: 0 }
    }

    fn frozen(&self) -> Pending {
        self.clone()
    }

    #[getter]
    fn first_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, self.blocks.first().map_or((0, 0), |block| block.entries[0].id))
    }

    #[getter]
    fn last_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, self.last().unwrap_or_default())
    }

    fn find(&self, id: Id) -> Option<PendingEntry> {
        let (index, at) = self.locate(id)?;
        self.blocks[index].entries.get(at).copied().filter(|entry| entry.id == id)
    }

    #[pyo3(signature = (first, last, consumer = None, until_ms = None))]
    fn entries(this: Bound<'_, Self>, first: Id, last: Id, consumer: Option<u32>, until_ms: Option<i128>) -> Walk {
        let (index, at) = this.borrow().locate(first).unwrap_or_default();
        Walk { pending: this.unbind(), index, at, last, consumer, until_ms: until_ms.unwrap_or(i128::MAX) }
    }

    fn delivered_until(&mut self, time_ms: i128, limit: usize) -> Vec<PendingEntry> {
        let is_due = |time: i64| i128::from(time) <= time_ms;
        let mut blocks: Vec<&mut Block> = self.blocks.iter_mut().filter(|block| is_due(block.oldest)).collect();
        blocks.sort_by_key(|block| block.oldest);
        let mut found: Vec<PendingEntry> = Vec::new();
        for block in blocks {
            let is_later =
                found.last().is_none_or(|last| (last.time_ms, last.id) < (block.oldest, block.entries[0].id));
            if found.len() == limit && is_later {
                break;
            }
            block.oldest = earliest(&block.entries);
            found.extend(block.entries.iter().filter(|entry| is_due(entry.time_ms)));
            found.sort_by_key(|entry| (entry.time_ms, entry.id));
            found.truncate(limit);
        }
        found
    }

    fn longest_held(&self) -> Option<(i64, u32)> {
        let mut found: Option<(i64, u32)> = None;
        for block in &self.blocks {
            if found.is_none_or(|(time_ms, _)| block.oldest < time_ms) {
                let held = block.entries.iter().filter(|entry| entry.time_ms >= 0);
                found = held.map(|entry| (entry.time_ms, entry.consumer)).chain(found).min();
            }
        }
        found
    }

    fn append(&mut self, excerpt: &Excerpt, time_ms: i64, consumer: u32) -> bool {
        let new: Vec<_> = excerpt.each_id().map(|id| PendingEntry { id, time_ms, deliveries: 1, consumer }).collect();
        if new.first().is_some_and(|first| self.last() >= Some(first.id)) {
            return false;
        }
        let mut rest = &new[..];
        if let Some(block) = self.blocks.last_mut().filter(|block| block.entries.len() < self.block_entries) {
            let count = new.len().min(self.block_entries - block.entries.len());
            block.grow(count, time_ms, consumer).extend(&new[..count]);
            rest = &new[count..];
        }
        self.blocks.extend(rest.chunks(self.block_entries).map(|entries| Block::of(entries.into())));
        self.length += new.len();
        true
    }

    fn put(&mut self, entry: PendingEntry) {
        let Some((mut index, mut at)) = self.locate(entry.id) else {
            (self.blocks, self.length) = (vec![Block::of(vec![entry])], 1);
            return;
        };
        let block = &mut self.blocks[index];
        if block.entries.get(at).is_some_and(|there| there.id == entry.id) {
            block.grow(0, entry.time_ms, entry.consumer)[at] = entry;
            return;
        }
        if block.entries.len() >= self.block_entries {
            let half = block.entries.len() / 2;
            let halves = [Block::of(block.entries[..half].into()), Block::of(block.entries[half..].into())];
            self.blocks.splice(index..=index, halves);
            (index, at) = if at > half { (index + 1, at - half) } else { (index, at) };
        }
        self.blocks[index].grow(1, entry.time_ms, entry.consumer).insert(at, entry);
        self.length += 1;
    }

    fn remove(&mut self, ids: &Bound<'_, PyAny>) -> PyResult<Vec<(u32, usize)>> {
        Ok(match ids.cast::<Ids>() {
            Ok(ids) => self.remove_ids(&ids.get().0),
            Err(_) => self.remove_ids(&ids.extract::<Vec<Id>>()?),
        })
    }

    fn remove_consumer(&mut self, consumer: u32) {
        for index in (0..self.blocks.len()).rev() {
            let block = &self.blocks[index];
            if block.may_have(consumer) && block.entries.iter().any(|entry| entry.consumer == consumer) {
                self.shrink(index, |entries| entries.retain(|entry| entry.consumer != consumer));
            }
        }
    }

    fn record(&self, index: usize) -> Option<Vec<u8>> {
        let entries = &self.blocks.get(index)?.entries;
        let mut record = Vec::from((entries.len() as u32).to_le_bytes());
        for (column, width) in COLUMNS.into_iter().enumerate() {
            for &PendingEntry { id: (ms, seq), time_ms, deliveries, consumer } in entries.iter() {
                record.extend(&[ms, seq, time_ms as u64, deliveries, consumer.into()][column].to_le_bytes()[..width]);
            }
        }
        Some(record)
    }

    fn restore(&mut self, record: &[u8]) -> PyResult<BTreeMap<u32, usize>> {
        let number = |bytes: &[u8]| bytes.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let (count, columns) = record.split_at_checked(4).unwrap_or_default();
        let count = number(count) as usize;
        if !(1..=self.block_entries).contains(&count) || columns.len() != count * COLUMNS.iter().sum::<usize>() {
            return Err(PyValueError::new_err(format!("a block of pending entries has the invalid count {count}")));
        }
        let (mut entries, mut consumers, mut last) = (Vec::with_capacity(count), BTreeMap::new(), self.last());
        for at in 0..count {
            let cell = |column: usize| number(&columns[8 * column * count + at * COLUMNS[column]..][..COLUMNS[column]]);
            let entry = PendingEntry::new((cell(0), cell(1)), cell(2) as i64, cell(3), cell(4) as u32);
            if last.replace(entry.id) >= Some(entry.id) {
                return Err(PyValueError::new_err("pending entries are not in order"));
            }
            *consumers.entry(entry.consumer).or_default() += 1;
            entries.push(entry);
        }
        self.blocks.push(Block::of(entries));
        self.length += count;
        Ok(consumers)
    }

    fn is_sound(&self) -> bool {
        let all = || self.blocks.iter().flat_map(|block| block.entries.iter());
        self.blocks.iter().all(|block| (1..=self.block_entries).contains(&block.entries.len()))
            && self.blocks.iter().all(|block| block.oldest <= earliest(&block.entries))
            && self.blocks.iter().all(|block| block.entries.iter().all(|entry| block.may_have(entry.consumer)))
            && all().is_sorted_by(|one, other| one.id < other.id)
            && all().count() == self.length
    }
}

/// What `Pending.entries` returns.
#[pyclass(module = "riverbus._native")]
struct Walk {
    pending: Py<Pending>,
    index: usize,
    at: usize,
    last: Id,
    consumer: Option<u32>,
    until_ms: i128,
}

#[pymethods]
impl Walk {
    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    fn __next__(&mut self, py: Python<'_>) -> Option<PendingEntry> {
        let (pending, is_due) = (self.pending.borrow(py), |time_ms: i64| i128::from(time_ms) <= self.until_ms);
        while let Some(block) = pending.blocks.get(self.index).filter(|block| block.entries[0].id <= self.last) {
            let may_match = is_due(block.oldest) && self.consumer.is_none_or(|wanted| block.may_have(wanted));
            for entry in block.entries.iter().skip(self.at).take_while(|_| may_match) {
                self.at += 1;
                if is_due(entry.time_ms) && self.consumer.is_none_or(|wanted| wanted == entry.consumer) {
                    return (entry.id <= self.last).then_some(*entry);
                }
            }
            (self.index, self.at) = (self.index + 1, 0);
        }
        None
    }
}
