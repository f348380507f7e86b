//! The loop that appends the runs of an entry to their channels. Every node runs it, often once for each message.
//!
//! It takes only the usual case, and stops before any other. `StateMachine._append` (core/state/machine.py) takes every
//! case, and a test demands the same state of both.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};

use crate::channel::chunks::Piece;
use crate::channel::Channel;
use crate::nouns::Id;
use crate::runs::{Run, Runs};

const KIND_XADD: u8 = 2;

/// Reads an attribute of a Python object.
macro_rules! field {
    ($object:ident.$name:ident) => {
        $object.getattr(intern!($object.py(), stringify!($name)))?.extract()?
    };
}

/// By how much the store has grown, and how many messages were dropped for the windows' counts and for their bytes.
#[derive(Default, IntoPyObject)]
pub struct Growth(i64, i64, i64, u64, u64);

struct Store<'py> {
    partitions: Bound<'py, PyList>,
    garbage: Bound<'py, PyList>,
    epoch: i64,
    growth: Growth,
    /// That of the last run, with its count and bytes. Most channels have the same.
    window: Option<(Bound<'py, PyAny>, (u64, u64))>,
}

impl<'py> Store<'py> {
    fn get(&self, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let partition = self.partitions.get_item(crc32fast::hash(name.as_bytes()) as usize % self.partitions.len())?;
        partition.cast::<PyDict>()?.get_item(name)
    }

    /// None if the window is of old rules.
    fn bounds(&mut self, window: &Bound<'py, PyAny>) -> PyResult<Option<(u64, u64)>> {
        if !self.window.as_ref().is_some_and(|(last, _)| last.is(window)) {
            let (is_retired, bounds): (bool, _) =
                (field!(window.is_retired), (field!(window.count), field!(window.bytes)));
            self.window = (!is_retired).then(|| (window.clone(), bounds));
        }
        Ok(self.window.as_ref().map(|(_, bounds)| *bounds))
    }

    /// The id of the run's first message. None if it is not the usual case: then nothing has changed.
    fn append(&mut self, run: &Run, data: &[u8], time_ms: u64) -> PyResult<Option<Id>> {
        let (py, &Run { kind, count, .. }) = (self.garbage.py(), run);
        let Some(channel) = self.get(run.channel.bind(py))? else { return Ok(None) };
        let mut channel = channel.cast::<Channel>()?.try_borrow_mut()?;
        if kind == KIND_XADD || channel.is_explicit || channel.epoch != self.epoch {
            return Ok(None);
        }
        let Some((count_max, bytes_max)) = self.bounds(channel.rule.bind(py))? else { return Ok(None) };
        let (length, bytes) = (channel.length, channel.retained_bytes);
        let has_ids = channel.last_seq.checked_add(count.into()).is_some();
        if !has_ids || length.max(count.into()) > count_max || bytes > bytes_max {
            return Ok(None);
        }
        let first = (time_ms, 0).max((channel.last_ms, channel.last_seq + 1));
        let taken = channel.push(py, &Piece::new(first, kind, count, run.body_bytes, &data[run.lengths_at..])?)?;

        let too_many = channel.length.saturating_sub(count_max);
        let mut freed = channel.drop_messages(too_many, &self.garbage)?;
        let (left, too_much) = (channel.length, channel.retained_bytes.saturating_sub(bytes_max));
        freed += channel.drop_bytes(too_much, &self.garbage)?;

        let Growth(messages, payload_bytes, memory, cut_by_count, cut_by_bytes) = &mut self.growth;
        *messages += channel.length as i64 - length as i64;
        *payload_bytes += channel.retained_bytes as i64 - bytes as i64;
        *memory += taken as i64 - freed as i64;
        *cut_by_count += too_many;
        *cut_by_bytes += left - channel.length;
        Ok(Some(first))
    }
}

#[pyfunction]
pub fn append_runs(store: &Bound<'_, PyAny>, runs: &mut Runs, time_ms: u64) -> PyResult<Option<Growth>> {
    let left = &runs.runs[runs.outcomes.len()..];
    if left.first().is_none_or(|run| run.kind == KIND_XADD) {
        return Ok(None);
    }
    let (data, partitions, garbage) = (runs.data.as_bytes(store.py()), field!(store.partitions), field!(store.garbage));
    let mut store = Store { partitions, garbage, epoch: field!(store.epoch), growth: Growth::default(), window: None };
    for run in left {
        let Some(first) = store.append(run, data, time_ms)? else { break };
        runs.outcomes.push(Ok(first));
    }
    Ok(Some(store.growth))
}
