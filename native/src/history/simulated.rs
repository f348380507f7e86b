//! The Python class `SimTrees`, with which the simulator inspects trees in memory and makes them fail.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pyo3::prelude::*;

use crate::history::medium::Medium;
use crate::history::memory::Memory;
use crate::history::volume::Volume;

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
