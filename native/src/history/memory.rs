//! Trees in memory, for nodes without a disk, and for the simulator, which also makes them fail.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use lsm_tree::Slice;
use pyo3::exceptions::{PyAssertionError, PyOSError};
use pyo3::prelude::*;

use crate::history::job::Progress;
use crate::history::volume::{Fill, Kind, Medium, Row, Rows, SortedMap, Volume};
use crate::history::HistoryDamaged;

#[derive(Default)]
pub struct Memory {
    trees: Mutex<BTreeMap<u64, Arc<Sorted>>>,
    /// An errno, and how many writes succeed before all fail with it.
    failure: Mutex<Option<(i32, u32)>>,
    is_inspected: Arc<AtomicBool>,
}

struct Sorted {
    id: u64,
    rows: Vec<Row>,
    bytes: u64,
    /// The rows after so many are damaged.
    sound_rows: AtomicUsize,
    is_removed: AtomicBool,
    is_inspected: Arc<AtomicBool>,
}

impl Memory {
    fn trees(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Sorted>>> {
        self.trees.lock().unwrap()
    }

    fn tree(&self, id: u64) -> PyResult<Arc<Sorted>> {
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

/// The trees on a simulated disk. They outlast the volumes of its node's processes.
#[pyclass(frozen, module = "riverbus._native")]
#[derive(Default)]
pub struct SimTrees(Arc<Memory>);

#[pymethods]
impl SimTrees {
    #[new]
    fn new() -> SimTrees {
        SimTrees::default()
    }

    fn volume(&self, first_id: u64) -> Volume {
        Volume::on(self.0.clone(), first_id)
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        self.0.ids()
    }

    fn fail_writes(&self, errno: Option<i32>, after: u32) {
        *self.0.failure.lock().unwrap() = errno.map(|errno| (errno, after));
    }

    fn rot(&self, tree: u64, seed: usize) -> PyResult<()> {
        let tree = self.0.tree(tree)?;
        tree.sound_rows.fetch_min(seed % tree.rows.len(), Relaxed);
        Ok(())
    }

    fn inspect(&self, is_on: bool) {
        self.0.is_inspected.store(is_on, Relaxed);
    }

    fn contents(&self) -> Vec<u8> {
        let trees = self.0.trees();
        trees.values().flat_map(|tree| &tree.rows).map(|(_, value)| &**value).collect::<Vec<_>>().concat()
    }
}
