//! The runs of an entry (core/state/entries.py): how they are encoded, and the Python class `Runs`, which decodes them.
//!
//! A run may be one message, and most nodes have neither its publisher nor a subscriber. So a run becomes a Python
//! object only when somebody asks for it.

use std::io::Write;

use pyo3::exceptions::{PyIndexError, PyLookupError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple, PyType};

use crate::nouns::{message_id, Id};
use crate::payloads::{slices_of, split};

const OPCODE_RUN: u8 = 1;
const RECORD_BYTES: usize = 33;

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn number(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// None for a run that is empty, or does not fit. The reader's bytes end at `end` of the entry.
    fn run(&mut self, py: Python<'_>, end: usize) -> Option<Run> {
        let [_, kind, low, high] = self.array()?;
        let (count, body_bytes) = (self.number().filter(|count| *count > 0)?, self.number()?);
        let channel = PyBytes::new(py, self.bytes(u16::from_le_bytes([low, high]).into())?).unbind();
        let lengths_at = end - self.0.len();
        self.bytes(4 * count as usize + body_bytes as usize)?;
        Some(Run { channel, kind, count, body_bytes, lengths_at })
    }
}

pub struct Run {
    pub channel: Py<PyBytes>,
    pub kind: u8,
    pub count: u32,
    pub body_bytes: u32,
    /// Where the entry has u32 lengths[count], then the bodies.
    pub lengths_at: usize,
}

impl Run {
    fn adds_up(&self, data: &[u8]) -> bool {
        let mut lengths = Reader(&data[self.lengths_at..]);
        (0..self.count).filter_map(|_| lengths.number()).map(u64::from).sum::<u64>() == u64::from(self.body_bytes)
    }
}

#[pyclass(sequence, module = "riverbus._native")]
pub struct Runs {
    pub data: Py<PyBytes>,
    pub runs: Vec<Run>,
    /// Of the runs that are applied so far: the id of the first message, or an error.
    pub outcomes: Vec<Result<Id, Py<PyAny>>>,
    #[pyo3(get)]
    end: usize,
    /// `Run` and `RunResult`
    classes: (Py<PyType>, Py<PyType>),
}

impl Runs {
    pub fn accepted(&self) -> impl Iterator<Item = (&Run, Id)> {
        self.runs.iter().zip(&self.outcomes).filter_map(|(run, outcome)| Some((run, *outcome.as_ref().ok()?)))
    }

    fn at(&self, at: usize) -> PyResult<&Run> {
        self.runs.get(at).ok_or_else(|| PyIndexError::new_err("no such run"))
    }
}

#[pymethods]
impl Runs {
    #[new]
    fn new(
        data: Bound<'_, PyBytes>,
        at: usize,
        end: usize,
        kind_max: u8,
        classes: (Py<PyType>, Py<PyType>),
    ) -> PyResult<Runs> {
        let (bytes, damaged) = (data.as_bytes(), PyValueError::new_err);
        let (mut rest, mut runs) =
            (Reader(bytes.get(at..end).ok_or_else(|| damaged("runs beyond the data"))?), Vec::new());
        while rest.0.first() == Some(&OPCODE_RUN) {
            let run = rest.run(data.py(), end).ok_or_else(|| damaged("a run does not fit its batch, or is empty"))?;
            if run.kind > kind_max {
                return Err(PyLookupError::new_err(format!("message of kind {}", run.kind)));
            }
            if !run.adds_up(bytes) {
                return Err(damaged("lengths of messages do not add up to that of their run"));
            }
            runs.push(run);
        }
        Ok(Runs {
            end: end - rest.0.len(),
            outcomes: Vec::with_capacity(runs.len()),
            runs,
            data: data.unbind(),
            classes,
        })
    }

    fn __len__(&self) -> usize {
        self.runs.len()
    }

    fn __getitem__(&self, py: Python<'_>, at: usize) -> PyResult<Py<PyAny>> {
        let (run, outcome) = (self.run(py, at)?, self.outcomes.get(at).map(Result::as_ref));
        let first = outcome.and_then(Result::ok).map(|id| message_id(py, *id)).transpose()?;
        self.classes.1.call1(py, (run, first, outcome.and_then(Result::err)))
    }

