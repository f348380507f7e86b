//! The Python class `Import`: checks the blocks of export.rs, and makes trees of them. It holds one block in memory.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::num::Wrapping;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyIterator;

use crate::chunks::{Head, Piece, pieces};
use crate::history::export::take_row;
use crate::history::medium::{Kind, Put};
use crate::history::rows::{self, EXPIRY, FIRST, HOLE, MESSAGES, Outline, PRESENT, RECORD};
use crate::history::segment::SegmentWriter;
use crate::history::volume::{Tree, Volume};
use crate::values::Id;

#[derive(Default)]
#[pyclass(module = "riverbus._native")]
pub struct Import {
    volume: Option<Volume>,
    /// Channels, messages and their bytes.
    #[pyo3(get)]
    counts: (u64, u64, u64),
    #[pyo3(get)]
    newest: Id,
    /// A record adds a hash for each thing that it promises, and the row that has the thing subtracts it. So all
    /// channels are compared with their rows in constant memory.
    balance: Wrapping<u64>,
}

fn hash(value: impl Hash) -> Wrapping<u64> {
    Wrapping(BuildHasherDefault::<DefaultHasher>::default().hash_one(value))
}

fn weight(number: u64, count: u64, bytes: u64) -> Wrapping<u64> {
    hash((number, "count")) * Wrapping(count) + hash((number, "bytes")) * Wrapping(bytes)
}

fn bad(what: &str) -> PyErr {
    PyValueError::new_err(format!("a row of history is {what}"))
}

fn each_row(blocks: &Py<PyIterator>, visit: Put<'_>) -> PyResult<()> {
    let next = |py: Python<'_>| -> PyResult<Option<PyBackedBytes>> {
        blocks.bind(py).clone().next().map(|block| Ok(block?.extract()?)).transpose()
    };
    let mut previous = Vec::new();
    while let Some(block) = Python::attach(next)? {
        let mut rest = &block[..];
        while !rest.is_empty() {
            let (key, value) = take_row(&mut rest).ok_or_else(|| bad("cut short"))?;
            if *key <= *previous {
                return Err(bad("out of order"));
            }
            key.clone_into(&mut previous);
            visit(key, value)?;
        }
    }
    Ok(())
}

/// The number and the pieces of a segment's row. None if it is malformed.
fn messages_in<'a>(key: &[u8], value: &'a [u8]) -> Option<(u64, Vec<Piece<'a>>)> {
    let (number, last) = rows::split_key(key).ok()?;
    let all: Vec<_> = pieces(value, Head::default()).ok()?.into_iter().map(|(piece, _)| piece).collect();
    let is_sound = number > 0
        && *key == rows::key(MESSAGES, number, last)
        && all.last()?.last() == last
        && all.iter().map(Piece::size).sum::<usize>() == value.len()
        && all.iter().all(|piece| piece.lengths(0).map(u64::from).sum::<u64>() == u64::from(piece.body_bytes));
    is_sound.then_some((number, all))
}

impl Import {
    fn fill_segment(&mut self, blocks: &Py<PyIterator>, put: Put<'_>) -> PyResult<()> {
        let (mut writer, mut previous) = (SegmentWriter::new(put), (0, (0, 0)));
        each_row(blocks, &mut |key, value| {
            let (number, all) = messages_in(key, value).ok_or_else(|| bad("malformed"))?;
            all.into_iter().try_for_each(|piece| {
                if (number, piece.first) <= std::mem::replace(&mut previous, (number, piece.last())) {
                    return Err(bad("out of order"));
                }
                self.counts.1 += u64::from(piece.count);
                self.counts.2 += u64::from(piece.body_bytes);
                self.balance -= weight(number, piece.count.into(), piece.body_bytes.into());
                writer.add(number, piece)
            })
        })?;
        writer.finish()
    }

    fn fill_layer(&mut self, blocks: &Py<PyIterator>, put: Put<'_>) -> PyResult<()> {
        each_row(blocks, &mut |key, value| {
            match (key[0], key.len(), value.len()) {
                (EXPIRY, 17.., 0) | (FIRST, 9, 0) | (RECORD, 3.., 0) => {}
                (EXPIRY, 17.., 1) | (FIRST, 9, 16) | (HOLE, 25, 1) => self.balance -= hash((key, value)),
                (RECORD, 3.., _) => self.count_record(key, value).ok_or_else(|| bad("malformed"))?,
                _ => return Err(bad("malformed")),
            }
            put(key, value)
        })
    }

    fn count_record(&mut self, key: &[u8], record: &[u8]) -> Option<()> {
        let (Outline { number, length, bytes, first, last_id }, name) = (Outline::of(record)?, rows::name_in(key));
        self.counts.0 += 1;
        self.newest = self.newest.max(last_id);
        self.balance += weight(number, length, bytes);
        if length > 0 {
            self.balance += hash((rows::first_key(number), rows::pack(&[first.0, first.1])));
        }
        if let Some(expiry) = rows::expiry_key(key, record) {
            self.balance += hash((expiry, PRESENT));
        }
        (key == rows::record_key(rows::catalog_partition(name), name)).then_some(())
    }
}

#[pymethods]
impl Import {
    #[new]
    fn new(volume: Option<Volume>) -> Import {
        Import { volume, ..Import::default() }
    }

    #[pyo3(signature = (is_segment, flushes, blocks, id=None))]
    fn tree(
        &mut self,
        is_segment: bool,
        flushes: (u64, u64),
        blocks: Bound<'_, PyAny>,
        id: Option<u64>,
    ) -> PyResult<Option<Tree>> {
        let (py, blocks, volume) = (blocks.py(), blocks.try_iter()?.unbind(), self.volume.clone());
        let kind = if is_segment { Kind::Segment } else { Kind::Layer };
        let fill = if is_segment { Import::fill_segment } else { Import::fill_layer };
        py.detach(|| match (volume, id) {
            (None, _) => fill(self, &blocks, &mut |_, _| Ok(())).map(|()| None),
            (Some(volume), None) => volume.write(kind, flushes, Box::new(|put| fill(self, &blocks, put))),
            (Some(volume), Some(id)) => volume.write_as(id, kind, flushes, Box::new(|put| fill(self, &blocks, put))),
        })
    }

    #[getter]
    fn is_balanced(&self) -> bool {
        self.balance.0 == 0
    }
}
