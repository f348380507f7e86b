//! Packs the journal's records of an entry (core/journal/pages.py) straight from its bytes (core/state/entries.py).
//!
//! Every node does this for every run, and a run may be one message. In Python that took a fortieth of a node's time.

use pyo3::prelude::*;
use pyo3::types::PyBytes;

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
}

fn records(entry: &[u8], ids: &[u8], hash: impl Fn(&[u8]) -> Option<i64>) -> Option<Vec<u8>> {
    let mut records = Vec::with_capacity(ids.len() / ID_BYTES * RECORD_BYTES);
    let (mut entry, mut ids) = (Reader(entry), Reader(ids));
    let [ENTRY_VERSION, ..] = entry.array::<9>()? else { return None }; // and its time
    for _ in 0..entry.number()? {
        entry.bytes(20)?; // the batch's origin, number and size
        for _ in 0..entry.number()? {
            let [OPCODE_RUN, kind, low, high] = entry.array()? else { return None };
            let (count, body_bytes) = (entry.number()?, entry.number()?);
            let channel = entry.bytes(u16::from_le_bytes([low, high]).into())?;
            entry.bytes(4 * count as usize + body_bytes as usize)?;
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
