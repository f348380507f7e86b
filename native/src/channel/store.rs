//! The Python class `ChannelStore`: finds channels and keys, appends and drops messages, and counts memory.
//!
//! Its subclass in core/state/channels/store.py decides when channels come and go.

use pyo3::exceptions::PyLookupError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyTuple};

use crate::channel::cold::Goal;
use crate::channel::ledger::Ledger;
use crate::channel::read::scan;
use crate::channel::{Channel, Garbage, STORED_MESSAGE_COST};
use crate::chunks::Piece;
use crate::history::rows::{APART_PREFIX, PARTITIONS, catalog_partition};
use crate::payloads::damaged;
use crate::runs::{Appended, KIND_XADD, Run};
use crate::values::{ID_MAX, Id, id_text, message_id, next_id};

/// After a rule got smaller, an append may drop so much more than it adds.
const SHRINK_MESSAGES: u64 = 65_536;
const SHRINK_BYTES: u64 = 64 << 20;
/// A disk channel may exceed its rule by this part, so that few appends have to read where to cut.
const SLACK_PART: u64 = 8;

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

    fn is_overrun(&self, count: u64, bytes: u64) -> bool {
        count > with_slack(self.count) || bytes > with_slack(self.bytes)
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
    disk: u64,
    disk_ms: u64,
    refused: u64,
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct ChannelStore {
    #[pyo3(get, set)]
    partitions: Py<PyList>,
    #[pyo3(get, set)]
    garbage: Py<PyList>,
    #[pyo3(get, set)]
    cut: Py<Cut>,
    #[pyo3(get, set)]
    ledger: Py<Ledger>,
    pub appended: Vec<Appended>,
    #[pyo3(get, set)]
    pub operation: usize,
    /// An entry is applied in part. Lookups ask the subclass first, which may refuse them.
    #[pyo3(get, set)]
    is_midway: bool,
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
    key_bytes: i64,
    #[pyo3(get, set)]
    memory_max: u64,
    #[pyo3(get, set)]
    flushes: u64,
    #[pyo3(get, set)]
    may_have_apart: bool,
    #[pyo3(get, set)]
    dropped: u64,
    #[pyo3(get, set)]
    resident: Option<Py<PyList>>,
    #[pyo3(get, set)]
    absent: u64,
    #[pyo3(get, set)]
    wipes: u64,
    #[pyo3(get, set)]
    stored_bytes: i64,
    #[pyo3(get, set)]
    stored_max: i64,
    #[pyo3(get, set)]
    cuttable_bytes: i64,
    #[pyo3(get, set)]
    disk_messages: i64,
    #[pyo3(get, set)]
    disk_bytes: i64,
    #[pyo3(get, set)]
    resident_bytes: i64,
    #[pyo3(get, set)]
    unflushed_bytes: i64,
    #[pyo3(get, set)]
    unflushed_holes: usize,
    released: Vec<u64>,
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
            ledger: Py::new(py, Ledger::default())?,
            appended: Vec::new(),
            operation: 0,
            is_midway: false,
            applies_rules: true,
            epoch: 0,
            messages: 0,
            bytes: 0,
            memory_bytes: 0,
            explicit_bytes: 0,
            key_bytes: 0,
            memory_max: 0,
            flushes: 0,
            may_have_apart: false,
            dropped: 0,
            resident: None,
            absent: 0,
            wipes: 0,
            stored_bytes: 0,
            stored_max: 0,
            cuttable_bytes: 0,
            disk_messages: 0,
            disk_bytes: 0,
            resident_bytes: 0,
            unflushed_bytes: 0,
            unflushed_holes: 0,
            released: Vec::new(),
        })
    }

    fn get<'py>(store: &Bound<'py, Self>, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, Channel>>> {
        Self::pass_gate(store)?;
        let (py, this) = (store.py(), store.borrow());
        let mut found = this.known(name)?;
        if found.is_none() && this.absent > 0 {
            drop(this);
            found = Some(store.call_method1(intern!(py, "load"), (name,))?);
        }
        Ok(found.filter(|it| !it.is_none()).map(Bound::cast_into).transpose()?)
    }

    fn find_key<'py>(
        store: &Bound<'py, Self>,
        name: &Bound<'py, PyBytes>,
        partitions: &Bound<'py, PyList>,
        cataloged: i64,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        Self::pass_gate(store)?;
        let partition = partitions.get_item((crc32fast::hash(name.as_bytes()) % PARTITIONS) as usize)?;
        match partition.cast::<PyDict>()?.get_item(name)? {
            None if cataloged > 0 => Self::cataloged_key(store, name),
            found => Ok(found),
        }
    }

    fn cataloged_key<'py>(store: &Bound<'py, Self>, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, PyAny>>> {
        match Self::key_in_record(store, name)? {
            None if store.borrow().may_have_apart => {
                Self::key_in_record(store, &PyBytes::new(store.py(), &[APART_PREFIX, name.as_bytes()].concat()))
            }
            found => Ok(found),
        }
    }

    fn survey<'py>(&self, names: &Bound<'py, PyAny>) -> PyResult<(Bound<'py, PyList>, Bound<'py, PyDict>)> {
        let (unknown, cold) = (PyList::empty(names.py()), PyDict::new(names.py()));
        for name in names.try_iter()? {
            let name = name?.cast_into()?;
            match self.known(&name)? {
                None if self.absent > 0 => unknown.append(name)?,
                Some(found) if found.cast::<Channel>().is_ok_and(|it| it.borrow_mut().has_cold_now()) => {
                    cold.set_item(name, found)?
                }
                _ => {}
            }
        }
        Ok((unknown, cold))
    }

    fn take_released(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.released)
    }

    fn unload(&mut self, py: Python<'_>, channel: &mut Channel) -> PyResult<()> {
        self.resident_bytes -= channel.unload(py)? as i64;
        Ok(())
    }

    fn copy_newest(
        &mut self,
        py: Python<'_>,
        from: &Channel,
        to: &mut Channel,
        count: u64,
        bytes: u64,
    ) -> PyResult<()> {
        let (mut newest, garbage) = (from.frozen(py), PyList::empty(py));
        newest.drop_prefix(Goal::Count(newest.length.saturating_sub(count)), &garbage)?;
        newest.drop_prefix(Goal::Bytes(newest.retained_bytes.saturating_sub(bytes)), &garbage)?;
        let dropped = (newest.dropped_ms, newest.dropped_seq).max((from.dropped_ms, from.dropped_seq));
        scan(py, &newest, (next_id(dropped, 0, 1).unwrap_or(ID_MAX), ID_MAX), false, |_, mut piece| {
            // One by one, as replicas have them in different pieces.
            while piece.count > 0 {
                let one = piece.take(1)?;
                let taken = to.push(py, &one)?;
                self.count(py, to, 1, one.body_bytes.into(), taken as i64);
            }
            Ok(true)
        })?;
        (to.last_ms, to.last_seq, to.added) = (from.last_ms, from.last_seq, from.added);
        (to.dropped_ms, to.dropped_seq) = dropped;
        Ok(())
    }

    fn is_ready(&self, py: Python<'_>, channel: &Channel, key_epoch: i64, floor: Id, count: u32, memory: i64) -> bool {
        let has_ids = next_id(floor.max((channel.last_ms, channel.last_seq)), 0, count).is_some();
        let has_room = if channel.is_on_disk() { self.stored_bytes < self.stored_max } else { memory <= self.room() };
        let is_capped = self.ledger.borrow(py).may_have_cap(channel.name.as_bytes(py), channel.is_on_disk());
        has_ids
            && has_room
            && !is_capped
            && channel.length > 0
            && channel.epoch == self.epoch
            && key_epoch == self.epoch
    }

    #[getter]
    fn room(&self) -> i64 {
        i64::try_from(self.memory_max).unwrap_or(i64::MAX).saturating_sub(self.explicit_bytes)
    }

    fn charge(&mut self, memory: i64) {
        self.memory_bytes += memory;
        self.explicit_bytes += memory;
    }

    fn fits(&self, py: Python<'_>, name: &[u8], memory: i64) -> bool {
        memory <= self.room() && !self.ledger.borrow(py).may_have_cap(name, false)
    }

    fn charge_keys(&mut self, py: Python<'_>, name: &[u8], memory: i64) {
        self.key_bytes += memory;
        self.charge(memory);
        self.ledger.borrow_mut(py).add_keys(name, memory);
    }

    fn hold(&mut self, py: Python<'_>, channel: &Channel, bytes: i64) {
        if channel.is_on_disk() {
            self.stored_bytes += bytes;
            self.cuttable_bytes += if channel.is_explicit { 0 } else { bytes };
        } else {
            self.memory_bytes += bytes;
            self.explicit_bytes += if channel.is_explicit { bytes } else { 0 };
        }
        self.ledger.borrow_mut(py).add(channel.name.as_bytes(py), bytes, channel.is_on_disk(), channel.is_explicit);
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
            self.cut.borrow_mut(py).bytes +=
                self.shrink(py, channel, |it, garbage| it.drop_prefix(Goal::Bytes(excess), garbage))?;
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
        let count = self.shrink(py, channel, |it, garbage| it.drop_prefix(Goal::Count(count), garbage))?;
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
        let holes = |channel: &Channel| channel.disk.as_ref().map_or(0, |disk| disk.cold.holes.len());
        let (bytes, old_holes) = (channel.retained_bytes, holes(channel));
        let (gone, freed) = channel.delete(&ids, self.garbage.bind(py))?;
        self.unflushed_holes += holes(channel) - old_holes;
        self.count(py, channel, -(gone.len() as i64), channel.retained_bytes as i64 - bytes as i64, -freed);
        Ok(gone)
    }
}

