//! Redis' glob patterns, for subscriptions, scans, rights, rules and feeds: the Python classes `GlobBase`, which is one
//! pattern, and `GlobIndex`, which has a value for each of many.

mod automaton;
mod group;
mod index;
mod pattern;

use pyo3::exceptions::PyKeyError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyTuple};
use pyo3::{PyTraverseError, PyVisit};

use group::SHORT_NAME_BYTES_MAX;
use index::{Index, Location};
use pattern::Pattern;

#[pyclass(subclass, frozen, module = "riverbus._native")]
pub struct GlobBase(Pattern);

#[pymethods]
impl GlobBase {
    #[new]
    fn new(pattern: &[u8]) -> Self {
        GlobBase(Pattern::new(pattern))
    }

    fn matches(&self, name: &[u8]) -> bool {
        self.0.matches(name)
    }

    fn cost_us(&self, size: usize) -> usize {
        self.0.cost_us(size)
    }

    fn example(&self, liked: &[u8], filler: &[u8]) -> Vec<u8> {
        self.0.example(liked, filler)
    }
}

/// Its tables are dicts, because those keep their keys' hashes: to grow, they need not read thousands of long names.
#[pyclass(generic, module = "riverbus._native")]
pub struct GlobIndex {
    /// Each pattern as it was given, and its value.
    index: Index<(Py<PyBytes>, Py<PyAny>)>,
    /// By pattern.
    locations: Py<PyDict>,
    /// Answers by name, in a young and an old generation: a cheap stand-in for least recently used.
    cache: [Py<PyDict>; 2],
    /// Of the young generation. A long name counts once for each KiB.
    cached: usize,
    cached_max: usize,
}

impl GlobIndex {
    fn locations<'py>(this: &Bound<'py, Self>) -> Bound<'py, PyDict> {
        this.borrow().locations.bind(this.py()).clone()
    }

    fn cache<'py>(this: &Bound<'py, Self>) -> [Bound<'py, PyDict>; 2] {
        this.borrow().cache.each_ref().map(|generation| generation.bind(this.py()).clone())
    }

    fn clear_cache(this: &Bound<'_, Self>) {
        this.borrow_mut().cached = 0;
        Self::cache(this).iter().for_each(|generation| generation.clear());
    }

    fn look_up<'py>(this: &Bound<'py, Self>, name: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        let py = this.py();
        let values: Vec<_> = this.borrow_mut().index.matching(name).map(|(_, value)| value.clone_ref(py)).collect();
        PyTuple::new(py, values).map(Bound::into_any)
    }
}

#[pymethods]
impl GlobIndex {
    #[new]
    #[pyo3(signature = (items = None, cached_max = 0))]
    fn new(py: Python<'_>, items: Option<&Bound<'_, PyAny>>, cached_max: usize) -> PyResult<Py<Self>> {
        let [locations, young, old] = [(); 3].map(|()| PyDict::new(py).unbind());
        let empty = GlobIndex { index: Index::default(), locations, cache: [young, old], cached: 0, cached_max };
        let this = Bound::new(py, empty)?;
        for item in items.map(|items| items.try_iter()).transpose()?.into_iter().flatten() {
            let (pattern, value) = item?.extract()?;
            Self::add(&this, pattern, value)?;
        }
        Ok(this.unbind())
    }

    fn add(this: &Bound<'_, Self>, pattern: Bound<'_, PyBytes>, value: Py<PyAny>) -> PyResult<()> {
        let locations = Self::locations(this);
        if locations.contains(&pattern)? {
            return Ok(());
        }
        let location = this.borrow_mut().index.add(Pattern::new(pattern.as_bytes()), (pattern.clone().unbind(), value));
        Self::clear_cache(this);
        locations.set_item(pattern, location)
    }

    fn remove(this: &Bound<'_, Self>, pattern: Bound<'_, PyBytes>) -> PyResult<()> {
        let locations = Self::locations(this);
        let location = locations.get_item(&pattern)?.ok_or_else(|| PyKeyError::new_err(pattern.clone().unbind()))?;
        let at: Location = location.extract()?;
        let _removed = this.borrow_mut().index.remove(at);
        let moved = this.borrow().index.get(at).map(|(moved, _)| moved.clone_ref(this.py()));
        locations.del_item(pattern)?;
        moved.map_or(Ok(()), |moved| locations.set_item(moved, location))?;
        Self::clear_cache(this);
        Ok(())
    }

    fn matching<'py>(this: &Bound<'py, Self>, name: &Bound<'py, PyBytes>) -> PyResult<Bound<'py, PyAny>> {
        if this.borrow().cached_max == 0 {
            return Self::look_up(this, name.as_bytes());
        }
        let [mut young, old] = Self::cache(this);
        if let Some(found) = young.get_item(name)? {
            return Ok(found);
        }
        let found = old.get_item(name)?.map_or_else(|| Self::look_up(this, name.as_bytes()), Ok)?;
        if this.borrow().cached >= this.borrow().cached_max {
            old.clear();
            young = old;
            let mut state = this.borrow_mut();
            state.cache.swap(0, 1);
            state.cached = 0;
        }
        this.borrow_mut().cached += 1 + name.as_bytes().len() / SHORT_NAME_BYTES_MAX;
        young.set_item(name, &found)?;
        Ok(found)
    }

    fn take_tried(&mut self) -> usize {
        std::mem::take(&mut self.index.tried)
    }

    fn __len__(&self, py: Python<'_>) -> usize {
        self.locations.bind(py).len()
    }

    fn __traverse__(&self, visit: PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.index.values().try_for_each(|(_, value)| visit.call(value))?;
        self.cache.iter().chain([&self.locations]).try_for_each(|table| visit.call(table))
    }

    fn __clear__(&mut self) {
        self.index = Index::default();
    }
}
