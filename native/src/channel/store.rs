//! The Python class `ChannelStore`: finds channels, appends to them, drops from them, and counts what they hold.
//!
//! Its subclass in core/state/channels/store.py decides when channels come and go.

use pyo3::exceptions::PyLookupError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};

use crate::channel::chunks::Piece;
use crate::channel::{Channel, Garbage};
use crate::nouns::{id_text, message_id, Id};
use crate::payloads::damaged;
use crate::runs::{Appended, Run, KIND_XADD};

/// After a rule got smaller, an append may drop so much more than it adds.
const SHRINK_MESSAGES: u64 = 65_536;
const SHRINK_BYTES: u64 = 64 << 20;

#[pyclass(subclass, get_all, set_all, module = "riverbus._native")]
#[derive(Default)]
pub struct Retention {
    count: u64,
    bytes: u64,
    is_retired: bool,
}

#[pymethods]
impl Retention {
    #[new]
    #[pyo3(signature = (*_of_subclass))]
    fn new(_of_subclass: &Bound<'_, PyTuple>) -> Retention {
        Retention::default()
    }
}

#[pyclass(get_all, set_all, module = "riverbus._native")]
#[derive(Default)]
pub struct Cut {
    count: u64,
    age: u64,
    bytes: u64,
    memory: u64,
    memory_ms: u64,
    refused: u64,
}

#[pymethods]
impl Cut {
    fn refuse(&mut self) -> bool {
        self.refused += 1;
        false
    }
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct ChannelStore {
    #[pyo3(get, set)]
    partitions: Py<PyList>,
    #[pyo3(get, set)]
    garbage: Py<PyList>,
    #[pyo3(get, set)]
    cut: Py<Cut>,
    pub appended: Vec<Appended>,
    #[pyo3(get, set)]
    pub operation: usize,
    #[pyo3(get, set)]
    applies_rules: bool,
    #[pyo3(get, set)]
    epoch: i64,
    #[pyo3(get, set)]
    messages: i64,
    #[pyo3(get, set)]
    bytes: i64,
    #[pyo3(get, set)]
    memory_bytes: i64,
    #[pyo3(get, set)]
    explicit_bytes: i64,
    #[pyo3(get, set)]
    dropped: u64,
}

#[pymethods]
impl ChannelStore {
    #[new]
    #[pyo3(signature = (*_of_subclass))]
    fn new(py: Python<'_>, _of_subclass: &Bound<'_, PyTuple>) -> PyResult<ChannelStore> {
        Ok(ChannelStore {
            partitions: PyList::empty(py).unbind(),
            garbage: PyList::empty(py).unbind(),
            cut: Py::new(py, Cut::default())?,
            appended: Vec::new(),
            operation: 0,
            applies_rules: true,
            epoch: 0,
            messages: 0,
            bytes: 0,
            memory_bytes: 0,
            explicit_bytes: 0,
            dropped: 0,
        })
    }

    fn get<'py>(&self, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, Channel>>> {
        let partitions = self.partitions.bind(name.py());
        let partition = partitions.get_item(crc32fast::hash(name.as_bytes()) as usize % partitions.len().max(1))?;
        Ok(partition.cast::<PyDict>()?.get_item(name)?.map(Bound::cast_into).transpose()?)
    }

    fn is_ready(&self, channel: &Channel, key_epoch: i64, floor: Id, count: u32) -> bool {
        let has_ids = next_id(floor.max((channel.last_ms, channel.last_seq)), 0, count).is_some();
        has_ids && channel.length > 0 && channel.epoch == self.epoch && key_epoch == self.epoch
    }

    fn charge(&mut self, memory: i64) {
        self.memory_bytes += memory;
        self.explicit_bytes += memory;
    }

