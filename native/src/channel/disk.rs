//! Changes of a disk channel. Its oldest messages are cold (cold.rs), and the others are resident, in chunks.
//!
//! Where the two meet differs among replicas. So every result here counts messages, and never chunks.
//! Ids: cold ones <= `flushed` <= `sealed`. Resident messages up to `flushed` are a cache, which `unload` gives up.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyList;

use crate::channel::cold::{Cold, Disk, Goal};
use crate::channel::read::scan;
use crate::channel::{Channel, Garbage};
use crate::chunks::{Head, Piece, pieces};
use crate::history::rows::after;
use crate::values::{ID_MAX, Id};

const ALL: (Id, Id) = ((0, 0), ID_MAX);
/// One `unload` frees no more, which takes a millisecond or two.
const UNLOAD_MESSAGES: u64 = 65_536;

/// What a flush writes of a channel that has messages, beside its record.
pub struct Sealed {
    pub number: u64,
    pub first: Id,
    pub holes: imbl::OrdSet<Id>,
    /// The messages of `chunks` from this id on are new.
    pub first_new: Id,
    pub chunks: Vec<PyBackedBytes>,
}

impl Channel {
    /// Shows the resident messages as a memory channel. None if this is one.
    fn split<T>(&mut self, work: impl FnOnce(&mut Channel, &mut Disk) -> PyResult<T>) -> PyResult<Option<T>> {
        let Some(mut disk) = self.disk.take() else { return Ok(None) };
        self.length -= disk.cold.count;
        self.retained_bytes -= disk.cold.bytes;
        let result = work(self, &mut disk);
        self.length += disk.cold.count;
        self.retained_bytes += disk.cold.bytes;
        self.disk = Some(disk);
        result.map(Some)
    }

    /// Like `delete_resident`, for a channel of either class.
    pub fn delete(&mut self, ids: &[Id], garbage: &Garbage<'_>) -> PyResult<(Vec<Id>, i64)> {
        let count = self.cold().map_or(0, |cold| ids.partition_point(|id| *id <= cold.extent.last));
        let deleted = self.split(|resident, disk| {
            let mut gone = Vec::new();
            for &id in &ids[..count] {
                gone.extend(delete_cold(&mut disk.cold, id)?.then_some(id));
            }
            let (more, freed) = resident.delete_resident(&ids[count..], garbage)?;
            let first = if disk.cold.count > 0 { disk.cold.extent.first } else { resident.first(garbage.py())? };
            disk.cold.holes.extend(more.iter().copied().filter(|id| first < *id && *id <= disk.sealed));
            Ok(([gone, more].concat(), freed))
        })?;
        deleted.map_or_else(|| self.delete_resident(ids, garbage), Ok)
    }

    /// Frees resident messages that the archive has. Returns the memory given back.
    pub fn unload(&mut self, py: Python<'_>) -> PyResult<usize> {
        let dropped = (self.dropped_ms, self.dropped_seq);
        let freed = self.split(|resident, disk| {
            disk.settle();
            let flushed = after(disk.flushed).map_or(Ok(resident.length), |id| resident.count_below(py, id))?;
            let (cold, count, bytes) = (&mut disk.cold, flushed.min(UNLOAD_MESSAGES), resident.retained_bytes);
            if count == 0 {
                return Ok(0);
            }
            if cold.count == 0 {
                cold.extent.first = resident.first(py)?;
            }
            let freed = resident.drop_messages(count, &PyList::empty(py))?;
            cold.extent.last = disk.flushed.min((resident.dropped_ms, resident.dropped_seq));
            cold.count += count;
            cold.bytes += bytes - resident.retained_bytes;
            Ok(freed)
        })?;
        (self.dropped_ms, self.dropped_seq) = dropped;
        Ok(freed.unwrap_or(0))
    }

    /// Makes all messages resident. Returns the growth of memory.
    pub fn load_all(&mut self, py: Python<'_>) -> PyResult<i64> {
        let (old, before) = (self.frozen(py), self.resident_memory(py)?);
        self.drop_all(&PyList::empty(py))?;
        scan(py, &old, ALL, false, |_, piece| self.push(py, &piece).map(|_| true))?;
        (self.dropped_ms, self.dropped_seq, self.added) = (old.dropped_ms, old.dropped_seq, old.added);
        Ok(self.resident_memory(py)? as i64 - before as i64)
    }

    /// Gives the next flush what the archive lacks. None if the channel is empty.
    pub fn seal(&mut self, py: Python<'_>) -> PyResult<Option<Sealed>> {
        if self.length == 0 {
            return Ok(None);
        }
        let first = self.first(py)?;
        self.split(|resident, disk| {
            disk.sealed_in = disk.settle() + 1;
            let Cold { archive, extent, holes, sealed_holes, .. } = &mut disk.cold;
            if extent.number == 0 {
                let mut state = archive.state();
                state.last_number += 1;
                (extent.number, extent.flushes.0) = (state.last_number, disk.sealed_in);
            }
            *sealed_holes = std::mem::take(sealed_holes).union(std::mem::take(holes));
            let (mut last, mut chunks) = ((0, 0), Vec::new());
            scan(py, resident, ALL, true, |_, piece: Piece<'_>| {
                last = piece.last();
                Ok(false)
            })?;
            let first_new = first.max(after(disk.flushed).unwrap_or(ID_MAX));
            if last > disk.flushed {
                (disk.sealed, extent.flushes.1) = (last.max(disk.sealed), disk.sealed_in);
                for index in resident.locate(py, first_new)?..=resident.sealed(py) {
                    chunks.push(resident.chunk(py, index)?.into());
                }
            }
            let first_new = first_new.max(resident.first(py)?);
            Ok(Sealed { number: extent.number, first, holes: sealed_holes.clone(), first_new, chunks })
        })
    }
}

/// False if there is no such message.
fn delete_cold(cold: &mut Cold, id: Id) -> PyResult<bool> {
    let mut size = None;
    if cold.count > 0 {
        cold.rows((id, id), false, |row, _| {
            let found = pieces(row, Head::default())?.into_iter().find(|(it, _)| it.below(id) < it.until(id));
            size = found.and_then(|(piece, _)| piece.lengths(piece.below(id)).next());
            Ok(false)
        })?;
    }
    let Some(size) = size else { return Ok(false) };
    if id == cold.extent.first {
        cold.extent.first = cold.prefix(Goal::Count(1))?.next.unwrap_or_default();
    } else {
        cold.holes.insert(id);
    }
    (cold.count, cold.bytes) = (cold.count - 1, cold.bytes - u64::from(size));
    Ok(true)
}
