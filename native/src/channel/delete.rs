//! Deletes single messages from the middle of a channel (XDEL): the chunk that has them is written again without them.
//!
//! A large chunk, which comes from a large run, is split at its first deletion, so that later ones do not copy all of
//! it. A set of deleted ids would not free memory, and each read, count and trim would have to search it.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

use crate::channel::tail::Tail;
use crate::channel::{CHUNK_COST, CHUNK_LARGE_BYTES, Channel, Garbage};
use crate::chunks::{Trailer, joined, pieces};
use crate::values::Id;

impl Channel {
    /// `ids` must rise. Returns those that existed, and the freed memory. The dropped id stays: readers see no gap.
    pub fn delete_resident(&mut self, mut ids: &[Id], garbage: &Garbage<'_>) -> PyResult<(Vec<Id>, i64)> {
        let (mut gone, mut freed, dropped) = (Vec::new(), 0, (self.dropped_ms, self.dropped_seq));
        while !ids.is_empty() && self.length > 0 {
            if ids[0] == self.first(garbage.py())? {
                freed += self.drop_messages(1, garbage)? as i64;
                gone.push(ids[0]);
                ids = &ids[1..];
            } else {
                let (index, count) = self.in_one_chunk(garbage.py(), ids)?;
                freed += self.rewrite(index, &ids[..count], &mut gone, garbage)?;
                ids = &ids[count..];
            }
        }
        (self.dropped_ms, self.dropped_seq) = dropped;
        Ok((gone, freed))
    }

    fn rewrite(&mut self, index: usize, ids: &[Id], gone: &mut Vec<Id>, garbage: &Garbage<'_>) -> PyResult<i64> {
        let (py, length) = (garbage.py(), self.length);
        let (old, mut ids, mut kept) = (self.chunk(py, index)?, ids.iter().copied().peekable(), Vec::new());
        for (piece, skip) in pieces(old.as_bytes(), self.head_of(index))? {
            let (mut rest, is_large) = (piece.slice(skip, piece.count)?, piece.body_bytes as usize > CHUNK_LARGE_BYTES);
            let fitting = || (piece.count as usize * CHUNK_LARGE_BYTES / piece.body_bytes as usize).max(1) as u32;
            let step = if is_large { fitting() } else { piece.count };
            while rest.count > 0 {
                while ids.next_if(|id| *id < rest.first).is_some() {}
                match ids.peek().map_or(rest.count, |id| rest.below(*id)) {
                    0 => {
                        gone.push(rest.first);
                        self.retained_bytes -= u64::from(rest.take(1)?.body_bytes);
                        self.length -= 1;
                    }
                    count => kept.push(rest.take(count.min(step))?),
                }
            }
        }
        if self.length == length {
            return Ok(0);
        }
        self.head = self.head.filter(|_| index != self.base);
        let Some(chunks) = self.chunks.as_ref().map(|chunks| chunks.bind(py)).filter(|all| index < all.len()) else {
            let (tail, sums) = (joined(&kept, false)?, Trailer::over(&kept));
            (self.tail, self.tail_count, self.tail_bytes) = (Tail::of(py, &tail), sums.count, sums.bytes);
            return Ok(old.as_bytes().len() as i64 - tail.len() as i64);
        };
        let (new, mut freed, mut rest) = (PyList::empty(py), (old.as_bytes().len() + CHUNK_COST) as i64, &kept[..]);
        while !rest.is_empty() {
            let mut room = CHUNK_LARGE_BYTES;
            let count = rest.iter().map_while(|each| room.checked_sub(each.size()).map(|left| room = left)).count();
            let chunk = joined(&rest[..count.max(1)], count > 1)?;
            new.append(PyBytes::new(py, &chunk))?;
            freed -= (chunk.len() + CHUNK_COST) as i64;
            rest = &rest[count.max(1)..];
        }
        garbage.append(&old)?;
        chunks.set_slice(index, index + 1, &new)?;
        if self.base == chunks.len() {
            (self.chunks, self.base) = (None, 0);
        }
        self.tail.narrow(py, 0); // only a channel that retains much may have spare room
        Ok(freed)
    }
}
