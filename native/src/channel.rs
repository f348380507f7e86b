//! The Python class `Channel`: a queue of messages. core/state/channels/channel.py has its invariants.
//!
//! It decides nothing: core/state/channels/store.py says what is dropped, and when. The running hash of a shard covers
//! the memory that is counted here. So neither the sizes of chunks nor the costs may change without a new level.
//!
//! Channels are built on chunks.rs and history.rs. A module here uses only those that are named before it:
//!
//! 1. The parts of a channel: tail, cold, trim.
//! 2. The class, in this file.
//! 3. What is done with one channel: read, delete, disk, record, excerpt.
//! 4. What is done with many: store, flush, mending.

mod cold;
mod delete;
mod disk;
pub mod excerpt;
pub mod flush;
pub mod ledger;
pub mod mending;
pub mod read;
pub mod record;
pub mod store;
mod tail;
pub mod trim;

use std::io::Write;
use std::mem::{swap, take};

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

use crate::channel::cold::{Cold, Disk, Goal, Prefix};
use crate::channel::tail::Tail;
use crate::chunks::{Head, Piece, TRAILER_BYTES, Trailer, end_of_pieces, id_at, pieces};
use crate::history::archive::Archive;
use crate::payloads::damaged;
use crate::values::{Id, message_id};

/// Small pieces are gathered to a chunk of CHUNK_BYTES: each append copies the chunk, so it must be small. Two kinds of
/// chunks may be larger: those with fewer than CHUNK_FEW messages, and those of channels with more than LARGE_LENGTH
/// messages, because a snapshot begins with some 50 ns for each chunk.
const CHUNK_BYTES: usize = 2048;
const CHUNK_FEW: u32 = 4;
const CHUNK_FEW_BYTES: usize = 16 << 10;
const LARGE_LENGTH: u64 = 32_768;
const CHUNK_LARGE_BYTES: usize = 8192;
/// A chunk's object header, its slot in a list, and the allocator's rounding.
pub const CHUNK_COST: usize = 64;
/// A channel's objects and its slots in the store, about. benchmarks/memory.py measures them.
pub const CHANNEL_COST: usize = 320;
/// What a disk channel and each of its messages count against `limits.stored`, beside the name and the payload.
const STORED_CHANNEL_COST: u64 = 128;
const STORED_MESSAGE_COST: u64 = 24;
/// The buffer of a tail is not counted as memory. It is at most this part of what its channel retains.
const ROOM_PART: u64 = 32;
/// So many freed slots at the front of `chunks` are cut away, if they are half of it.
const BASE_MAX: usize = 64;

type Garbage<'py> = Bound<'py, PyList>;

#[pyclass(module = "riverbus._native")]
pub struct Channel {
    #[pyo3(get, set)]
    queued: u64,
    #[pyo3(get, set)]
    pub name: Py<PyBytes>,
    #[pyo3(get, set)]
    rule: Py<PyAny>,
    #[pyo3(get, set)]
    home: Py<PyAny>,
    #[pyo3(get, set)]
    epoch: i64,
    #[pyo3(get, set)]
    last_ms: u64,
    #[pyo3(get, set)]
    last_seq: u64,
    #[pyo3(get, set)]
    dropped_ms: u64,
    #[pyo3(get, set)]
    dropped_seq: u64,
    #[pyo3(get, set)]
    length: u64,
    #[pyo3(get, set)]
    retained_bytes: u64,
    #[pyo3(get, set)]
    added: u64,
    #[pyo3(get, set)]
    tail: Tail,
    #[pyo3(get, set)]
    tail_count: u32,
    #[pyo3(get, set)]
    tail_bytes: u32,
    #[pyo3(get, set)]
    chunks: Option<Py<PyList>>,
    #[pyo3(get, set)]
    base: usize,
    #[pyo3(get, set)]
    head: Option<Head>,
    #[pyo3(get, set)]
    is_explicit: bool,
    #[pyo3(get, set)]
    stream: Py<PyAny>,
    /// None for a memory channel. Otherwise the chunks have only the newest messages (disk.rs).
    disk: Option<Box<Disk>>,
}