impl ChannelStore {
    /// The channel if it is in memory, or Python's None if the name is known to have none.
    fn pass_gate(store: &Bound<'_, Self>) -> PyResult<()> {
        if store.borrow().is_midway {
            store.call_method0(intern!(store.py(), "refuse_lookup"))?;
        }
        Ok(())
    }

    fn known<'py>(&self, name: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let py = name.py();
        let find = |all: &Py<PyList>, at: usize| all.bind(py).get_item(at)?.cast::<PyDict>()?.get_item(name);
        let at = crc32fast::hash(name.as_bytes()) as usize % self.partitions.bind(py).len().max(1);
        match (find(&self.partitions, at)?, &self.resident) {
            (None, Some(resident)) => find(resident, catalog_partition(name.as_bytes()).into()),
            (found, _) => Ok(found),
        }
    }

    /// The key that the catalog stores with this log, unless FLUSHALL has deleted it.
    fn key_in_record<'py>(store: &Bound<'py, Self>, log: &Bound<'py, PyBytes>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let py = store.py();
        let Some(channel) = Self::get(store, log)? else { return Ok(None) };
        let (key, flushes) = (channel.borrow().stream.bind(py).clone(), store.borrow().flushes);
        let is_there = !key.is_none()
            && key.getattr(intern!(py, "is_cataloged"))?.is_truthy()?
            && key.getattr(intern!(py, "flushes"))?.extract::<u64>()? == flushes;
        Ok(is_there.then_some(key))
    }

    /// Returns the first id, or the refusal of `open`.
    pub fn open_and_append<'py>(
        store: &Bound<'py, Self>,
        run: &Run,
        time_ms: u64,
        open: &Bound<'py, PyAny>,
        space: &Bound<'py, PyAny>,
    ) -> PyResult<Result<Id, Bound<'py, PyAny>>> {
        let (py, name) = (store.py(), run.channel.bind(store.py()));
        let (mut channel, mut floor) = (Self::get(store, name)?.map(|it| it.borrow_mut()), (0, 0));
        let mut this = store.borrow_mut();
        if run.kind == KIND_XADD || !channel.as_ref().is_some_and(|it| this.is_open(py, it)) {
            drop(this);
            let known = channel.into_pyobject(py)?;
            let answer = open.call1((space, name, &known, run.kind, run.count, run.body_bytes))?;
            let Ok((opened, id)) = answer.extract::<(Bound<'py, Channel>, Id)>() else { return Ok(Err(answer)) };
            (this, floor) = (store.borrow_mut(), id);
            channel = Some(opened.borrow_mut());
        }
        let mut channel = channel.ok_or_else(|| PyLookupError::new_err("the channel was not opened"))?;
        // The floor of a stream's entries includes their time, which may be behind the log's.
        let time_ms = if run.kind == KIND_XADD { 0 } else { time_ms };
        let first = this.push(py, &mut channel, run, time_ms, floor)?;
        this.record(py, &channel, run.clone_ref(py), first, true);
        Ok(Ok(first))
    }

    /// Is there nothing to decide before an append?
    fn is_open(&self, py: Python<'_>, channel: &Channel) -> bool {
        let is_current = |rule: &Bound<'_, Retention>| !rule.borrow().is_retired;
        let has_room = self.stored_bytes < self.stored_max;
        channel.wipes().is_none_or(|wipes| has_room && wipes == self.wipes)
            && !channel.is_explicit
            && channel.epoch == self.epoch
            && channel.rule.bind(py).cast().is_ok_and(is_current)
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
        if channel.disk.as_ref().is_some_and(|disk| piece.first <= disk.sealed) {
            // After XSETID, an id is used again. Rows never change, so the stream begins anew under another number.
            self.resident_bytes += channel.load_all(py)?;
            self.unflushed_bytes += channel.retained_bytes as i64;
            self.released.extend(channel.disk.as_mut().and_then(|disk| disk.release()));
        }
        let taken = channel.push(py, &piece)?;
        self.count(py, channel, piece.count.into(), piece.body_bytes.into(), taken as i64);
        let bound = |most| if channel.is_on_disk() { with_slack(most) } else { most };
        if channel.length > bound(count_max) || channel.retained_bytes > bound(bytes_max) {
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
        self.count(py, channel, -(gone as i64), channel.retained_bytes as i64 - bytes as i64, -(freed as i64));
        Ok(gone)
    }

    fn count(&mut self, py: Python<'_>, channel: &mut Channel, messages: i64, bytes: i64, memory: i64) {
        self.messages += messages;
        self.dropped += if channel.is_explicit { 0 } else { messages.min(0).unsigned_abs() };
        self.bytes += bytes;
        if let Some(disk) = &mut channel.disk {
            self.disk_messages += messages;
            self.disk_bytes += bytes;
            let stored = bytes + messages * STORED_MESSAGE_COST as i64;
            self.resident_bytes += memory;
            self.unflushed_bytes += memory.max(0);
            if channel.length == 0 {
                self.released.extend(disk.release());
            }
            return self.hold(py, channel, stored);
        }
        self.hold(py, channel, memory);
    }
}

fn with_slack(most: u64) -> u64 {
    most.saturating_add(most / SLACK_PART)
}