    fn run(&self, py: Python<'_>, at: usize) -> PyResult<Py<PyAny>> {
        let run = self.at(at)?;
        self.classes.0.call1(py, (&run.channel, run.kind, run.count, run.body_bytes, &self.data, run.lengths_at))
    }

    fn payloads<'py>(&self, py: Python<'py>, at: usize) -> PyResult<Bound<'py, PyList>> {
        let run = self.at(at)?;
        split(py, self.data.as_bytes(py), run.lengths_at, run.count as usize, 0, None)
    }

    #[getter]
    fn messages(&self) -> u64 {
        self.runs.iter().map(|run| u64::from(run.count)).sum()
    }

    fn next_unapplied(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        (self.outcomes.len() < self.runs.len()).then(|| self.run(py, self.outcomes.len())).transpose()
    }

    fn settle(&mut self, outcome: Bound<'_, PyAny>) -> PyResult<()> {
        self.at(self.outcomes.len())?;
        self.outcomes.push(if outcome.is_instance_of::<PyTuple>() {
            Ok(outcome.extract()?)
        } else {
            Err(outcome.unbind())
        });
        Ok(())
    }

    fn effects<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        let mut packed = Vec::with_capacity(size_of::<Id>() * self.outcomes.len());
        for outcome in &self.outcomes {
            let numbers: &[u64] = if let Ok((ms, seq)) = *outcome { &[ms, seq] } else { &[0] };
            numbers.iter().for_each(|number| packed.extend(number.to_le_bytes()));
        }
        PyBytes::new(py, &packed)
    }

    fn firsts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let (firsts, mut last) = (PyList::empty(py), None::<(Id, Bound<'py, PyAny>)>);
        for (_, first) in self.accepted() {
            // Most runs of an entry begin with the same id.
            let id = last.filter(|(id, _)| *id == first).map_or_else(|| message_id(py, first), |(_, id)| Ok(id))?;
            firsts.append(&id)?;
            last = Some((first, id));
        }
        Ok(firsts)
    }

    fn named_in<'py>(&self, py: Python<'py>, tables: Option<Vec<Bound<'py, PyDict>>>) -> PyResult<Bound<'py, PyList>> {
        let found = PyList::empty(py);
        for (at, run) in self.runs.iter().enumerate() {
            let mut is_wanted = tables.is_none();
            for table in tables.iter().flatten() {
                is_wanted = is_wanted || table.contains(&run.channel)?;
            }
            if is_wanted {
                found.append((at, &run.channel, run.kind, run.count))?;
            }
        }
        Ok(found)
    }

    fn records<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let mut records = Vec::with_capacity(RECORD_BYTES * self.runs.len());
        for (run, (ms, seq)) in self.accepted() {
            records.extend((run.channel.bind(py).hash()? as i64).to_le_bytes());
            records.extend(ms.to_le_bytes());
            records.extend(seq.to_le_bytes());
            records.extend(run.count.to_le_bytes());
            records.extend(run.body_bytes.to_le_bytes());
            records.push(run.kind);
        }
        Ok(PyBytes::new(py, &records))
    }
}

#[pyfunction]
pub fn encode_runs<'py>(runs: &Bound<'py, PyList>, size: usize) -> PyResult<Bound<'py, PyBytes>> {
    PyBytes::new_with(runs.py(), size, |mut out| {
        for run in runs {
            let run = run.cast::<PyTuple>()?;
            let channel: &[u8] = run.get_borrowed_item(0)?.extract()?;
            let payloads = run.get_borrowed_item(2)?.cast::<PyList>()?.to_tuple();
            let payloads = slices_of(&payloads)?;
            let lengths = || payloads.iter().map(|payload| payload.len());
            out.write_all(&[OPCODE_RUN, run.get_borrowed_item(1)?.extract()?])?;
            out.write_all(&u16::try_from(channel.len())?.to_le_bytes())?;
            out.write_all(&u32::try_from(payloads.len())?.to_le_bytes())?;
            out.write_all(&u32::try_from(lengths().sum::<usize>())?.to_le_bytes())?;
            out.write_all(channel)?;
            lengths().try_for_each(|length| out.write_all(&(length as u32).to_le_bytes()))?;
            payloads.iter().try_for_each(|payload| out.write_all(payload))?;
        }
        out.is_empty().then_some(()).ok_or_else(|| PyValueError::new_err("the runs have fewer bytes than was said"))
    })
}
