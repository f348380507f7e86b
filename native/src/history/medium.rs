//! What a volume needs of the medium that keeps its trees. files.rs and memory.rs provide it.

use lsm_tree::Slice;
use pyo3::prelude::*;

use crate::history::job::Progress;

pub type Row = (Slice, Slice);
pub type Rows = Box<dyn DoubleEndedIterator<Item = PyResult<Row>> + Send>;
/// Takes rows in the order of their keys.
pub type Put<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> PyResult<()>;
pub type Fill<'a> = Box<dyn FnOnce(Put<'_>) -> PyResult<()> + 'a>;

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Layer,
    Segment,
}

pub trait SortedMap: Send + Sync {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>>;
    /// Both bounds are included.
    fn range(&self, first: &[u8], last: &[u8]) -> Rows;
    fn bytes(&self) -> u64;
    /// Reads all of it, and compares the checksums.
    fn verify(&self, progress: &Progress) -> PyResult<()>;
}

/// Files, or the simulator's stand-in for them.
pub trait Medium: Send + Sync {
    /// The tree is durable when this returns. After an error, nothing of it is left.
    fn write(&self, id: u64, kind: Kind, fill: Fill<'_>) -> PyResult<()>;
    fn open(&self, id: u64) -> PyResult<Box<dyn SortedMap>>;
    /// A part that is missing or cut short fails only the reads of that part.
    fn open_remains(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        self.open(id)
    }
    fn ids(&self) -> PyResult<Vec<u64>>;
    /// With a job's progress it takes its time, to spare the disk.
    fn remove(&self, id: u64, progress: Option<&Progress>) -> PyResult<()>;
    /// The simulator's checkers are reading, which must leave no trace.
    fn is_inspected(&self) -> bool {
        false
    }
}