#[pymethods]
impl Channel {
    #[new]
    fn new(queued: u64, name: Bound<'_, PyBytes>, rule: Py<PyAny>, home: Py<PyAny>, epoch: i64, last: Id) -> Channel {
        let py = name.py();
        Channel {
            queued,
            name: name.unbind(),
            rule,
            home,
            epoch,
            last_ms: last.0,
            last_seq: last.1,
            dropped_ms: last.0,
            dropped_seq: last.1,
            length: 0,
            retained_bytes: 0,
            added: 0,
            tail: Tail::of(py, b""),
            tail_count: 0,
            tail_bytes: 0,
            chunks: None,
            base: 0,
            head: None,
            is_explicit: false,
            stream: py.None(),
            disk: None,
        }
    }

    fn __lt__(&self, py: Python<'_>, other: &Channel) -> bool {
        self.queued.cmp(&other.queued).then_with(|| self.name.as_bytes(py).cmp(other.name.as_bytes(py))).is_lt()
    }

    #[getter]
    fn first_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, self.first(py)?)
    }

    #[getter]
    fn is_on_disk(&self) -> bool {
        self.disk.is_some()
    }

    #[getter]
    fn wipes(&self) -> Option<u64> {
        self.disk.as_ref().map(|disk| disk.wipes)
    }

    #[setter]
    fn set_wipes(&mut self, wipes: u64) {
        self.disk.iter_mut().for_each(|disk| disk.wipes = wipes);
    }

    fn set_archive(&mut self, archive: Option<Archive>) {
        assert!(self.cold().is_none(), "a disk channel must keep its archive until it is empty");
        self.disk = archive.map(|archive| Box::new(Disk::new(archive, 0)));
    }

    fn take_messages(&mut self, source: &mut Channel) {
        assert!(self.length == 0 && self.is_on_disk() == source.is_on_disk());
        (self.last_ms, self.last_seq, self.added) = (source.last_ms, source.last_seq, source.added);
        (self.dropped_ms, self.dropped_seq) = (source.dropped_ms, source.dropped_seq);
        (self.length, self.retained_bytes) = (take(&mut source.length), take(&mut source.retained_bytes));
        (self.tail_count, self.tail_bytes) = (take(&mut source.tail_count), take(&mut source.tail_bytes));
        (self.chunks, self.base, self.head) = (source.chunks.take(), take(&mut source.base), source.head.take());
        swap(&mut self.tail, &mut source.tail);
        swap(&mut self.disk, &mut source.disk);
    }

    #[getter]
    fn last_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, (self.last_ms, self.last_seq))
    }

    #[getter]
    fn dropped_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        message_id(py, (self.dropped_ms, self.dropped_seq))
    }

    #[getter]
    fn has_chunks(&self) -> bool {
        self.chunks.is_some()
    }

    fn key(&self, py: Python<'_>) -> PyResult<u64> {
        self.oldest(py).map(|((ms, _), ..)| ms)
    }

    fn oldest(&self, py: Python<'_>) -> PyResult<(Id, u64, u64)> {
        if !self.has_chunks() {
            return Ok(((self.last_ms, self.last_seq), self.length, self.retained_bytes));
        }
        let (whole, head) = (Trailer::of(self.chunk(py, self.base)?.as_bytes())?, self.head.unwrap_or_default());
        Ok((whole.last, (whole.count - head.count).into(), (whole.bytes - head.bytes).into()))
    }

    fn memory(&self, py: Python<'_>) -> PyResult<usize> {
        if self.is_on_disk() { Ok(0) } else { self.resident_memory(py) }
    }

    fn stored(&self, py: Python<'_>) -> u64 {
        u64::from(self.is_on_disk()) * self.disk_cost(py)
    }

    fn disk_cost(&self, py: Python<'_>) -> u64 {
        let record = STORED_CHANNEL_COST + self.name.as_bytes(py).len() as u64;
        record + self.retained_bytes + STORED_MESSAGE_COST * self.length
    }

    fn resident_memory(&self, py: Python<'_>) -> PyResult<usize> {
        let own = CHANNEL_COST + self.name.as_bytes(py).len() + self.tail.as_bytes(py).len();
        (self.base..self.sealed(py))
            .try_fold(own, |sum, at| Ok(sum + self.chunk(py, at)?.as_bytes().len() + CHUNK_COST))
    }

    fn is_sound(&self, py: Python<'_>) -> PyResult<bool> {
        (self.base..=self.sealed(py)).try_fold(true, |is_sound, index| {
            let chunk = self.chunk(py, index)?;
            let (all, _): (Vec<_>, Vec<_>) = pieces(chunk.as_bytes(), Head::default())?.into_iter().unzip();
            let (sums, count, bytes) = (Trailer::over(&all), self.tail_count, self.tail_bytes);
            let is_tail = index == self.sealed(py);
            let stated = if is_tail { Trailer { count, bytes, ..sums } } else { Trailer::of(chunk.as_bytes())? };
            let trailer = if is_tail || all.len() == 1 { 0 } else { TRAILER_BYTES };
            let fills = all.iter().map(Piece::size).sum::<usize>() + trailer == chunk.as_bytes().len();
            let adds_up = all.iter().all(|piece| piece.lengths(0).sum::<u32>() == piece.body_bytes);
            Ok(is_sound && fills && adds_up && stated == sums)
        })
    }

    fn append(&mut self, first: Id, kind: u8, count: u32, bytes: u32, packed: &Bound<'_, PyBytes>) -> PyResult<usize> {
        self.push(packed.py(), &Piece::new(first, kind, count, bytes, packed.as_bytes())?)
    }

    fn drop_messages(&mut self, count: u64, garbage: &Garbage<'_>) -> PyResult<usize> {
        let kept = self.length.saturating_sub(count);
        let mut freed = 0;
        while self.length > kept {
            freed += match self.oldest(garbage.py())? {
                (_, whole, _) if whole <= self.length - kept => self.drop_chunk(garbage)?,
                _ => self.drop_in_chunk(garbage, |channel, _| channel.length > kept)?,
            };
        }
        Ok(freed)
    }

    fn count_below(&self, py: Python<'_>, id: Id) -> PyResult<u64> {
        let mut count = self.cold().map_or(Ok(0), |cold| cold.count_below(id))?;
        let (mut index, mut head) = (self.base, self.head.unwrap_or_default());
        while index < self.sealed(py) {
            let whole = Trailer::of(self.chunk(py, index)?.as_bytes())?;
            if whole.last >= id {
                break;
            }
            (count, index, head) = (count + u64::from(whole.count - head.count), index + 1, Head::default());
        }
        let chunk = self.chunk(py, index)?;
        while (head.offset as usize) < end_of_pieces(chunk.as_bytes()) {
            let piece = Piece::at(chunk.as_bytes(), head.offset as usize)?;
            if piece.id(head.skip) >= id {
                break;
            }
            count += u64::from(piece.below(id) - head.skip);
            (head.offset, head.skip) = (head.offset + piece.size() as u32, 0);
        }
        Ok(count)
    }

    fn count_to_trim(&self, py: Python<'_>, how: trim::Trim<'_>, node_base: u64, derives_nodes: bool) -> PyResult<u64> {
        trim::count(self.totals(), |id| self.count_below(py, id), how, node_base, derives_nodes)
    }

    fn drop_bytes(&mut self, excess: u64, garbage: &Garbage<'_>) -> PyResult<usize> {
        let before = self.retained_bytes;
        let left = |channel: &Channel| excess.saturating_sub(before - channel.retained_bytes);
        let mut freed = 0;
        while self.length > 0 && left(self) > 0 {
            freed += match self.oldest(garbage.py())? {
                (_, _, whole) if whole < left(self) => self.drop_chunk(garbage)?,
                _ => self.drop_in_chunk(garbage, |channel, _| left(channel) > 0)?,
            };
        }
        Ok(freed)
    }

    fn drop_older(&mut self, cut_ms: i128, garbage: &Garbage<'_>, mut chunks_max: u64) -> PyResult<usize> {
        if self.is_on_disk() {
            return self.drop_prefix(Goal::Below(((cut_ms + 1).clamp(0, u64::MAX.into()) as u64, 0)), garbage);
        }
        let mut freed = 0;
        while self.length > 0 {
            if i128::from(self.key(garbage.py())?) > cut_ms {
                return Ok(freed + self.drop_in_chunk(garbage, |_, ms| i128::from(ms) <= cut_ms)?);
            }
            if chunks_max == 0 {
                break;
            }
            chunks_max -= 1;
            freed += self.drop_chunk(garbage)?;
        }
        Ok(freed)
    }

    fn drop_chunk(&mut self, garbage: &Garbage<'_>) -> PyResult<usize> {
        let py = garbage.py();
        let (last, count, bytes) = self.oldest(py)?;
        (self.dropped_ms, self.dropped_seq) = last;
        self.length -= count;
        self.retained_bytes -= bytes;
        self.head = None;
        let chunk = self.chunk(py, self.base)?;
        let Some(chunks) = self.chunks.as_ref().map(|chunks| chunks.bind(py)) else {
            (self.tail, self.tail_count, self.tail_bytes) = (Tail::of(py, b""), 0, 0);
            return Ok(chunk.as_bytes().len());
        };
        self.tail.narrow(py, (self.retained_bytes / ROOM_PART) as usize);
        garbage.append(&chunk)?;
        chunks.set_item(self.base, py.None())?;
        self.base += 1;
        if self.base == chunks.len() {
            (self.chunks, self.base) = (None, 0);
        } else if self.base >= BASE_MAX && self.base * 2 >= chunks.len() {
            chunks.del_slice(0, take(&mut self.base))?;
        }
        Ok(chunk.as_bytes().len() + CHUNK_COST)
    }

    fn drop_all(&mut self, garbage: &Garbage<'_>) -> PyResult<usize> {
        self.drop_cold(Goal::Count(self.length))?;
        let mut freed = 0;
        if let Some(chunks) = self.chunks.take() {
            for chunk in chunks.bind(garbage.py()).iter().skip(take(&mut self.base)) {
                freed += chunk.len()? + CHUNK_COST;
                garbage.append(chunk)?;
            }
        }
        Ok(freed + self.drop_chunk(garbage)?)
    }

    fn frozen(&self, py: Python<'_>) -> Channel {
        let mut disk = self.disk.clone();
        disk.iter_mut().for_each(|disk| disk.cold.archive = disk.cold.archive.frozen());
        Channel {
            disk,
            name: self.name.clone_ref(py),
            rule: self.rule.clone_ref(py),
            home: self.home.clone_ref(py),
            tail: Tail::Exact(self.tail.object(py).unbind()),
            chunks: self.chunks.as_ref().map(|chunks| chunks.bind(py).get_slice(self.base, usize::MAX).unbind()),
            base: 0,
            stream: py.None(),
            ..*self
        }
    }
}

