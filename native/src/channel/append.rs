//! The loops that append the messages of an entry to channels and streams. Every node runs them for each message.
//!
//! They take only the usual case, and stop before any other. `StateMachine._append` (core/state/machine.py) and `xadd`
//! (core/state/streams/append.py) take every case, and tests demand the same state of both ways.

use std::io::Write;

use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList, PyString, PyTuple};

use crate::channel::chunks::Piece;
use crate::channel::Channel;
use crate::nouns::Id;
use crate::runs::Runs;

const KIND_XADD: u8 = 2;
/// With less room than this behind a message, Python decides whether a stream may take it.
const ROOM_MIN: i64 = 8 << 10;

/// Reads an attribute of a Python object.
macro_rules! field {
    ($object:ident.$name:ident) => {
        $object.getattr(intern!($object.py(), stringify!($name)))?.extract()?
    };
}

/// By how much the store has grown: messages, their bytes, memory, and the streams' part of that. Then how many
/// messages were dropped for the windows' counts, and for their bytes.
#[derive(Default, IntoPyObject)]
pub struct Growth(i64, i64, i64, i64, u64, u64);

impl Growth {
    /// `before` are the channel's former length and bytes.
    fn count(&mut self, channel: &Channel, before: (u64, u64), taken: usize, freed: usize) {
        let (Growth(messages, bytes, memory, of_streams, ..), more) = (self, taken as i64 - freed as i64);
        *messages += channel.length as i64 - before.0 as i64;
        *bytes += channel.retained_bytes as i64 - before.1 as i64;
        *memory += more;
        *of_streams += if channel.is_explicit { more } else { 0 };
    }
}

/// What only streams need of the keyspace.
struct Keys<'py> {
    /// The memory that they could still take at the start. There is none while a FLUSHALL hides some of them.
    room: i64,
    index: Bound<'py, PyAny>,
    events: Bound<'py, PyList>,
}

struct Store<'py> {
    space: Bound<'py, PyAny>,
    partitions: Bound<'py, PyList>,
    garbage: Bound<'py, PyList>,
    epoch: i64,
    time_ms: u64,
    growth: Growth,
    keys: Option<Keys<'py>>,
    /// That of the last run, with its count and bytes. Most channels have the same.
    window: Option<(Bound<'py, PyAny>, (u64, u64))>,
}

impl<'py> Store<'py> {
    fn of(space: Bound<'py, PyAny>) -> PyResult<Self> {
        let store: Bound<'py, PyAny> = field!(space.store);
        let (partitions, garbage, epoch) = (field!(store.partitions), field!(store.garbage), field!(store.epoch));
        let (time_ms, growth) = (field!(space.time_ms), Growth::default());
        Ok(Store { space, partitions, garbage, epoch, time_ms, growth, keys: None, window: None })
    }

