//! The Python class `Deque`: the elements of a list, in imbl's vector. `_native.pyi` describes it.
//!
//! A change in the middle moves the elements of the shorter side. That costs about as much as the search before it, and
//! keeps the tree dense, which splitting and joining would not.

use std::mem;
use std::sync::Arc;

use imbl::Vector;
use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use super::{clipped, measure, reclaim, Totals};

/// The memory of an element beside its string.
const ELEMENT_COST: usize = 48;
/// A vector with more elements than this has allocated a chunk.
const INLINE_ELEMENTS: usize = 3;
const CHUNK_COST: usize = 1024;
/// So many elements fill half of a chunk.
const FEW_ELEMENTS: usize = 32;
/// Redis calls a list of up to so many bytes a listpack.
const LISTPACK_BYTES: usize = 8192;

type Element = Arc<[u8]>;

#[pyclass(module = "riverbus._native")]
#[derive(Clone, Default)]
pub struct Deque {
    elements: Vector<Element>,
    totals: Totals,
}

impl Drop for Deque {
    fn drop(&mut self) {
        reclaim::free(self.elements.len(), mem::take(&mut self.elements));
    }
}

impl Deque {
    fn range(&self, start: usize, stop: usize) -> impl Iterator<Item = &Element> {
        let range = clipped(start, stop, self.elements.len());
        (!range.is_empty()).then(|| self.elements.focus().narrow(range)).into_iter().flatten()
    }

    /// Takes elements from one end, the outermost first. Neither this nor `attach` changes the totals.
    fn detach(&mut self, count: usize, left: bool) -> Vec<Element> {
        (0..count).map_while(|_| if left { self.elements.pop_front() } else { self.elements.pop_back() }).collect()
    }

    fn attach(&mut self, element: Element, left: bool) {
        if left {
            self.elements.push_front(element);
        } else {
            self.elements.push_back(element);
        }
    }

    /// Replaces a range by what `edit` returns. It gets the old elements, and leaves there those that are removed.
    fn splice(&mut self, start: usize, stop: usize, edit: impl FnOnce(&mut Vec<Element>) -> Vec<Element>) {
        let length = self.elements.len();
        let behind = length - stop;
        let left = start < behind;
        let outer = self.detach(start.min(behind), left);
        let mut removed = self.detach(stop - start, left);
        for element in edit(&mut removed).into_iter().rev().chain(outer.into_iter().rev()) {
            self.attach(element, left);
        }
        removed.iter().for_each(|element| self.totals.subtract((element, &[])));
        reclaim::free(removed.len(), removed);
        self.shrink(length);
    }

    /// A vector that was long keeps four chunks, however short it gets. A new one has one chunk, or none.
    fn shrink(&mut self, old_length: usize) {
        if [INLINE_ELEMENTS, FEW_ELEMENTS].iter().any(|bound| (self.elements.len()..old_length).contains(bound)) {
            self.elements = self.elements.iter().cloned().collect();
        }
    }

    fn check_index(&self, index: usize) -> PyResult<()> {
        (index < self.elements.len()).then_some(()).ok_or_else(|| PyIndexError::new_err("no such element"))
    }
}

fn or_unlimited(limit: usize) -> usize {
    if limit == 0 {
        usize::MAX
    } else {
        limit
    }
}

#[pymethods]
impl Deque {
    #[new]
    fn new() -> Deque {
        Deque::default()
    }

    fn __len__(&self) -> usize {
        self.elements.len()
    }

    #[getter]
    fn encoding(&self) -> &'static str {
        match self.totals.size + 2 * self.elements.len() {
            ..=LISTPACK_BYTES => "listpack",
            _ => "quicklist",
        }
    }

    #[getter]
    fn size(&self) -> usize {
        self.totals.size
    }

    #[getter]
    fn digest(&self) -> u32 {
        self.totals.digest
    }

    #[getter]
    fn memory(&self) -> usize {
        let length = self.elements.len();
        self.totals.size + ELEMENT_COST * length + if length > INLINE_ELEMENTS { CHUNK_COST } else { 0 }
    }

    fn frozen(&self) -> Deque {
        self.clone()
    }

    fn push(&mut self, values: &Bound<'_, PyTuple>, left: bool) -> PyResult<usize> {
        for value in values.iter_borrowed() {
            let value: &[u8] = value.extract()?;
            self.totals.add((value, &[]));
            self.attach(value.into(), left);
        }
        Ok(self.elements.len())
    }

    fn pop<'py>(&mut self, py: Python<'py>, count: usize, left: bool) -> Vec<Bound<'py, PyBytes>> {
        let popped = self.detach(count, left);
        self.shrink(self.elements.len() + popped.len());
        popped.iter().for_each(|element| self.totals.subtract((element, &[])));
        popped.iter().map(|element| PyBytes::new(py, element)).collect()
    }

    fn get<'py>(&self, py: Python<'py>, index: usize) -> PyResult<Bound<'py, PyBytes>> {
        self.check_index(index).map(|()| PyBytes::new(py, &self.elements[index]))
    }

    fn set(&mut self, index: usize, value: &[u8]) -> PyResult<()> {
        self.check_index(index)?;
        self.totals.add((value, &[]));
        self.totals.subtract((&self.elements.set(index, value.into()), &[]));
        Ok(())
    }

    fn insert(&mut self, index: usize, value: &[u8]) {
        let index = index.min(self.elements.len());
        self.totals.add((value, &[]));
        self.splice(index, index, |_| vec![value.into()]);
    }

    fn find(&self, value: &[u8], from_right: bool, skip: usize, count: usize, maxlen: usize) -> Vec<usize> {
        let mut elements = self.elements.iter().enumerate();
        let seen =
            (0..or_unlimited(maxlen)).map_while(|_| if from_right { elements.next_back() } else { elements.next() });
        seen.filter(|(_, each)| ***each == *value).map(|(at, _)| at).skip(skip).take(or_unlimited(count)).collect()
    }

    fn remove(&mut self, value: &[u8], count: isize) -> usize {
        let found = self.find(value, count < 0, 0, count.unsigned_abs(), 0);
        if let (Some(first), Some(last)) = (found.first(), found.last()) {
            self.splice(*first.min(last), first.max(last) + 1, |removed| {
                let kept;
                (*removed, kept) = removed.drain(..).partition(|each| **each == *value);
                kept
            });
        }
        found.len()
    }

    fn remove_slice(&mut self, start: usize, stop: usize) {
        let range = clipped(start, stop, self.elements.len());
        if 2 * range.len() > self.elements.len() {
            let mut kept = Deque::default();
            for element in self.range(0, start).chain(self.range(stop, usize::MAX)) {
                kept.totals.add((element, &[]));
                kept.attach(element.clone(), false);
            }
            *self = kept;
        } else if !range.is_empty() {
            self.splice(range.start, range.end, |_| Vec::new());
        }
    }

    fn measure(&self, start: usize, stop: usize, bytes_max: usize) -> (usize, usize) {
        measure(self.range(start, stop).map(|element| element.len()), bytes_max)
    }

    fn values<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<Bound<'py, PyBytes>> {
        self.range(start, stop).map(|element| PyBytes::new(py, element)).collect()
    }
}
