//! Reads a channel by id, for core/state/channels/history.py. A read finds its first chunk by bisection.

use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyList, PyType};

use crate::channel::{Channel, trim};
use crate::chunks::{Head, Piece, Trailer, pieces};
use crate::errors::NotYet;
use crate::values::{ID_MAX, Id, message_id, named_tuple, next_id};

/// One `read_after` examines no more pieces, even if it skips many of unwanted kinds.
const PIECES_PER_READ_MAX: usize = 4096;

type List<'py> = PyResult<Bound<'py, PyList>>;

/// Visits what is retained from `first` to `last`, piece by piece, while `visit` returns true.
pub fn scan<'py>(
    py: Python<'py>,
    channel: &Channel,
    (first, last): (Id, Id),
    reverse: bool,
    mut visit: impl FnMut(&Bound<'py, PyBytes>, Piece<'_>) -> PyResult<bool>,
) -> PyResult<()> {
    let mut visit_chunk = |chunk: Bound<'py, PyBytes>, head: Head, (first, last): (Id, Id)| {
        let mut all = pieces(chunk.as_bytes(), head)?;
        if reverse {
            all.reverse();
        }
        for (piece, skip) in all {
            let (start, stop) = (piece.below(first).max(skip), piece.until(last));
            if start < stop && !visit(&chunk, piece.slice(start, stop)?)? {
                return Ok(false);
            }
        }
        Ok(true)
    };
    for is_cold in [!reverse, reverse] {
        if !is_cold {
            let mut indexes = channel.locate(py, first)?..=channel.locate(py, last)?;
            while let Some(index) = if reverse { indexes.next_back() } else { indexes.next() } {
                if !visit_chunk(channel.chunk(py, index)?, channel.head_of(index), (first, last))? {
                    return Ok(());
                }
            }
        } else if let Some(cold) = channel.cold()
            && !cold
                .rows((first, last), reverse, |row, ids| visit_chunk(PyBytes::new(py, row), Head::default(), ids))?
        {
            break;
        }
    }
    Ok(())
}

#[pyfunction]
pub fn read_range<'py>(py: Python<'py>, channel: &Channel, range: (Id, Id), count: u64, reverse: bool) -> List<'py> {
    static MESSAGE: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let (class, found) = (MESSAGE.import(py, "riverbus.messages", "Message")?, PyList::empty(py));
    scan(py, channel, range, reverse, |_, piece| {
        let keep = (count - found.len() as u64).min(piece.count.into()) as usize;
        let skip = if reverse { piece.count as usize - keep } else { 0 };
        let mut some: Vec<_> = piece.payloads().zip(0..).skip(skip).take(keep).collect();
        if reverse {
            some.reverse();
        }
        for (body, at) in some {
            found.append(named_tuple(class, (message_id(py, piece.id(at))?, piece.kind, body))?)?;
        }
        Ok((found.len() as u64) < count)
    })?;
    Ok(found)
}

#[pyfunction]
pub fn read_after<'py>(
    py: Python<'py>,
    channel: &Channel,
    mut cursor: Id,
    mut count: u64,
    mut room: i64,
    kinds: u8,
) -> PyResult<(Bound<'py, PyList>, Bound<'py, PyAny>)> {
    let (runs, mut examined, mut goes_on) = (PyList::empty(py), 0, true);
    let scanned = scan(py, channel, (next_id(cursor, 0, 1).unwrap_or(ID_MAX), ID_MAX), false, |_, piece| {
        examined += 1;
        let mut keep = if examined > PIECES_PER_READ_MAX { 0 } else { piece.count };
        if kinds >> piece.kind & 1 == 1 {
            let payloads = PyList::empty(py);
            for body in piece.payloads().take(count.min(keep.into()) as usize) {
                room -= body.len() as i64;
                if room < 0 && !(runs.is_empty() && payloads.is_empty()) {
                    break;
                }
                payloads.append(body)?;
            }
            (keep, count) = (payloads.len() as u32, count - payloads.len() as u64);
            if keep > 0 {
                runs.append((piece.kind, message_id(py, piece.first)?, payloads))?;
            }
        }
        (cursor, goes_on) = (keep.checked_sub(1).map_or(cursor, |at| piece.id(at)), keep == piece.count);
        Ok(goes_on)
    });
    match scanned {
        Err(error) if examined > 0 && error.is_instance_of::<NotYet>(py) => goes_on = false, // the reader asks again
        other => other?,
    }
    // The last messages of a stream may have been deleted.
    Ok((runs, message_id(py, if goes_on { (channel.last_ms, channel.last_seq) } else { cursor })?))
}

#[pyfunction]
pub fn find_messages<'py>(py: Python<'py>, channel: &Channel, ids: Vec<Id>) -> List<'py> {
    let (found, mut at) = (PyList::empty(py), 0);
    while at < ids.len() {
        let stop = at + channel.in_one_chunk(py, &ids[at..])?.1;
        scan(py, channel, (ids[at], ids[stop - 1]), false, |chunk, piece| {
            for (body, offset) in piece.payloads().zip(0..) {
                at += ids[at..stop].iter().take_while(|id| **id < piece.id(offset)).count();
                if ids.get(at) == Some(&piece.id(offset)) {
                    let start = body.as_ptr().addr() - chunk.as_bytes().as_ptr().addr();
                    found.append((at, piece.kind, chunk, start, start + body.len()))?;
                }
            }
            Ok(true)
        })?;
        at = stop;
    }
    Ok(found)
}

#[pyfunction]
pub fn read_pieces<'py>(py: Python<'py>, channel: &Channel, range: (Id, Id), reverse: bool) -> List<'py> {
    let (found, mut only) = (PyList::empty(py), None);
    scan(py, channel, range, reverse, |chunk, Piece { first, kind, count, body_bytes, .. }| {
        let is_same = only.get_or_insert_with(|| chunk.clone()).is(chunk);
        Ok(is_same && found.append((first.0, first.1, kind, count, body_bytes)).map(|()| true)?)
    })?;
    Ok(found)
}

#[pyfunction]
pub fn summarize(chunk: &[u8]) -> PyResult<(Id, u32, u32)> {
    Trailer::of(chunk).map(|whole| (whole.last, whole.count, whole.bytes))
}

#[pyfunction]
pub fn node_entries(channel: Option<&Channel>, most: u64) -> u64 {
    trim::node_entries(channel.map(Channel::totals).unwrap_or_default(), most)
}
