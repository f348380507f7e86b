//! Loops over the runs of an entry (core/state/entries.py): they are encoded, decoded, and packed as the journal's
//! records (core/journal/pages.py).
//!
//! A run may be one message.

use std::io::Write;

use pyo3::exceptions::{PyLookupError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::payloads::slices_of;

const ENTRY_VERSION: u8 = 1;
const OPCODE_RUN: u8 = 1;
const ID_BYTES: usize = 16;
const RECORD_BYTES: usize = 33;

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn number(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// None for another operation, and for a run that does not fit.
    fn run(&mut self) -> Option<Run<'a>> {
        let [OPCODE_RUN, kind, low, high] = self.array()? else { return None };
        let (count, body_bytes) = (self.number()?, self.number()?);
        let channel = self.bytes(u16::from_le_bytes([low, high]).into())?;
        let packed = self.bytes(4 * count as usize + body_bytes as usize)?;
        Some(Run { kind, count, body_bytes, channel, packed })
    }
}

struct Run<'a> {
    kind: u8,
    count: u32,
    body_bytes: u32,
    channel: &'a [u8],
    /// u32 lengths[count], bodies
    packed: &'a [u8],
}

impl Run<'_> {
    fn adds_up(&self) -> bool {
        let mut lengths = Reader(self.packed);
        (0..self.count).filter_map(|_| lengths.number()).map(u64::from).sum::<u64>() == u64::from(self.body_bytes)
    }
}

#[pyfunction]
pub fn decode_runs<'py>(
    into: &Bound<'py, PyList>,
    make: &Bound<'py, PyAny>,
    data: &Bound<'py, PyBytes>,
    at: usize,
    end: usize,
    kind_max: u8,
) -> PyResult<usize> {
    let mut rest = Reader(data.as_bytes().get(at..end).ok_or_else(|| PyValueError::new_err("runs beyond the data"))?);
    while rest.0.first() == Some(&OPCODE_RUN) {
        let Some(run) = rest.run().filter(|run| run.count > 0) else {
            return Err(PyValueError::new_err("a run does not fit its batch, or is empty"));
        };
        if run.kind > kind_max {
            return Err(PyLookupError::new_err(format!("message of kind {}", run.kind)));
        }
        if !run.adds_up() {
            return Err(PyValueError::new_err("lengths of messages do not add up to that of their run"));
        }
        let (channel, lengths_at) = (PyBytes::new(data.py(), run.channel), end - rest.0.len() - run.packed.len());
        into.append(make.call1((channel, run.kind, run.count, run.body_bytes, data, lengths_at))?)?;
    }
    Ok(end - rest.0.len())
}

fn records(entry: &[u8], ids: &[u8], hash: impl Fn(&[u8]) -> Option<i64>) -> Option<Vec<u8>> {
    let mut records = Vec::with_capacity(ids.len() / ID_BYTES * RECORD_BYTES);
    let (mut entry, mut ids) = (Reader(entry), Reader(ids));
    let [ENTRY_VERSION, ..] = entry.array::<9>()? else { return None }; // and its time
    for _ in 0..entry.number()? {
        entry.bytes(20)?; // the batch's origin, number and size
        for _ in 0..entry.number()? {
            let Run { kind, count, body_bytes, channel, .. } = entry.run()?;
            records.extend(hash(channel)?.to_le_bytes());
            records.extend(ids.bytes(ID_BYTES)?);
            records.extend(count.to_le_bytes());
            records.extend(body_bytes.to_le_bytes());
            records.push(kind);
        }
    }
    ids.0.is_empty().then_some(records)
}

#[pyfunction]
pub fn pack_runs<'py>(py: Python<'py>, entry: &[u8], ids: &[u8]) -> Option<Bound<'py, PyBytes>> {
    let hash = |channel: &[u8]| PyBytes::new(py, channel).hash().ok().map(|hash| hash as i64);
    records(entry, ids, hash).map(|records| PyBytes::new(py, &records))
}

#[pyfunction]
pub fn encode_runs<'py>(runs: &Bound<'py, PyList>, size: usize) -> PyResult<Bound<'py, PyBytes>> {
    PyBytes::new_with(runs.py(), size, |mut out| {
        for run in runs {
            let run = run.cast::<PyTuple>()?;
            let channel: &[u8] = run.get_borrowed_item(0)?.extract()?;
            let payloads = run.get_borrowed_item(2)?.cast::<PyList>()?.to_tuple();
            let payloads = slices_of(&payloads)?;
            let lengths = || payloads.iter().map(|payload| payload.len());
            out.write_all(&[OPCODE_RUN, run.get_borrowed_item(1)?.extract()?])?;
            out.write_all(&u16::try_from(channel.len())?.to_le_bytes())?;
            out.write_all(&u32::try_from(payloads.len())?.to_le_bytes())?;
            out.write_all(&u32::try_from(lengths().sum::<usize>())?.to_le_bytes())?;
            out.write_all(channel)?;
            lengths().try_for_each(|length| out.write_all(&(length as u32).to_le_bytes()))?;
            payloads.iter().try_for_each(|payload| out.write_all(payload))?;
        }
        out.is_empty().then_some(()).ok_or_else(|| PyValueError::new_err("the runs have fewer bytes than was said"))
    })
}
