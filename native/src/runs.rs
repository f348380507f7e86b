//! The Python classes `Run`, consecutive messages to one channel, and `Runs`, the record of all that a batch appended.
//!
//! Most nodes have neither a message's publisher nor a subscriber. So ids and payloads become objects only on demand.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PySequence};

use crate::payloads::{LENGTH_BYTES, slices_of, split};
use crate::values::{Id, message_id};

pub const KIND_XADD: u8 = 2;
const RECORD_BYTES: usize = 33;

#[derive(Clone, Copy)]
pub enum Layout {
    /// The data has `u32 lengths[count], bodies` at this offset.
    Packed(usize),
    /// The data is the only message, of this length.
    Whole([u8; LENGTH_BYTES]),
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct Run {
    #[pyo3(get)]
    pub channel: Py<PyBytes>,
    #[pyo3(get)]
    pub kind: u8,
    #[pyo3(get)]
    pub count: u32,
    #[pyo3(get)]
    pub body_bytes: u32,
    pub data: Py<PyBytes>,
    pub layout: Layout,
}

impl Run {
    pub fn of_one(channel: Py<PyBytes>, kind: u8, body: Bound<'_, PyBytes>) -> PyResult<Run> {
        let size = u32::try_from(body.as_bytes().len())?;
        let layout = Layout::Whole(size.to_le_bytes());
        Ok(Run { channel, kind, count: 1, body_bytes: size, data: body.unbind(), layout })
    }

    pub fn clone_ref(&self, py: Python<'_>) -> Run {
        Run { channel: self.channel.clone_ref(py), data: self.data.clone_ref(py), ..*self }
    }

    /// The lengths and the bodies.
    pub fn parts(&self, py: Python<'_>) -> (&[u8], &[u8]) {
        let (data, lengths) = (self.data.as_bytes(py), LENGTH_BYTES * self.count as usize);
        match &self.layout {
            Layout::Packed(at) => data[*at..][..lengths + self.body_bytes as usize].split_at(lengths),
            Layout::Whole(length) => (length, data),
        }
    }
}

/// Writes `u32 lengths[count], bodies`.
pub fn pack<'a>(out: &mut Vec<u8>, payloads: impl Iterator<Item = &'a [u8]> + Clone) {
    payloads.clone().for_each(|payload| out.extend((payload.len() as u32).to_le_bytes()));
    payloads.for_each(|payload| out.extend_from_slice(payload));
}

#[pymethods]
impl Run {
    #[new]
    fn new(channel: Py<PyBytes>, kind: u8, payloads: &Bound<'_, PySequence>) -> PyResult<Run> {
        let count = match payloads.len()? {
            0 => return Err(PyValueError::new_err("a publish must have a message, got none")),
            1 => return Run::of_one(channel, kind, payloads.get_item(0)?.cast_into()?),
            count => count,
        };
        let mut packed = Vec::new();
        pack(&mut packed, slices_of(&payloads.to_tuple()?)?.iter().copied());
        let body_bytes = u32::try_from(packed.len() - LENGTH_BYTES * count)?;
        let data = PyBytes::new(payloads.py(), &packed).unbind();
        Ok(Run { channel, kind, count: count.try_into()?, body_bytes, data, layout: Layout::Packed(0) })
    }

    pub fn payloads<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        match self.layout {
            Layout::Packed(at) => split(py, self.data.as_bytes(py), at, self.count as usize, 0, None),
            Layout::Whole(_) => PyList::new(py, [&self.data]),
        }
    }
}

pub struct Appended {
    pub run: Run,
    /// For XADD, the name of the log that has the ids. It is not the run's name if the stream is apart.
    pub log: Option<Py<PyBytes>>,
    pub first: Id,
    /// The index in its batch of the operation that appended it.
    pub operation: usize,
    /// Does the running hash cover `first`? That of an XADD command is covered only as a part of its outcome.
    pub is_hashed: bool,
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct Runs(pub Vec<Appended>);

#[pymethods]
impl Runs {
    #[new]
    fn new(py: Python<'_>, runs: Vec<(PyRef<'_, Run>, Id)>) -> Runs {
        let all = runs.iter().zip(0..);
        Runs(
            all.map(|((run, first), operation)| Appended {
                run: run.clone_ref(py),
                log: None,
                first: *first,
                operation,
                is_hashed: true,
            })
            .collect(),
        )
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }

    fn between(&self, py: Python<'_>, start: usize, stop: usize) -> Runs {
        let rest = &self.0[self.0.partition_point(|each| each.operation < start)..];
        let some = rest.iter().take_while(|each| each.operation < stop);
        let log_of = |each: &Appended| each.log.as_ref().map(|log| log.clone_ref(py));
        Runs(some.map(|each| Appended { run: each.run.clone_ref(py), log: log_of(each), ..*each }).collect())
    }

    #[pyo3(signature = (table = None))]
    fn counts<'py>(&self, py: Python<'py>, table: Option<&Bound<'py, PyDict>>) -> PyResult<Bound<'py, PyList>> {
        let found = PyList::empty(py);
        for Appended { run, .. } in &self.0 {
            if table.map_or(Ok(true), |table| table.contains(&run.channel))? {
                found.append((&run.channel, run.count))?;
            }
        }
        Ok(found)
    }

    #[pyo3(signature = (tables = None, kinds = u8::MAX))]
    fn select<'py>(
        &self,
        py: Python<'py>,
        tables: Option<Vec<Bound<'py, PyDict>>>,
        kinds: u8,
    ) -> PyResult<Bound<'py, PyList>> {
        let (found, mut last) = (PyList::empty(py), None::<(Id, Bound<'py, PyAny>)>);
        for Appended { run, first, .. } in self.0.iter().filter(|each| kinds >> each.run.kind & 1 == 1) {
            let mut is_wanted = tables.is_none();
            for table in tables.iter().flatten() {
                is_wanted = is_wanted || table.contains(&run.channel)?;
            }
            if is_wanted {
                // Most runs of an entry begin with the same id.
                let id = last.filter(|(id, _)| id == first).map_or_else(|| message_id(py, *first), |(_, id)| Ok(id))?;
                found.append((&run.channel, run.kind, &id, run.payloads(py)?))?;
                last = Some((*first, id));
            }
        }
        Ok(found)
    }

    fn records<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let mut records = Vec::with_capacity(RECORD_BYTES * self.0.len());
        for Appended { run, log, first: (ms, seq), .. } in &self.0 {
            records.extend((log.as_ref().unwrap_or(&run.channel).bind(py).hash()? as i64).to_le_bytes());
            records.extend(ms.to_le_bytes());
            records.extend(seq.to_le_bytes());
            records.extend(run.count.to_le_bytes());
            records.extend(run.body_bytes.to_le_bytes());
            records.push(run.kind);
        }
        Ok(PyBytes::new(py, &records))
    }
}
