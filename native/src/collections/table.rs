//! The Python class `Table`: the names and values of a hash, a set or a sorted set. collections.pyi describes it.
//!
//! It is packed up to the sizes at which Redis packs by default, and then has the order that Redis shows: sorted for a
//! set of integers and for a sorted set, else that of insertion. A table that has outgrown an encoding never returns.

use std::ops::Range;
use std::{iter, mem, str};

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyFloat, PyTuple};

use super::indexed::{Indexed, score_of, score_order, sort_key};
use super::packed::{HEADER_BYTES, Packed, STRING_BYTES_MAX};
use super::{Pair, Totals, clipped, measure, reclaim};

/// The memory of an element beside its strings: its allocation, and its slot in each tree.
const ALLOCATION_COST: usize = 40;
const SLOT_COST: usize = 48;
/// The memory of a tree's first node.
const TREE_COST: usize = 512;
/// To add or remove one element takes as long as to pass over so many.
const PASSED_PER_CHANGE: usize = 12;

type Value<'py> = Bound<'py, PyAny>;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Hash,
    Set,
    /// A packed set that has only ever had integers.
    Integers,
    Sorted,
}

impl Kind {
    fn packed_max(self) -> usize {
        match self {
            Kind::Hash | Kind::Integers => 512,
            Kind::Set | Kind::Sorted => 128,
        }
    }

    fn to_python<'py>(self, py: Python<'py>, value: &[u8]) -> Value<'py> {
        match self {
            Kind::Sorted => PyFloat::new(py, score_of(value)).into_any(),
            _ => string(py, value),
        }
    }
}

fn string<'py>(py: Python<'py>, bytes: &[u8]) -> Value<'py> {
    PyBytes::new(py, bytes).into_any()
}

fn is_integer(name: &[u8]) -> bool {
    let number = str::from_utf8(name).ok().and_then(|text| text.parse::<i64>().ok());
    number.is_some_and(|number| itoa::Buffer::new().format(number).as_bytes() == name)
}

/// Compares canonical integers without parsing them.
fn is_greater(left: &[u8], right: &[u8]) -> bool {
    match (left[0] == b'-', right[0] == b'-') {
        (false, false) => (left.len(), left) > (right.len(), right),
        (true, true) => (left.len(), left) < (right.len(), right),
        (_, is_right_negative) => is_right_negative,
    }
}

#[derive(Clone)]
enum Elements {
    Packed(Packed),
    Indexed(Box<Indexed>),
}

#[pyclass(generic, module = "riverbus._native")]
#[derive(Clone)]
pub struct Table {
    kind: Kind,
    elements: Elements,
    totals: Totals,
}

impl Drop for Table {
    fn drop(&mut self) {
        if let Elements::Indexed(indexed) = mem::replace(&mut self.elements, Elements::Packed(Packed::default())) {
            reclaim::free(indexed.len(), indexed);
        }
    }
}

impl Table {
    fn empty(kind: Kind, is_packed: bool) -> Table {
        let elements = match is_packed {
            true => Elements::Packed(Packed::default()),
            false => Elements::Indexed(Box::new(Indexed::new(kind == Kind::Sorted))),
        };
        Table { kind, elements, totals: Totals::default() }
    }