impl Channel {
    pub fn cold(&self) -> Option<&Cold> {
        self.disk.as_ref().map(|disk| &disk.cold).filter(|cold| cold.count > 0)
    }

    /// Notices a finished flush first, so that a probe asks for the same edition of pages as the entry that follows.
    pub fn has_cold_now(&mut self) -> bool {
        if let Some(disk) = &mut self.disk {
            disk.settle();
        }
        self.cold().is_some()
    }

    /// The id of the oldest message, or 0-0.
    fn first(&self, py: Python<'_>) -> PyResult<Id> {
        let head = self.head.unwrap_or_default();
        match self.cold() {
            Some(cold) => Ok(cold.extent.first),
            None if self.length == 0 => Ok((0, 0)),
            None => Ok(Piece::at(self.chunk(py, self.base)?.as_bytes(), head.offset as usize)?.id(head.skip)),
        }
    }

    fn totals(&self) -> trim::Totals {
        trim::Totals { length: self.length, retained_bytes: self.retained_bytes, added: self.added }
    }

    fn sealed(&self, py: Python<'_>) -> usize {
        self.chunks.as_ref().map_or(0, |chunks| chunks.bind(py).len())
    }

    fn head_of(&self, index: usize) -> Head {
        self.head.filter(|_| index == self.base).unwrap_or_default()
    }

