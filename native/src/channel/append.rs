//! The loop that appends the runs of an entry to their channels. Every node runs it, often once for each message.
//!
//! It takes only the usual case, and stops before any other. `StateMachine._append` (core/state/machine.py) takes every
//! case, and a test demands the same state of both.

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyType};

use crate::channel::chunks::{Id, Piece};
use crate::channel::Channel;
use crate::nouns::message_id;
use crate::payloads::damaged;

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
}

impl<'py> Store<'py> {
    fn get(&self, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let partition = self.partitions.get_item(crc32fast::hash(name.as_bytes()) as usize % self.partitions.len())?;
        partition.cast::<PyDict>()?.get_item(name)
    }

    /// The id of the run's first message. None if it is not the usual case: then nothing has changed.
    fn append(&mut self, run: &Bound<'py, PyAny>, time_ms: u64) -> PyResult<Option<Id>> {
        let Some(channel) = self.get(&field!(run.channel))? else { return Ok(None) };
        let mut channel = channel.cast::<Channel>()?.try_borrow_mut()?;
        let (window, kind, count): (_, u8, u32) = (channel.rule.bind(run.py()), field!(run.kind), field!(run.count));
        if kind == KIND_XADD || channel.is_explicit || channel.epoch != self.epoch || field!(window.is_retired) {
            return Ok(None);
        }
        let (count_max, bytes_max): (u64, u64) = (field!(window.count), field!(window.bytes));
        let (length, bytes) = (channel.length, channel.retained_bytes);
        let has_ids = channel.last_seq.checked_add(count.into()).is_some();
        if !has_ids || length.max(count.into()) > count_max || bytes > bytes_max {
            return Ok(None);
        }
        let first = (time_ms, 0).max((channel.last_ms, channel.last_seq + 1));
        let (data, lengths_at): (Bound<'py, PyBytes>, usize) = (field!(run.data), field!(run.lengths_at));
        let packed = data.as_bytes().get(lengths_at..).ok_or_else(damaged)?;
        let taken = channel.push(run.py(), &Piece::new(first, kind, count, field!(run.body_bytes), packed)?)?;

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
pub fn append_runs<'py>(
    store: &Bound<'py, PyAny>,
    ops: &Bound<'py, PyList>,
    mut at: usize,
    time_ms: u64,
    make: &Bound<'py, PyType>,
    results: &Bound<'py, PyList>,
    outcomes: &Bound<'py, PyList>,
) -> PyResult<(usize, Growth)> {
    let (py, run_class) = (store.py(), ops.get_item(at)?.get_type());
    let (partitions, garbage) = (field!(store.partitions), field!(store.garbage));
    let mut store = Store { partitions, garbage, epoch: field!(store.epoch), growth: Growth::default() };
    let mut last: Option<(Id, Bound<'py, PyAny>)> = None; // most runs of an entry begin with the same id
    for run in ops.iter().skip(at).take_while(|op| op.is_exact_instance(&run_class)) {
        let Some(first) = store.append(&run, time_ms)? else { break };
        let id = last.filter(|(id, _)| *id == first).map_or_else(|| message_id(py, first), |(_, id)| Ok(id))?;
        results.append(make.call1((run, &id, py.None()))?)?;
        outcomes.append(first.0)?;
        outcomes.append(first.1)?;
        (last, at) = (Some((first, id)), at + 1);
    }
    Ok((at, store.growth))
}
