//! Trees in memory, for the simulator and for nodes without a disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use lsm_tree::Slice;
use pyo3::prelude::*;

use crate::history::volume::{Fill, Kind, Medium, Row, Rows, SortedMap};
use crate::history::HistoryDamaged;

#[derive(Default)]
pub struct Memory(Mutex<BTreeMap<u64, Sorted>>);

#[derive(Clone)]
struct Sorted {
    rows: Arc<[Row]>,
    bytes: u64,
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
        self.0.lock().unwrap().insert(id, Sorted { rows: rows.into(), bytes });
        Ok(())
    }

    fn open(&self, id: u64) -> PyResult<Box<dyn SortedMap>> {
        let found = self.0.lock().unwrap().get(&id).cloned();
        Ok(Box::new(found.ok_or_else(|| HistoryDamaged::new_err(format!("tree {id:016x} is missing")))?))
    }

    fn ids(&self) -> PyResult<Vec<u64>> {
        Ok(self.0.lock().unwrap().keys().copied().collect())
    }

    fn remove(&self, id: u64) -> PyResult<()> {
        self.0.lock().unwrap().remove(&id);
        Ok(())
    }
}

impl SortedMap for Sorted {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        Ok(self.range(key, key).next().transpose()?.map(|(_, value)| value))
    }

    fn range(&self, first: &[u8], last: &[u8]) -> Rows {
        let rows = self.rows.clone();
        let found = rows.partition_point(|(key, _)| **key < *first)..rows.partition_point(|(key, _)| **key <= *last);
        Box::new(found.map(move |at| Ok(rows[at].clone())))
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn verify(&self) -> PyResult<()> {
        Ok(())
    }
}