    fn with<'a>(mut self, pairs: impl Iterator<Item = Pair<'a>>) -> Table {
        for pair in pairs {
            self.put(pair, |_| ());
        }
        self
    }

    fn is_packed(&self) -> bool {
        matches!(self.elements, Elements::Packed(_))
    }

    fn find(&self, name: &[u8]) -> Option<&[u8]> {
        match &self.elements {
            Elements::Packed(packed) => packed.find(name).map(|(_, value)| value),
            Elements::Indexed(indexed) => indexed.get(name),
        }
    }

    fn range(&self, start: usize, stop: usize) -> Box<dyn Iterator<Item = Pair<'_>> + '_> {
        match (&self.elements, clipped(start, stop, self.__len__()).len()) {
            (_, 0) => Box::new(iter::empty()),
            (Elements::Packed(packed), count) => Box::new(packed.iter().skip(start).take(count)),
            (Elements::Indexed(indexed), count) => Box::new(indexed.iter_from(start).take(count)),
        }
    }

    /// Changes to an encoding that can take the pair.
    fn make_room(&mut self, (name, value): Pair) {
        let Elements::Packed(packed) = &self.elements else { return };
        if self.kind == Kind::Integers && !is_integer(name) {
            self.kind = Kind::Set;
        }
        let is_full = packed.len() >= self.kind.packed_max() && packed.find(name).is_none();
        if is_full || name.len().max(value.len()) > STRING_BYTES_MAX {
            let kind = if self.kind == Kind::Integers { Kind::Set } else { self.kind };
            *self = Table::empty(kind, false).with(packed.iter());
        }
    }

    /// Returns what `with_old` makes of the value that is replaced.
    fn put<T>(&mut self, pair: Pair, with_old: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.make_room(pair);
        self.totals.add(pair);
        let replaced = |old: &[u8]| {
            self.totals.subtract((pair.0, old));
            with_old(old)
        };
        let packed = match &mut self.elements {
            Elements::Indexed(indexed) => return indexed.insert(pair).map(|old| replaced(old.pair().1)),
            Elements::Packed(packed) => packed,
        };
        let (span, old) = packed.find(pair.0).map(|(span, old)| (span, replaced(old))).unzip();
        match (self.kind, span) {
            (Kind::Sorted, span) => {
                if let Some(span) = span {
                    packed.remove(span);
                }
                let key = sort_key(pair);
                packed.insert(pair, |each| sort_key(each) > key);
            }
            (_, Some(span)) => packed.write(span, pair),
            (Kind::Integers, None) => packed.insert(pair, |each| is_greater(each.0, pair.0)),
            (_, None) => packed.push(pair),
        }
        old
    }

    fn put_value<T>(&mut self, name: &[u8], value: &Value, with_old: impl FnOnce(&[u8]) -> T) -> PyResult<Option<T>> {
        if self.kind != Kind::Sorted {
            return Ok(self.put((name, value.extract()?), with_old));
        }
        match value.extract::<f64>()? {
            score if score.is_nan() => Err(PyValueError::new_err("a score is not a number")),
            score => Ok(self.put((name, &score.to_le_bytes()), with_old)),
        }
    }

    fn delete(&mut self, name: &[u8]) -> Option<()> {
        match &mut self.elements {
            Elements::Indexed(indexed) => self.totals.subtract(indexed.remove(name)?.pair()),
            Elements::Packed(packed) => {
                let (span, value) = packed.find(name)?;
                self.totals.subtract((name, value));
                packed.remove(span);
            }
        }
        Some(())
    }

    /// Digests the elements inside or outside of the range, whichever are fewer.
    fn totals_without(&self, ranks: Range<usize>) -> Totals {
        let mut totals = Totals::default();
        if 2 * ranks.len() > self.__len__() {
            self.range(0, ranks.start).chain(self.range(ranks.end, usize::MAX)).for_each(|pair| totals.add(pair));
        } else {
            totals = self.totals;
            self.range(ranks.start, ranks.end).for_each(|pair| totals.subtract(pair));
        }
        totals
    }

    /// How many elements of a sorted set have a lower `sort_key`.
    fn count_below(&self, key: (u64, &[u8])) -> usize {
        match &self.elements {
            Elements::Packed(packed) => packed.iter().take_while(|each| sort_key(*each) < key).count(),
            Elements::Indexed(indexed) => indexed.rank(key.0, key.1),
        }
    }

    fn pair_to_python<'py>(&self, py: Python<'py>, (name, value): Pair) -> (Value<'py>, Value<'py>) {
        (string(py, name), self.kind.to_python(py, value))
    }
}

#[pymethods]
impl Table {
    #[new]
    #[pyo3(signature = (kind, encoding = None, /))]
    fn new(kind: &str, encoding: Option<&str>) -> PyResult<Table> {
        let kind = match (kind, encoding) {
            ("hash", None | Some("listpack" | "hashtable")) => Kind::Hash,
            ("set", None | Some("intset")) => Kind::Integers,
            ("set", Some("listpack" | "hashtable")) => Kind::Set,
            ("zset", None | Some("listpack" | "skiplist")) => Kind::Sorted,
            _ => return Err(PyValueError::new_err(format!("no {kind} has the encoding {encoding:?}"))),
        };
        Ok(Table::empty(kind, !matches!(encoding, Some("hashtable" | "skiplist"))))
    }

    fn __len__(&self) -> usize {
        match &self.elements {
            Elements::Packed(packed) => packed.len(),
            Elements::Indexed(indexed) => indexed.len(),
        }
    }

    fn __contains__(&self, name: &[u8]) -> bool {
        self.find(name).is_some()
    }

    #[getter]
    fn encoding(&self) -> &'static str {
        match (self.is_packed(), self.kind) {
            (true, Kind::Integers) => "intset",
            (true, _) => "listpack",
            (false, Kind::Sorted) => "skiplist",
            (false, _) => "hashtable",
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
        let trees = if self.kind == Kind::Sorted { 2 } else { 1 };
        match self.is_packed() {
            true => self.totals.size + HEADER_BYTES * self.__len__(),
            false => self.totals.size + trees * TREE_COST + (ALLOCATION_COST + trees * SLOT_COST) * self.__len__(),
        }
    }