    /// None for an empty tail, and behind the tail.
    fn first_of(&self, py: Python<'_>, index: usize) -> PyResult<Option<Id>> {
        if index < self.sealed(py) {
            return id_at(self.chunk(py, index)?.as_bytes(), 0).map(Some);
        }
        let tail = self.tail.as_bytes(py);
        (index == self.sealed(py) && !tail.is_empty()).then(|| id_at(tail, 0)).transpose()
    }

    /// The index of the only chunk that may have the id.
    fn locate(&self, py: Python<'_>, id: Id) -> PyResult<usize> {
        let (mut low, mut high) = (self.base, self.sealed(py) + 1);
        while low + 1 < high {
            // Most readers are near the end, so the last chunks are tried first.
            let middle = if high >= self.sealed(py) { high - 1 } else { low.midpoint(high) };
            let is_later = self.first_of(py, middle)?.is_none_or(|first| first > id);
            (low, high) = if is_later { (low, middle) } else { (middle, high) };
        }
        Ok(low)
    }

    /// The chunk of the first of some rising ids, and how many of them belong there.
    fn in_one_chunk(&self, py: Python<'_>, ids: &[Id]) -> PyResult<(usize, usize)> {
        let index = self.locate(py, ids[0])?;
        if self.cold().is_some_and(|cold| ids[0] <= cold.extent.last) {
            return Ok((index, 1));
        }
        let end = self.first_of(py, index + 1)?;
        Ok((index, ids.partition_point(|id| end.is_none_or(|end| *id < end)).max(1)))
    }