    fn keys(&mut self) -> PyResult<&Keys<'py>> {
        if let Some(keys) = self.keys.take() {
            return Ok(self.keys.insert(keys));
        }
        let space = &self.space;
        let (store, flushed): (Bound<'py, PyAny>, Bound<'py, PyList>) = (field!(space.store), field!(space.flushed));
        let (most, held): (i128, i128) = (field!(store.memory_max), field!(store.explicit_bytes));
        let room = if flushed.is_empty() { (most - held).try_into().unwrap_or(i64::MAX) } else { 0 };
        Ok(self.keys.insert(Keys { room, index: field!(space.index), events: field!(space.events) }))
    }

    /// The channel, and the first of its next `count` ids. None if it is new, or a snapshot needs a copy of it.
    fn get(&self, name: &Bound<'py, PyBytes>, count: u32) -> PyResult<Option<(PyRefMut<'py, Channel>, Id)>> {
        let partition = self.partitions.get_item(crc32fast::hash(name.as_bytes()) as usize % self.partitions.len())?;
        let Some(channel) = partition.cast::<PyDict>()?.get_item(name)? else { return Ok(None) };
        let channel = channel.cast::<Channel>()?.try_borrow_mut()?;
        if channel.epoch != self.epoch || channel.last_seq.checked_add(count.into()).is_none() {
            return Ok(None);
        }
        let first = (self.time_ms, 0).max((channel.last_ms, channel.last_seq + 1));
        Ok(Some((channel, first)))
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

    /// False if it is not the usual case: then nothing has changed.
    fn append_to_channel(&mut self, channel: &mut Channel, piece: &Piece<'_>) -> PyResult<bool> {
        let py = self.space.py();
        let Some((count_max, bytes_max)) = self.bounds(channel.rule.bind(py))? else { return Ok(false) };
        let (length, bytes) = (channel.length, channel.retained_bytes);
        if length.max(piece.count.into()) > count_max || bytes > bytes_max {
            return Ok(false);
        }
        let taken = channel.push(py, piece)?;

        let too_many = channel.length.saturating_sub(count_max);
        let mut freed = channel.drop_messages(too_many, &self.garbage)?;
        let (left, too_much) = (channel.length, channel.retained_bytes.saturating_sub(bytes_max));
        freed += channel.drop_bytes(too_much, &self.garbage)?;

        self.growth.count(channel, (length, bytes), taken, freed);
        let Growth(.., cut_by_count, cut_by_bytes) = &mut self.growth;
        *cut_by_count += too_many;
        *cut_by_bytes += left - channel.length;
        Ok(true)
    }

    /// Like `append_to_channel`.
    fn append_to_stream(&mut self, channel: &mut Channel, piece: &Piece<'_>) -> PyResult<bool> {
        let (py, Growth(_, _, _, grown, ..)) = (self.space.py(), &self.growth);
        let (key, needed) = (channel.stream.bind(py), grown + piece.size() as i64 + ROOM_MIN);
        if key.is_none() || channel.length == 0 || self.keys()?.room < needed {
            return Ok(false);
        }
        let (epoch, expire_ms, floor): (i64, i128, Id) = (field!(key.epoch), field!(key.expire_ms), field!(key.floor));
        if epoch != self.epoch || (0..=self.time_ms.into()).contains(&expire_ms) || floor >= piece.first {
            return Ok(false);
        }
        key.setattr(intern!(py, "version"), &self.keys()?.index)?;
        let (before, taken) = ((channel.length, channel.retained_bytes), channel.push(py, piece)?);
        self.growth.count(channel, before, taken, 0);
        if piece.kind == KIND_XADD {
            self.tell(intern!(py, "xadd"), channel, piece.count)?;
        }
        Ok(true)
    }

    fn trim(&mut self, channel: &mut Channel, excess: u64, limit: u64, node_entries: u64) -> PyResult<()> {
        let (py, key) = (self.space.py(), channel.stream.bind(self.space.py()));
        let count = channel.in_whole_nodes(excess, limit, field!(key.node_base), node_entries);
        if count == 0 {
            return Ok(());
        }
        let (before, dropped) = ((channel.length, channel.retained_bytes), (channel.dropped_ms, channel.dropped_seq));
        let freed = channel.drop_messages(count, &self.garbage)?;
        (channel.dropped_ms, channel.dropped_seq) = dropped.max((channel.dropped_ms, channel.dropped_seq));
        self.growth.count(channel, before, 0, freed);
        self.tell(intern!(py, "xtrim"), channel, 1)
    }

    /// Adds a keyspace event of a stream.
    fn tell(&mut self, name: &Bound<'py, PyString>, channel: &Channel, times: u32) -> PyResult<()> {
        let event = (intern!(name.py(), "t"), name, &channel.name).into_pyobject(name.py())?;
        let events = &self.keys()?.events;
        (0..times).try_for_each(|_| events.append(&event))
    }
}

#[pyfunction]
pub fn append_runs(space: Bound<'_, PyAny>, runs: &mut Runs) -> PyResult<Growth> {
    let (py, mut store) = (space.py(), Store::of(space)?);
    let data = runs.data.as_bytes(py);
    for run in &runs.runs[runs.outcomes.len()..] {
        let Some((mut channel, first)) = store.get(run.channel.bind(py), run.count)? else { break };
        let piece = Piece::new(first, run.kind, run.count, run.body_bytes, &data[run.lengths_at..])?;
        let is_stream = run.kind == KIND_XADD || channel.is_explicit;
        let append = if is_stream { Store::append_to_stream } else { Store::append_to_channel };
        if !append(&mut store, &mut channel, &piece)? {
            break;
        }
        runs.outcomes.push(Ok(first));
    }
    Ok(store.growth)
}

/// `XAddCapped` of commands/streams.py
#[derive(FromPyObject)]
pub struct Capped<'py>(Bound<'py, PyTuple>, Bound<'py, PyTuple>, Bound<'py, PyTuple>, u64, u64);

#[pyfunction]
pub fn append_capped<'py>(
    space: Bound<'py, PyAny>,
    noun: Capped<'py>,
    replies: &Bound<'py, PyList>,
) -> PyResult<Growth> {
    let Capped(keys, bodies, nodes, maxlen, limit) = noun;
    let (mut store, mut buffer) = (Store::of(space)?, Vec::new());
    for at in replies.len()..keys.len().min(bodies.len()).min(nodes.len()) {
        let Some((mut channel, id)) = store.get(keys.get_item(at)?.cast()?, 1)? else { break };
        let body: &[u8] = bodies.get_borrowed_item(at)?.extract()?;
        let size = u32::try_from(body.len())?;
        buffer.clear();
        buffer.extend(size.to_le_bytes());
        buffer.extend_from_slice(body);
        if !store.append_to_stream(&mut channel, &Piece::new(id, KIND_XADD, 1, size, &buffer)?)? {
            break;
        }
        if let Some(excess) = channel.length.checked_sub(maxlen) {
            store.trim(&mut channel, excess, limit, nodes.get_borrowed_item(at)?.extract()?)?;
        }
        buffer.clear();
        write!(buffer, "{}-{}", id.0, id.1)?;
        replies.append(PyBytes::new(replies.py(), &buffer))?;
    }
    Ok(store.growth)
}