    fn append<'py>(
        store: &Bound<'py, Self>,
        run: &Run,
        time_ms: u64,
        open: &Bound<'py, PyAny>,
        space: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        Self::open_and_append(store, run, time_ms, open, space)?.map_or_else(Ok, |first| message_id(store.py(), first))
    }

    fn append_entry<'py>(
        &mut self,
        key: Py<PyBytes>,
        channel: &mut Channel,
        body: Bound<'py, PyBytes>,
        time_ms: u64,
        floor: Id,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let py = body.py();
        let run = Run::of_one(key, KIND_XADD, body)?;
        let first = self.push(py, channel, &run, time_ms, floor)?;
        self.record(py, channel, run, first, false);
        Ok(id_text(py, first))
    }

    fn trim(&mut self, py: Python<'_>, channel: &mut Channel, added: u64, added_bytes: u64) -> PyResult<()> {
        let (count_max, bytes_max) = self.limits(py, channel)?;
        let excess = channel.length.saturating_sub(count_max).min(added + SHRINK_MESSAGES);
        if excess > 0 {
            self.cut.borrow_mut(py).count += self.drop_messages(py, channel, excess)?;
        }
        let excess = channel.retained_bytes.saturating_sub(bytes_max).min(added_bytes + SHRINK_BYTES);
        if excess > 0 {
            self.cut.borrow_mut(py).bytes += self.shrink(py, channel, |it, garbage| it.drop_bytes(excess, garbage))?;
        }
        Ok(())
    }

    #[pyo3(signature = (channel, cut_ms, chunks_max = u64::MAX))]
    fn expire(&mut self, py: Python<'_>, channel: &mut Channel, cut_ms: i128, chunks_max: u64) -> PyResult<()> {
        let count = self.shrink(py, channel, |it, garbage| it.drop_older(cut_ms, garbage, chunks_max))?;
        self.cut.borrow_mut(py).age += count;
        Ok(())
    }

    fn drop_messages(&mut self, py: Python<'_>, channel: &mut Channel, count: u64) -> PyResult<u64> {
        let before = (channel.dropped_ms, channel.dropped_seq);
        let count = self.shrink(py, channel, |it, garbage| it.drop_messages(count, garbage))?;
        // BUS.ACK may have left messages behind, below the dropped id.
        (channel.dropped_ms, channel.dropped_seq) = before.max((channel.dropped_ms, channel.dropped_seq));
        Ok(count)
    }

    fn drop_chunk(&mut self, py: Python<'_>, channel: &mut Channel) -> PyResult<u64> {
        self.shrink(py, channel, Channel::drop_chunk)
    }

    fn discard(&mut self, py: Python<'_>, channel: &mut Channel) -> PyResult<u64> {
        self.shrink(py, channel, Channel::drop_all)
    }

    fn delete(&mut self, py: Python<'_>, channel: &mut Channel, mut ids: Vec<Id>) -> PyResult<Vec<Id>> {
        ids.sort_unstable();
        ids.dedup();
        let (bytes, (gone, freed)) = (channel.retained_bytes, channel.delete(&ids, self.garbage.bind(py))?);
        self.count(channel, -(gone.len() as i64), channel.retained_bytes as i64 - bytes as i64, -freed);
        Ok(gone)
    }
}

