//! The Python class `Excerpt`: the messages of a channel that one read of a consumer group hands out.
//!
//! Every node finds them, but only the consumer's node copies them. It refers to chunks, which never change.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple, PyType};

use crate::channel::Channel;
use crate::channel::read::scan;
use crate::chunks::{HEADER_BYTES, Piece};
use crate::payloads::{damaged, split};
use crate::values::{ID_MAX, Id, message_id, named_tuple, next_id};

/// `keep` messages of the piece at `offset`, after its first `skip` ones.
struct Part {
    chunk: Py<PyBytes>,
    offset: usize,
    skip: u32,
    keep: u32,
    first: Id,
}

#[pyclass(frozen, module = "riverbus._native")]
#[derive(Default)]
pub struct Excerpt {
    parts: Vec<Part>,
    count: usize,
    is_on_disk: bool,
    #[pyo3(get)]
    bytes: u64,
}

impl Excerpt {
    pub fn each_id(&self) -> impl Iterator<Item = Id> + '_ {
        self.parts.iter().flat_map(|part| (0..part.keep).map(|at| (part.first.0, part.first.1 + u64::from(at))))
    }

    /// Counts as many of these messages as fit. The first one of all always does.
    fn fill(&mut self, lengths: impl Iterator<Item = u32>, count_max: usize, bytes_max: u64) -> u32 {
        let before = self.count;
        for length in lengths.take(count_max - before).map(u64::from) {
            if self.count > 0 && self.bytes + length > bytes_max {
                break;
            }
            (self.count, self.bytes) = (self.count + 1, self.bytes + length);
        }
        (self.count - before) as u32
    }
}

#[pymethods]
impl Excerpt {
    #[new]
    fn new(py: Python<'_>, channel: &Channel, after: Id, count_max: usize, bytes_max: u64) -> PyResult<Excerpt> {
        let mut found = Excerpt { is_on_disk: channel.is_on_disk(), ..Excerpt::default() };
        let is_behind = after < (channel.last_ms, channel.last_seq);
        let Some(first) = next_id(after, 0, 1).filter(|_| is_behind) else { return Ok(found) };
        scan(py, channel, (first, ID_MAX), false, |chunk, piece| {
            let keep = found.fill(piece.lengths(0), count_max, bytes_max);
            if keep > 0 {
                let (offset, skip) = piece.origin;
                found.parts.push(Part { chunk: chunk.clone().unbind(), offset, skip, keep, first: piece.first });
            }
            Ok(keep == piece.count && found.count < count_max && found.bytes < bytes_max)
        })?;
        Ok(found)
    }

    /// Does the channel have no message behind these?
    fn is_last_in(&self, py: Python<'_>, channel: &Channel) -> PyResult<bool> {
        let last = self.parts.last().map(|part| (part.first.0, part.first.1 + u64::from(part.keep - 1)));
        Ok(Excerpt::new(py, channel, last.ok_or_else(damaged)?, 1, 0)?.count == 0)
    }

    fn __len__(&self) -> usize {
        self.count
    }

    fn ids<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        self.each_id().map(|id| message_id(py, id)).collect()
    }

    #[getter]
    fn last_id<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let &Part { first: (ms, seq), keep, .. } = self.parts.last().ok_or_else(damaged)?;
        message_id(py, (ms, seq + u64::from(keep - 1)))
    }

    fn effect<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        if self.is_on_disk {
            // Replicas have the messages of a disk channel in different pieces.
            let (ms, seq) = self.each_id().last().unwrap_or_default();
            return PyTuple::new(py, [self.count as u64, self.bytes, ms, seq]);
        }
        let mut numbers = vec![self.parts.len() as u64];
        numbers.extend(self.parts.iter().flat_map(|part| [part.first.0, part.first.1, part.keep.into()]));
        PyTuple::new(py, numbers)
    }

    fn runs<'py>(&self, class: &Bound<'py, PyType>) -> PyResult<Bound<'py, PyTuple>> {
        let (py, mut runs) = (class.py(), Vec::new());
        let mut open: Option<((u8, Id), Bound<'py, PyList>)> = None; // the last run's kind, and the id behind it
        for &Part { ref chunk, offset, skip, keep, first } in &self.parts {
            let Piece { kind, count, .. } = Piece::at(chunk.as_bytes(py), offset)?;
            let (data, at) = (chunk.as_bytes(py), offset + HEADER_BYTES);
            let mut bodies = split(py, data, at, count as usize, skip as usize, Some(keep as usize))?;
            if let Some((_, earlier)) = open.filter(|(end, _)| *end == (kind, first)) {
                earlier.as_sequence().in_place_concat(bodies.as_sequence())?;
                bodies = earlier;
            } else {
                runs.push(named_tuple(class, (message_id(py, first)?, kind, &bodies))?);
            }
            open = first.1.checked_add(keep.into()).map(|seq| ((kind, (first.0, seq)), bodies));
        }
        PyTuple::new(py, runs)
    }
}
