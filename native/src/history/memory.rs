//! Trees in memory, for nodes without a disk, and for the simulator, which also makes them fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use lsm_tree::Slice;
use pyo3::exceptions::{PyAssertionError, PyOSError};
use pyo3::prelude::*;

use crate::errors::HistoryDamaged;
use crate::history::job::Progress;
use crate::history::medium::{Fill, Kind, Medium, Row, Rows, SortedMap};

#[derive(Default)]
pub struct Memory {
    trees: Mutex<BTreeMap<u64, Arc<Sorted>>>,
    /// An errno, and how many writes succeed before all fail with it.
    pub failure: Mutex<Option<(i32, u32)>>,
    pub is_inspected: Arc<AtomicBool>,
}

pub struct Sorted {
    id: u64,
    pub rows: Vec<Row>,
    bytes: u64,
    /// The rows after so many are damaged.
    pub sound_rows: AtomicUsize,
    is_removed: AtomicBool,
    is_inspected: Arc<AtomicBool>,
}

impl Memory {
    pub fn trees(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Sorted>>> {
        self.trees.lock().unwrap()
    }

    pub fn tree(&self, id: u64) -> PyResult<Arc<Sorted>> {
        self.trees().get(&id).cloned().ok_or_else(|| HistoryDamaged::new_err(format!("tree {id:016x} is missing")))
    }
}

impl Medium for Memory {
    fn write(&self, id: u64, _: Kind, fill: Fill<'_>) -> PyResult<()> {
        let (mut rows, mut bytes) = (Vec::<Row>::new(), 0);
        fill(&mut |key, value| {
            assert!(rows.last().is_none_or(|(last, _)| **last < *key), "keys must rise");
            rows.push((key.into(), value.into()));
            bytes += (key.len() + value.len()) as u64;
            Ok(())
        })?;
        if let Some((errno, left)) = &mut *self.failure.lock().unwrap() {
            let error = || PyOSError::new_err((*errno, io::Error::from_raw_os_error(*errno).to_string()));
            *left = left.checked_sub(1).ok_or_else(error)?;
        }
        let (sound_rows, is_inspected) = (rows.len().into(), self.is_inspected.clone());
        self.trees()
            .insert(id, Arc::new(Sorted { id, rows, bytes, sound_rows, is_removed: false.into(), is_inspected }));
        Ok(())
    }

    fn open(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        Ok(Box::new(self.tree(id)?))
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        Ok(self.trees().keys().copied().collect())
    }

    fn remove(&self, id: u64, _: Option<&Progress>) -> PyResult<()> {
        if let Some(tree) = self.trees().remove(&id) {
            tree.is_removed.store(true, Relaxed);
        }
        Ok(())
    }

    fn is_inspected(&self) -> bool {
        self.is_inspected.load(Relaxed)
    }
}

impl Sorted {
    fn row(&self, at: usize) -> PyResult<Row> {
        if self.is_removed.load(Relaxed) {
            // Not an OSError, which a node would take for the disk's fault.
            return Err(PyAssertionError::new_err(format!("tree {:016x} is read after its removal", self.id)));
        }
        if at >= self.sound_rows.load(Relaxed) && !self.is_inspected.load(Relaxed) {
            return Err(HistoryDamaged::new_err(format!("tree {:016x} has a wrong checksum", self.id)));
        }
        Ok(self.rows[at].clone())
    }
}

impl SortedMap for Arc<Sorted> {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        Ok(self.range(key, key).next().transpose()?.map(|(_, value)| value))
    }

    fn range(&self, first: &[u8], last: &[u8]) -> Rows {
        let (tree, rows) = (self.clone(), &self.rows);
        let found = rows.partition_point(|(key, _)| **key < *first)..rows.partition_point(|(key, _)| **key <= *last);
        Box::new(found.map(move |at| tree.row(at)))
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn verify(&self, _: &Progress) -> PyResult<()> {
        (0..self.rows.len()).try_for_each(|at| self.row(at).map(drop))
    }
}