impl ChannelStore {
    /// Returns the first id, or the refusal of `open`.
    pub fn open_and_append<'py>(
        store: &Bound<'py, Self>,
        run: &Run,
        time_ms: u64,
        open: &Bound<'py, PyAny>,
        space: &Bound<'py, PyAny>,
    ) -> PyResult<Result<Id, Bound<'py, PyAny>>> {
        let (py, name) = (store.py(), run.channel.bind(store.py()));
        let mut this = store.borrow_mut();
        let (mut channel, mut floor) = (this.get(name)?.map(|it| it.borrow_mut()), (0, 0));
        if run.kind == KIND_XADD || !channel.as_ref().is_some_and(|it| this.is_open(py, it)) {
            drop(this);
            let known = channel.into_pyobject(py)?;
            let answer = open.call1((space, name, &known, run.kind, run.count, run.body_bytes))?;
            let Ok((opened, id)) = answer.extract::<(Bound<'py, Channel>, Id)>() else { return Ok(Err(answer)) };
            (this, floor) = (store.borrow_mut(), id);
            channel = Some(opened.borrow_mut());
        }
        let mut channel = channel.ok_or_else(|| PyLookupError::new_err("the channel was not opened"))?;
        let first = this.push(py, &mut channel, run, time_ms, floor)?;
        this.record(py, &channel, run.clone_ref(py), first, true);
        Ok(Ok(first))
    }

    /// Is there nothing to decide before an append?
    fn is_open(&self, py: Python<'_>, channel: &Channel) -> bool {
        let is_current = |rule: &Bound<'_, Retention>| !rule.borrow().is_retired;
        !channel.is_explicit && channel.epoch == self.epoch && channel.rule.bind(py).cast().is_ok_and(is_current)
    }

    /// The most messages and bytes that a channel keeps.
    fn limits(&self, py: Python<'_>, channel: &Channel) -> PyResult<(u64, u64)> {
        if channel.is_explicit || !self.applies_rules {
            return Ok((u64::MAX, u64::MAX));
        }
        let rule = channel.rule.bind(py).cast::<Retention>()?.borrow();
        Ok((rule.count, rule.bytes))
    }

    fn push(&mut self, py: Python<'_>, channel: &mut Channel, run: &Run, time_ms: u64, floor: Id) -> PyResult<Id> {
        let first = next_id(floor.max((channel.last_ms, channel.last_seq)), time_ms, run.count).ok_or_else(damaged)?;
        let (lengths, bodies) = run.parts(py);
        let Run { kind, count, body_bytes, .. } = *run;
        let mut piece = Piece { first, kind, count, body_bytes, lengths, bodies, origin: (0, 0) };
        let (count_max, bytes_max) = self.limits(py, channel)?;
        let skipped = u64::from(run.count).saturating_sub(count_max);
        if skipped > 0 {
            // The run alone exceeds the limit, so only its newest messages are stored.
            self.cut.borrow_mut(py).count += self.discard(py, channel)? + skipped;
            (channel.last_ms, channel.last_seq) = piece.id(skipped as u32 - 1);
            (channel.dropped_ms, channel.dropped_seq) = (channel.last_ms, channel.last_seq);
            channel.added += skipped;
            self.dropped += skipped;
            if count_max == 0 {
                return Ok(first);
            }
            piece.take(skipped as u32)?;
        }
        let taken = channel.push(py, &piece)?;
        self.count(channel, piece.count.into(), piece.body_bytes.into(), taken as i64);
        if channel.length > count_max || channel.retained_bytes > bytes_max {
            self.trim(py, channel, piece.count.into(), piece.body_bytes.into())?;
        }
        Ok(first)
    }

    fn record(&mut self, py: Python<'_>, channel: &Channel, run: Run, first: Id, is_hashed: bool) {
        let log = (run.kind == KIND_XADD).then(|| channel.name.clone_ref(py));
        self.appended.push(Appended { run, log, first, operation: self.operation, is_hashed });
    }

    /// Counts what `drop` takes from the channel. Returns the number of messages.
    fn shrink(
        &mut self,
        py: Python<'_>,
        channel: &mut Channel,
        drop: impl FnOnce(&mut Channel, &Garbage<'_>) -> PyResult<usize>,
    ) -> PyResult<u64> {
        let (length, bytes) = (channel.length, channel.retained_bytes);
        let freed = drop(channel, self.garbage.bind(py))?;
        let gone = length - channel.length;
        self.count(channel, -(gone as i64), channel.retained_bytes as i64 - bytes as i64, -(freed as i64));
        Ok(gone)
    }

    fn count(&mut self, channel: &Channel, messages: i64, bytes: i64, memory: i64) {
        self.messages += messages;
        self.dropped += if channel.is_explicit { 0 } else { messages.min(0).unsigned_abs() };
        self.bytes += bytes;
        self.memory_bytes += memory;
        self.explicit_bytes += if channel.is_explicit { memory } else { 0 };
    }
}

/// The first of `count` consecutive ids above the given one, and not before `time_ms`. None if no ids are left.
pub fn next_id((ms, seq): Id, time_ms: u64, count: u32) -> Option<Id> {
    match seq.checked_add(count.into()) {
        _ if time_ms > ms => Some((time_ms, 0)),
        Some(_) => Some((ms, seq + 1)),
        None => Some((ms.checked_add(1)?, 0)),
    }
}
