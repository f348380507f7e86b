//! The Python class `Deque`: the elements of a list, in a `Rope`. collections.pyi describes it.

use std::ops::Range;
use std::{iter, mem};

use pyo3::exceptions::PyIndexError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use super::rope::{Edit, Marks, Rope};
use super::{clipped, measure, reclaim};
use crate::payloads::slices_of;

/// What an element is charged beside its string. Short ones take less, but the results of entries depend on the charge.
const ELEMENT_COST: usize = 48;
/// A list with more than `FEW_ELEMENTS` is charged this for its tree.
const TREE_COST: usize = 1024;
const FEW_ELEMENTS: usize = 3;
/// Redis calls a list of up to so many bytes a listpack.
const LISTPACK_BYTES: usize = 8192;

#[pyclass(module = "riverbus._native")]
#[derive(Clone, Default)]
pub struct Deque {
    elements: Rope,
}

impl Drop for Deque {
    fn drop(&mut self) {
        reclaim::free(self.elements.length, mem::take(&mut self.elements));
    }
}

impl Deque {
    fn edit(&mut self, range: Range<usize>, edit: Edit) {
        self.elements = mem::take(&mut self.elements).edited(range, edit);
    }

    fn insert_all(&mut self, index: usize, values: &[&[u8]]) {
        if index < self.elements.length {
            self.edit(index..index + 1, Edit::InsertBefore(values));
        } else {
            self.edit(self.outermost(1, false), Edit::InsertAfter(values));
        }
    }

    /// Returns the indexes of up to `count` elements at one end.
    fn outermost(&self, count: usize, left: bool) -> Range<usize> {
        let length = self.elements.length;
        match left {
            true => 0..count.min(length),
            false => length.saturating_sub(count)..length,
        }
    }

    /// Returns the indexes at which `value` is among the `maxlen` elements of one end, except for the first `skip`.
    fn matches<'a>(
        &'a self,
        value: &'a [u8],
        from_right: bool,
        mut skip: usize,
        maxlen: usize,
    ) -> impl Iterator<Item = usize> + 'a {
        let range = self.outermost(maxlen, !from_right);
        let found = self.elements.leaves(range.clone(), from_right).flat_map(move |(first, leaf)| {
            let marks = leaf.matches(value);
            let count = marks.count_ones() as usize;
            let skipped = skip.min(count);
            skip -= skipped;
            marked(if skipped == count { 0 } else { marks }, from_right).skip(skipped).map(move |at| first + at)
        });
        found.take_while(move |index| range.contains(index))
    }

    fn element(&self, index: usize) -> PyResult<&[u8]> {
        self.elements.range(index, usize::MAX).next().ok_or_else(|| PyIndexError::new_err("no such element"))
    }
}

/// Returns the positions of the bits that are set.
fn marked(mut marks: Marks, highest_first: bool) -> impl Iterator<Item = usize> {
    iter::from_fn(move || {
        let highest = marks.checked_ilog2()?;
        let at = if highest_first { highest } else { marks.trailing_zeros() };
        marks ^= 1 << at;
        Some(at as usize)
    })
}

fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

#[pymethods]
impl Deque {
    #[new]
    fn new() -> Deque {
        Deque::default()
    }

    fn __len__(&self) -> usize {
        self.elements.length
    }

    #[getter]
    fn encoding(&self) -> &'static str {
        match self.elements.totals.size + 2 * self.elements.length {
            ..=LISTPACK_BYTES => "listpack",
            _ => "quicklist",
        }
    }

    #[getter]
    fn size(&self) -> usize {
        self.elements.totals.size
    }

    #[getter]
    fn digest(&self) -> u32 {
        self.elements.totals.digest
    }

    #[getter]
    fn memory(&self) -> usize {
        let length = self.elements.length;
        self.elements.totals.size + ELEMENT_COST * length + if length > FEW_ELEMENTS { TREE_COST } else { 0 }
    }

    fn frozen(&self) -> Deque {
        self.clone()
    }

    fn push(&mut self, values: &Bound<'_, PyTuple>, left: bool) -> PyResult<usize> {
        let mut values = slices_of(values)?;
        if left {
            values.reverse();
        }
        self.insert_all(if left { 0 } else { self.elements.length }, &values);
        Ok(self.elements.length)
    }

    fn pop<'py>(&mut self, py: Python<'py>, count: usize, left: bool) -> Vec<Bound<'py, PyBytes>> {
        let range = self.outermost(count, left);
        let mut popped = self.values(py, range.start, range.end);
        if !left {
            popped.reverse();
        }
        self.edit(range, Edit::Remove);
        popped
    }

    fn get<'py>(&self, py: Python<'py>, index: usize) -> PyResult<Bound<'py, PyBytes>> {
        self.element(index).map(|element| PyBytes::new(py, element))
    }

    fn set(&mut self, index: usize, value: &[u8]) -> PyResult<()> {
        self.element(index)?;
        self.edit(index..index + 1, Edit::Remove);
        self.insert(index, value);
        Ok(())
    }

    fn insert(&mut self, index: usize, value: &[u8]) {
        self.insert_all(index, &[value]);
    }

    fn find(&self, value: &[u8], from_right: bool, skip: usize, count: usize, maxlen: usize) -> Vec<usize> {
        self.matches(value, from_right, skip, or_unlimited(maxlen)).take(or_unlimited(count)).collect()
    }

    fn remove(&mut self, value: &[u8], count: isize) -> usize {
        let (length, from_right) = (self.elements.length, count < 0);
        let nth_match = |skip| self.matches(value, from_right, skip, length).next();
        let Some(first) = nth_match(0) else { return 0 };
        let far_end = if from_right { 0 } else { length - 1 };
        let last = match count.unsigned_abs() {
            0 => far_end,
            1 => first,
            count => nth_match(count - 1).unwrap_or(far_end),
        };
        self.edit(first.min(last)..first.max(last) + 1, Edit::RemoveEqual(value));
        length - self.elements.length
    }

    fn remove_slice(&mut self, start: usize, stop: usize) {
        let range = clipped(start, stop, self.elements.length);
        if !range.is_empty() {
            let old = self.elements.clone();
            self.edit(range.clone(), Edit::Remove);
            reclaim::free(range.len(), old);
        }
    }

    fn measure(&self, start: usize, stop: usize, bytes_max: usize) -> (usize, usize) {
        measure(self.elements.range(start, stop).map(|element| element.len()), bytes_max)
    }

    fn values<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<Bound<'py, PyBytes>> {
        self.elements.range(start, stop).map(|element| PyBytes::new(py, element)).collect()
    }
}