    fn frozen(&self) -> Table {
        self.clone()
    }

    fn get<'py>(&self, py: Python<'py>, name: &[u8]) -> Option<Value<'py>> {
        self.find(name).map(|value| self.kind.to_python(py, value))
    }

    fn value_size(&self, name: &[u8]) -> usize {
        self.find(name).map_or(0, <[u8]>::len)
    }

    fn set<'py>(&mut self, name: &[u8], value: &Value<'py>) -> PyResult<Option<Value<'py>>> {
        let kind = self.kind;
        self.put_value(name, value, |old| kind.to_python(value.py(), old))
    }

    fn update(&mut self, flat: &Bound<'_, PyTuple>) -> PyResult<usize> {
        let (before, mut items) = (self.__len__(), flat.iter_borrowed());
        while let (Some(name), Some(value)) = (items.next(), items.next()) {
            self.put_value(name.extract()?, &value, |_| ())?;
        }
        Ok(self.__len__() - before)
    }

    fn add(&mut self, names: &Bound<'_, PyTuple>) -> PyResult<usize> {
        if self.kind == Kind::Sorted {
            return Err(PyTypeError::new_err("a sorted set needs scores"));
        }
        let added = names.iter_borrowed().map(|name| Ok(self.put((name.extract()?, &[]), |_| 0).unwrap_or(1)));
        added.sum()
    }

    fn remove(&mut self, names: &Bound<'_, PyTuple>) -> PyResult<usize> {
        names.iter_borrowed().map(|name| Ok(usize::from(self.delete(name.extract()?).is_some()))).sum()
    }

    fn remove_slice(&mut self, start: usize, stop: usize) {
        let (ranks, length) = (clipped(start, stop, self.__len__()), self.__len__());
        let is_pass_faster = PASSED_PER_CHANGE * ranks.len().min(length - ranks.len()) > length;
        if let (Elements::Indexed(indexed), true) = (&self.elements, is_pass_faster) {
            let elements = Elements::Indexed(Box::new(indexed.without(ranks.clone())));
            *self = Table { kind: self.kind, elements, totals: self.totals_without(ranks) };
        } else if 2 * ranks.len() > length {
            let kept = self.range(0, start).chain(self.range(stop, usize::MAX));
            *self = Table::empty(self.kind, self.is_packed()).with(kept);
        } else {
            let names: Vec<_> = self.range(start, stop).map(|(name, _)| name.to_vec()).collect();
            for name in names {
                self.delete(&name);
            }
        }
    }

    fn rank(&self, name: &[u8]) -> Option<usize> {
        self.find(name).map(|value| self.count_below(sort_key((name, value))))
    }

    fn rank_of_score(&self, score: f64, after: bool) -> usize {
        self.count_below((score_order(score).saturating_add(after.into()), &[]))
    }

    fn rank_of_name(&self, name: &[u8], after: bool) -> usize {
        let bound = [name, if after { &[0] } else { &[] }].concat();
        if self.is_packed() {
            return self.range(0, usize::MAX).take_while(|(each, _)| **each < *bound).count();
        }
        self.range(0, 1).next().map_or(0, |first| self.count_below((sort_key(first).0, &bound)))
    }

    fn measure(&self, start: usize, stop: usize, bytes_max: usize) -> (usize, usize) {
        measure(self.range(start, stop).map(|(name, value)| name.len() + value.len()), bytes_max)
    }

    fn names<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<Value<'py>> {
        self.range(start, stop).map(|(name, _)| string(py, name)).collect()
    }

    fn values<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<Value<'py>> {
        self.range(start, stop).map(|(_, value)| self.kind.to_python(py, value)).collect()
    }

    fn pairs<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<(Value<'py>, Value<'py>)> {
        self.range(start, stop).map(|pair| self.pair_to_python(py, pair)).collect()
    }

    fn flat<'py>(&self, py: Python<'py>, start: usize, stop: usize) -> Vec<Value<'py>> {
        self.range(start, stop).flat_map(|pair| <[_; 2]>::from(self.pair_to_python(py, pair))).collect()
    }

    fn scan<'py>(
        &self,
        py: Python<'py>,
        cursor: u64,
        count: usize,
        bytes_max: usize,
    ) -> (u64, Vec<(Value<'py>, Value<'py>)>) {
        let (next, page) = match &self.elements {
            Elements::Packed(packed) => (0, packed.iter().collect()),
            Elements::Indexed(indexed) => indexed.scan(cursor, count, bytes_max),
        };
        (next, page.into_iter().map(|pair| self.pair_to_python(py, pair)).collect())
    }
}