    /// The tail comes after the sealed ones.
    fn chunk<'py>(&self, py: Python<'py>, index: usize) -> PyResult<Bound<'py, PyBytes>> {
        match &self.chunks {
            Some(chunks) if index < self.sealed(py) => Ok(chunks.bind(py).get_item(index)?.cast_into()?),
            _ => Ok(self.tail.object(py)),
        }
    }

    /// Returns the memory taken.
    fn push(&mut self, py: Python<'_>, piece: &Piece<'_>) -> PyResult<usize> {
        let tail = self.tail.as_bytes(py);
        let (size, length) = (tail.len() + piece.size(), self.length + u64::from(piece.count));
        let (count, bytes) = (self.tail_count + piece.count, self.tail_bytes + piece.body_bytes);
        let room = if length > LARGE_LENGTH { CHUNK_LARGE_BYTES } else { CHUNK_BYTES };
        let may_grow = size < room || (size < CHUNK_FEW_BYTES && count < CHUNK_FEW);
        let trailer = (!may_grow && !tail.is_empty()).then_some(Trailer { last: piece.last(), count, bytes });
        let taken = piece.size() + if trailer.is_some() { TRAILER_BYTES } else { 0 };
        if size < room && room as u64 <= (self.retained_bytes - self.cold().map_or(0, |cold| cold.bytes)) / ROOM_PART {
            piece.write(self.tail.widen(py, room))?;
        } else {
            let chunk = PyBytes::new_with(py, tail.len() + taken, |mut out| {
                out.write_all(tail)?;
                piece.write(&mut out)?;
                Ok(trailer.map_or(Ok(()), |trailer| trailer.write(&mut out))?)
            })?;
            if may_grow {
                self.tail = Tail::Exact(chunk.unbind());
            } else {
                self.tail.clear(py);
                self.chunks.get_or_insert_with(|| PyList::empty(py).unbind()).bind(py).append(chunk)?;
            }
        }
        (self.last_ms, self.last_seq) = piece.last();
        self.length = length;
        self.retained_bytes += u64::from(piece.body_bytes);
        self.added += u64::from(piece.count);
        (self.tail_count, self.tail_bytes) = if may_grow { (count, bytes) } else { (0, 0) };
        Ok(if may_grow { taken } else { taken + CHUNK_COST })
    }

    /// Drops the oldest messages of a channel of either class. Returns the memory given back.
    pub fn drop_prefix(&mut self, goal: Goal, garbage: &Garbage<'_>) -> PyResult<usize> {
        let length = self.length;
        let freed = match goal {
            Goal::Count(0) | Goal::Bytes(0) => 0,
            Goal::Below(id) => self.drop_prefix(Goal::Count(self.count_below(garbage.py(), id)?), garbage)?,
            Goal::Count(count) => {
                let rest = count - self.drop_cold(goal)?.count;
                self.drop_messages(rest, garbage)?
            }
            Goal::Bytes(bytes) => {
                let rest = bytes.saturating_sub(self.drop_cold(goal)?.bytes);
                self.drop_bytes(rest, garbage)?
            }
        };
        if self.disk.is_some() && length > 0 && self.length == 0 {
            (self.dropped_ms, self.dropped_seq) = (self.last_ms, self.last_seq);
        }
        Ok(freed)
    }

    pub fn drop_cold(&mut self, goal: Goal) -> PyResult<Prefix> {
        let Some(cold) = self.disk.as_mut().map(|disk| &mut disk.cold).filter(|cold| cold.count > 0) else {
            return Ok(Prefix::default());
        };
        let gone = match goal {
            // Nothing is read if the dropped id will be a later one anyway.
            Goal::Count(count) if count > cold.count || count == self.length => {
                Prefix { count: cold.count, bytes: cold.bytes, last: cold.extent.last, next: None }
            }
            goal => cold.prefix(goal)?,
        };
        assert_eq!(gone.next.is_none(), gone.count == cold.count, "the archive must have what the channel counts");
        (cold.count, cold.bytes) = (cold.count - gone.count, cold.bytes - gone.bytes);
        (self.length, self.retained_bytes) = (self.length - gone.count, self.retained_bytes - gone.bytes);
        cold.extent.first = gone.next.unwrap_or_default();
        // A channel that is no stream has messages below its dropped id only after a salvage, and that gap must stay.
        let gap = if self.is_explicit { (0, 0) } else { (self.dropped_ms, self.dropped_seq) };
        (self.dropped_ms, self.dropped_seq) = gone.last.max(gap);
        Ok(gone)
    }

    /// Drops messages of the oldest chunk while `must_go` says so, which is given the millisecond of the next one.
    fn drop_in_chunk(&mut self, garbage: &Garbage<'_>, must_go: impl Fn(&Channel, u64) -> bool) -> PyResult<usize> {
        let (py, before) = (garbage.py(), self.length);
        let (chunk, mut head) = (self.chunk(py, self.base)?, self.head.unwrap_or_default());
        while (head.offset as usize) < end_of_pieces(chunk.as_bytes()) {
            let piece = Piece::at(chunk.as_bytes(), head.offset as usize)?;
            for length in piece.lengths(head.skip) {
                if !must_go(self, piece.first.0) {
                    return Ok(if self.length == before { 0 } else { self.set_head(py, head, &piece) });
                }
                (self.dropped_ms, self.dropped_seq) = piece.id(head.skip);
                self.length = self.length.checked_sub(1).ok_or_else(damaged)?;
                self.retained_bytes = self.retained_bytes.checked_sub(length.into()).ok_or_else(damaged)?;
                head = Head { skip: head.skip + 1, count: head.count + 1, bytes: head.bytes + length, ..head };
            }
            (head.offset, head.skip) = (head.offset + piece.size() as u32, 0);
        }
        self.head = Some(head);
        self.drop_chunk(garbage)
    }

    /// `piece` is the one at `head`. A lone tail is cut when half of it is dropped. Returns the memory given back.
    fn set_head(&mut self, py: Python<'_>, head: Head, piece: &Piece<'_>) -> usize {
        let (tail, offset) = (self.tail.as_bytes(py), head.offset as usize);
        if self.has_chunks() || offset * 2 < tail.len() {
            self.head = Some(head);
            return 0;
        }
        let skipped_bytes: u32 = piece.lengths(0).take(head.skip as usize).sum();
        self.tail = Tail::of(py, &tail[offset..]);
        self.tail_count -= head.count - head.skip;
        self.tail_bytes -= head.bytes - skipped_bytes;
        self.head = (head.skip > 0).then_some(Head::new(0, head.skip, head.skip, skipped_bytes));
        offset
    }
}
