//! The Python class `Export`: the rows of a tree in blocks, for a peer or a backup. import.rs reads them.
//!
//! ```text
//! block := (u16 key bytes, u32 value bytes, key, value)*        big endian; a change needs a new level
//! ```
//!
//! The rows are those of rows.rs, so the engine's format never leaves a node. The receiver adds summaries and sample.

use std::sync::Mutex;

use pyo3::prelude::*;

use crate::chunks::joined;
use crate::history::archive::Archive;
use crate::history::compaction::Sieve;
use crate::history::medium::Row;
use crate::history::rows::{HOLE, MESSAGES, SAMPLE, SUMMARY, key};
use crate::history::version::merged;
use crate::history::volume::Tree;

/// A block ends once so much was read for it, even if all of that was dead.
const BLOCK_BYTES: usize = 256 << 10;

/// The size of a row that was read, and what is exported of it.
type Step = PyResult<(usize, Option<Row>)>;

#[pyclass(frozen, module = "riverbus._native")]
pub struct Export {
    steps: Mutex<Box<dyn Iterator<Item = Step> + Send>>,
    _held: Vec<Tree>,
}

impl Export {
    pub fn new(
        held: Vec<Tree>,
        rows: impl Iterator<Item = PyResult<Row>> + Send + 'static,
        mut select: impl FnMut(Row) -> PyResult<Option<Row>> + Send + 'static,
    ) -> Export {
        let steps = rows.map(move |row| row.and_then(|row| Ok((row.0.len() + row.1.len(), select(row)?))));
        Export { steps: Mutex::new(Box::new(steps.fuse())), _held: held }
    }

    fn next_block(&self) -> PyResult<Option<Vec<u8>>> {
        let (mut steps, mut block, mut read) = (self.steps.lock().unwrap(), Vec::new(), 0);
        while read < BLOCK_BYTES {
            let Some((size, row)) = steps.next().transpose()? else { break };
            read += size;
            if let Some((key, value)) = row {
                block.extend(u16::try_from(key.len())?.to_be_bytes());
                block.extend(u32::try_from(value.len())?.to_be_bytes());
                block.extend_from_slice(&key);
                block.extend_from_slice(&value);
            }
        }
        Ok((read > 0).then_some(block))
    }
}

/// Takes the first row off a block. None if it is cut short.
pub fn take_row<'a>(block: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let key_bytes = u16::from_be_bytes(block.split_off(..2)?.try_into().ok()?);
    let value_bytes = u32::from_be_bytes(block.split_off(..4)?.try_into().ok()?);
    Some((block.split_off(..usize::from(key_bytes))?, block.split_off(..value_bytes as usize)?))
}

#[pymethods]
impl Export {
    #[staticmethod]
    fn whole(tree: Tree) -> Export {
        let rows = tree.map().range(&[0], &[SUMMARY]);
        Export::new(vec![tree], rows, |row| Ok((*row.0 != [SAMPLE]).then_some(row)))
    }

    #[staticmethod]
    fn live_catalog(py: Python<'_>, archive: Archive) -> Export {
        let layers = archive.version().layers.clone();
        let rows = py.detach(|| merged(&layers, &[0], &[u8::MAX]));
        Export::new(layers, rows, |row| Ok((row.0[0] != HOLE && !row.1.is_empty()).then_some(row)))
    }

    #[staticmethod]
    fn live_messages(py: Python<'_>, archive: Archive, segment: Tree) -> PyResult<Export> {
        let rows = segment.map().range(&[MESSAGES], &[MESSAGES + 1]);
        let mut sieve = py.detach(|| Sieve::new(&archive.version()))?;
        Ok(Export::new(vec![segment], rows, move |row| {
            let (number, live) = sieve.live(&row.0, &row.1)?;
            let Some(newest) = live.last() else { return Ok(None) };
            Ok(Some((key(MESSAGES, number, newest.last())[..].into(), joined(&live, false)?.into())))
        }))
    }

    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Vec<u8>>> {
        py.detach(|| self.next_block())
    }
}
