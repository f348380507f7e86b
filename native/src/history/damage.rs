//! A tree remembers the damage that a read has met in it, whoever was reading.

use std::sync::{Arc, Mutex, RwLock};

use lsm_tree::Slice;
use pyo3::prelude::*;

use crate::errors::HistoryDamaged;
use crate::history::job::Progress;
use crate::history::medium::{Rows, SortedMap};

/// The text of a `HistoryDamaged`. Other errors, such as a lack of descriptors, say nothing about a tree.
pub fn damage_in<T>(result: &PyResult<T>) -> Option<String> {
    let error = result.as_ref().err()?;
    Python::attach(|py| error.is_instance_of::<HistoryDamaged>(py).then(|| error.value(py).to_string()))
}

pub fn unless_damaged<T>(result: PyResult<T>) -> Option<PyResult<T>> {
    damage_in(&result).is_none().then_some(result)
}

/// Stands for a tree of which nothing can be read, and says why.
pub struct Lost(pub String);

impl Lost {
    fn fail<T>(&self) -> PyResult<T> {
        Err(HistoryDamaged::new_err(self.0.clone()))
    }
}

impl SortedMap for Lost {
    fn get(&self, _: &[u8]) -> PyResult<Option<Slice>> {
        self.fail()
    }

    fn range(&self, _: &[u8], _: &[u8]) -> Rows {
        Box::new(std::iter::once(self.fail()))
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn verify(&self, _: &Progress) -> PyResult<()> {
        self.fail()
    }
}

struct Opened {
    map: Box<dyn SortedMap>,
    damage: Mutex<Option<String>>,
}

impl Opened {
    fn note<T>(&self, result: PyResult<T>) -> PyResult<T> {
        if let Some(text) = damage_in(&result) {
            self.damage.lock().unwrap().get_or_insert(text);
        }
        result
    }
}

/// A tree's rows. A sound copy may take the place of damaged ones.
pub struct Watched(RwLock<Arc<Opened>>);

impl Watched {
    pub fn new(map: Box<dyn SortedMap>, damage: Option<String>) -> Watched {
        Watched(RwLock::new(Arc::new(Opened { map, damage: damage.into() })))
    }

    fn opened(&self) -> Arc<Opened> {
        self.0.read().unwrap().clone()
    }

    pub fn damage(&self) -> Option<String> {
        self.opened().damage.lock().unwrap().clone()
    }

    pub fn replace(&self, map: Box<dyn SortedMap>, damage: Option<String>) {
        *self.0.write().unwrap() = Arc::new(Opened { map, damage: damage.into() });
    }
}

impl SortedMap for Watched {
    fn get(&self, key: &[u8]) -> PyResult<Option<Slice>> {
        let opened = self.opened();
        opened.note(opened.map.get(key))
    }

    fn range(&self, first: &[u8], last: &[u8]) -> Rows {
        let opened = self.opened();
        let rows = opened.map.range(first, last);
        Box::new(rows.map(move |row| opened.note(row)))
    }

    fn bytes(&self) -> u64 {
        self.opened().map.bytes()
    }

    /// If all is sound, only a read had gone wrong.
    fn verify(&self, progress: &Progress) -> PyResult<()> {
        let opened = self.opened();
        opened.note(opened.map.verify(progress))?;
        *opened.damage.lock().unwrap() = None;
        Ok(())
    }
}
