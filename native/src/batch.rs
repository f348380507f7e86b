//! The loops over the operations of a batch: to encode, decode, apply and answer them.
//!
//! core/state/entries.py has the format.

use pyo3::exceptions::{PyLookupError, PyValueError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyInt, PyList, PyTuple, PyType};

use crate::channel::store::ChannelStore;
use crate::payloads::{LENGTH_BYTES, length_of};
use crate::runs::{Appended, KIND_XADD, Layout, Run, Runs, pack};
use crate::values::{Id, id_text, message_id, named_tuple};

const OPCODE_RUN: u8 = 1;
const OPCODE_RULES: u8 = 2;
const OPCODE_WRITE: u8 = 3;
const HEADER_BYTES: usize = 24;
/// So many bytes of a reply, or 32 items, take as long as a small write.
const REPLY_BYTES_PER_WRITE: usize = 8192;
const REPLY_ITEM_BYTES: usize = REPLY_BYTES_PER_WRITE / 32;

type Any<'py> = Bound<'py, PyAny>;

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> PyResult<&'a [u8]> {
        let cut = self.0.split_at_checked(count);
        let (taken, rest) = cut.ok_or_else(|| PyValueError::new_err("an operation does not fit its batch"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self, size: usize) -> PyResult<usize> {
        Ok(self.bytes(size)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// The reader's bytes end at `end` of `data`.
    fn run(&mut self, data: &Bound<'_, PyBytes>, end: usize) -> PyResult<Run> {
        let (kind, name_bytes, count, size) =
            (self.number(1)? as u8, self.number(2)?, self.number(4)?, self.number(4)?);
        let channel = PyBytes::new(data.py(), self.bytes(name_bytes)?).unbind();
        let layout = Layout::Packed(end - self.0.len());
        let (lengths, _) = (self.bytes(LENGTH_BYTES * count)?, self.bytes(size)?);
        if kind > KIND_XADD {
            return Err(PyLookupError::new_err(format!("message of kind {kind}")));
        }
        if count == 0
            || lengths.as_chunks::<LENGTH_BYTES>().0.iter().map(|length| length_of(length)).sum::<usize>() != size
        {
            return Err(PyValueError::new_err("a run is empty, or the lengths of its messages do not add up"));
        }
        Ok(Run { channel, kind, count: count as u32, body_bytes: size as u32, data: data.clone().unbind(), layout })
    }
}

/// The channel and kind of a `Publish`.
fn target_of<'a>(publish: &'a Any<'_>) -> PyResult<(&'a [u8], u8)> {
    let fields = publish.cast::<PyTuple>()?;
    Ok((fields.get_borrowed_item(0)?.extract()?, fields.get_borrowed_item(1)?.extract()?))
}

fn payloads_of<'py>(publish: &Any<'py>) -> PyResult<Bound<'py, PyList>> {
    Ok(publish.cast::<PyTuple>()?.get_item(2)?.cast_into()?)
}

fn reply_to<'py>(publish: &Any<'py>, first: Id, count: u64, receivers: u64) -> PyResult<Any<'py>> {
    static RUN_IDS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    static REPEATED: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let (py, style) = (publish.py(), publish.cast::<PyTuple>()?.get_borrowed_item(3)?.extract()?);
    match (style, count) {
        ("id", 1) => Ok(id_text(py, first).into_any()),
        ("id", _) => named_tuple(RUN_IDS.import(py, "riverbus.messages", "RunIds")?, (message_id(py, first)?, count)),
        (_, 1) => Ok(receivers.into_pyobject(py)?.into_any()),
        _ => named_tuple(REPEATED.import(py, "riverbus.messages", "Repeated")?, (receivers, count)),
    }
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct BatchCodec {
    publish: Py<PyType>,
    encoders: Py<PyDict>,
    decoders: Py<PyDict>,
    explain: Py<PyAny>,
    name_bytes_max: usize,
}

impl BatchCodec {
    /// The commands of each operation. Consecutive publishes of one channel and kind are one run.
    fn operations<'a, 'py>(&'a self, commands: &'a [Any<'py>]) -> impl Iterator<Item = &'a [Any<'py>]> {
        commands.chunk_by(|one, next| {
            self.is_publish(one) && self.is_publish(next) && target_of(one).ok() == target_of(next).ok()
        })
    }

    fn is_publish(&self, command: &Any<'_>) -> bool {
        command.get_type_ptr().cast() == self.publish.as_ptr()
    }

    fn write_run(&self, out: &mut Vec<u8>, publishes: &[Any<'_>]) -> PyResult<()> {
        let ((channel, kind), mut payloads) = (target_of(&publishes[0])?, Vec::new());
        for publish in publishes {
            for payload in payloads_of(publish)? {
                payloads.push(payload.cast_into::<PyBytes>()?);
            }
        }
        if payloads.is_empty() || kind > KIND_XADD || channel.len() > self.name_bytes_max {
            return Err(PyValueError::new_err("a publish of nothing, of no known kind, or to too long a name"));
        }
        let payloads = payloads.iter().map(|payload| payload.as_bytes());
        out.extend([OPCODE_RUN, kind]);
        out.extend(u16::try_from(channel.len())?.to_le_bytes());
        out.extend(u32::try_from(payloads.len())?.to_le_bytes());
        out.extend(u32::try_from(payloads.clone().map(<[u8]>::len).sum::<usize>())?.to_le_bytes());
        out.extend_from_slice(channel);
        pack(out, payloads);
        Ok(())
    }

    fn write_command(&self, out: &mut Vec<u8>, command: &Any<'_>, bytes_max: usize) -> PyResult<()> {
        let row = self.encoders.bind(command.py()).as_any().get_item(command.get_type())?;
        let (code, encode): (Option<u8>, Any<'_>) = row.extract()?;
        let fields = encode.call1((command,))?.cast_into::<PyBytes>()?;
        let size = fields.as_bytes().len();
        if size > bytes_max {
            return Err(PyValueError::new_err(format!("it has {size} bytes, the limit is {bytes_max}")));
        }
        out.push(if code.is_some() { OPCODE_WRITE } else { OPCODE_RULES });
        out.extend(code);
        out.extend(u32::try_from(size)?.to_le_bytes());
        out.extend_from_slice(fields.as_bytes());
        Ok(())
    }

    fn read_command<'py>(&self, py: Python<'py>, code: Option<usize>, rest: &mut Reader<'_>) -> PyResult<Any<'py>> {
        let size = rest.number(LENGTH_BYTES)?;
        let fields = PyBytes::new(py, rest.bytes(size)?);
        let command = self.decoders.bind(py).as_any().get_item(code).and_then(|row| {
            let (decode, check): (Any<'_>, Option<Any<'_>>) = row.extract()?;
            let command = decode.call1((&fields,))?;
            check.map(|check| check.call1((&command,))).transpose()?;
            Ok(command)
        });
        command.or_else(|error| Err(PyErr::from_value(self.explain.bind(py).call1((code, fields, error))?)))
    }
}

#[pymethods]
impl BatchCodec {
    #[new]
    fn new(
        publish: Py<PyType>,
        encoders: Py<PyDict>,
        decoders: Py<PyDict>,
        explain: Py<PyAny>,
        name_bytes_max: usize,
    ) -> BatchCodec {
        BatchCodec { publish, encoders, decoders, explain, name_bytes_max }
    }

    fn encode<'py>(
        &self,
        py: Python<'py>,
        origin: u64,
        seq: u64,
        commands: Vec<Any<'py>>,
        command_bytes_max: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let (mut out, mut count) = (vec![0; HEADER_BYTES], 0u64);
        for some in self.operations(&commands) {
            if self.is_publish(&some[0]) {
                self.write_run(&mut out, some)?;
            } else {
                self.write_command(&mut out, &some[0], command_bytes_max)?;
            }
            count += 1;
        }
        let sizes = u64::from(u32::try_from(out.len() - HEADER_BYTES)?) | count << 32;
        out[..HEADER_BYTES].copy_from_slice([origin, seq, sizes].map(u64::to_le_bytes).as_flattened());
        Ok(PyBytes::new(py, &out))
    }

    fn decode<'py>(&self, data: &Bound<'py, PyBytes>, at: usize, end: usize) -> PyResult<Bound<'py, PyList>> {
        let (py, operations) = (data.py(), PyList::empty(data.py()));
        let mut rest = Reader(Reader(data.as_bytes()).bytes(end)?);
        rest.bytes(at)?;
        while !rest.0.is_empty() {
            match rest.number(1)? as u8 {
                OPCODE_RUN => operations.append(rest.run(data, end)?)?,
                OPCODE_RULES => operations.append(self.read_command(py, None, &mut rest)?)?,
                OPCODE_WRITE => operations.append(self.read_command(py, Some(rest.number(1)?), &mut rest)?)?,
                opcode => return Err(PyLookupError::new_err(format!("operation {opcode}"))),
            }
        }
        Ok(operations)
    }

    fn results<'py>(
        &self,
        commands: Vec<Any<'py>>,
        outcomes: &Bound<'py, PyList>,
        appended: &Runs,
        receivers: Option<&Any<'py>>,
        refuse: &Any<'py>,
    ) -> PyResult<(Vec<Any<'py>>, Vec<u64>)> {
        let (mut results, mut messages) = (Vec::with_capacity(commands.len()), Vec::with_capacity(commands.len()));
        let mut rest = &appended.0[..];
        for (index, (some, outcome)) in self.operations(&commands).zip(outcomes).enumerate() {
            let own;
            (own, rest) = rest.split_at(rest.iter().take_while(|each| each.operation == index).count());
            if !self.is_publish(&some[0]) {
                results.push(outcome);
                messages.push(own.iter().map(|each| u64::from(each.run.count)).sum());
            } else if let [Appended { run, first, .. }] = own {
                let (mut offset, target) = (0, (&run.channel, run.kind));
                let receivers = receivers.filter(|_| run.kind != KIND_XADD);
                let receivers = receivers.map_or(Ok(0), |count| count.call1(target)?.extract())?;
                for publish in some {
                    let count = payloads_of(publish)?.len() as u64;
                    results.push(reply_to(publish, (first.0, first.1 + offset), count, receivers)?);
                    messages.push(count);
                    offset += count;
                }
            } else {
                results.resize(results.len() + some.len(), refuse.call1((outcome,))?);
                messages.resize(results.len(), 0);
            }
        }
        Ok((results, messages))
    }
}

/// What the running hash covers of a batch, as u64.
struct Effects<'py> {
    bytes: Vec<u8>,
    effect_of: Any<'py>,
}

impl<'py> Effects<'py> {
    fn add(&mut self, number: u64) {
        self.bytes.extend(number.to_le_bytes());
    }

    fn add_outcome(&mut self, outcome: &Any<'py>) -> PyResult<()> {
        static OK: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        static EFFECT_OF_OK: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let (py, start) = (outcome.py(), self.bytes.len());
        if pack_scalar(&mut self.bytes, outcome).is_some() {
            let checksum = crc32fast::hash(&self.bytes[start..]);
            self.bytes.truncate(start);
            self.add(checksum.into());
            return Ok(());
        }
        let effect = if outcome.is(OK.import(py, "riverbus.messages", "OK")?) {
            EFFECT_OF_OK.get_or_try_init(py, || self.effect_of.call1((outcome,)).map(Bound::unbind))?.bind(py).clone()
        } else if outcome.get_type().is(deferred_type(py)?) {
            outcome.getattr(intern!(py, "effect"))?
        } else {
            self.effect_of.call1((outcome,))?
        };
        for number in effect.cast::<PyTuple>()? {
            self.add(number.extract()?);
        }
        Ok(())
    }
}

/// Writes the msgpack of None, of bytes or of an integer. None for any other value.
fn pack_scalar(out: &mut Vec<u8>, value: &Any<'_>) -> Option<()> {
    match value.cast_exact::<PyBytes>() {
        Err(_) if value.is_none() => rmp::encode::write_nil(out).ok(),
        Ok(bytes) => rmp::encode::write_bin(out, bytes.as_bytes()).ok(),
        Err(_) => rmp::encode::write_sint(out, value.cast_exact::<PyInt>().ok()?.extract().ok()?).ok().map(drop),
    }
}

/// The work of making a reply, in small writes. It can refuse a transaction, so only a new level may change it.
#[pyfunction]
pub fn reply_work(outcome: &Any<'_>) -> PyResult<usize> {
    let is_deferred = outcome.get_type().is(deferred_type(outcome.py())?);
    let weight =
        if is_deferred { outcome.getattr(intern!(outcome.py(), "size"))?.extract()? } else { weight_of(outcome) };
    Ok(weight / REPLY_BYTES_PER_WRITE)
}

fn weight_of(reply: &Any<'_>) -> usize {
    let of_item = |item: Any<'_>| REPLY_ITEM_BYTES + weight_of(&item);
    if let Ok(bytes) = reply.cast_exact::<PyBytes>() {
        bytes.as_bytes().len()
    } else if let Ok(list) = reply.cast_exact::<PyList>() {
        list.iter().map(of_item).sum()
    } else if let Ok(tuple) = reply.cast::<PyTuple>() {
        tuple.iter().map(of_item).sum()
    } else if let Ok(map) = reply.cast_exact::<PyDict>() {
        map.iter().map(|(_, value)| of_item(value)).sum()
    } else {
        0
    }
}

fn deferred_type(py: Python<'_>) -> PyResult<&Bound<'_, PyType>> {
    static DEFERRED: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    DEFERRED.import(py, "riverbus.core.state.replies", "Deferred")
}

/// Adds the work of a reply to `space.work`, and returns the sum.
fn count_reply(space: &Any<'_>, outcome: &Any<'_>) -> PyResult<i64> {
    let name = intern!(space.py(), "work");
    let added = reply_work(outcome)? as i64;
    let work = space.getattr(name)?.extract::<i64>()? + added;
    if added > 0 {
        space.setattr(name, work)?;
    }
    Ok(work)
}

/// Applies a batch, or goes on with one. It stops before it hashes the last outcome, so the caller may replace that.
#[pyfunction]
pub fn apply_batch<'py>(
    store: &Bound<'py, ChannelStore>,
    space: &Any<'py>,
    operations: &Bound<'py, PyList>,
    time_ms: u64,
    functions: (Any<'py>, Any<'py>, Any<'py>),
    progress: (Bound<'py, PyList>, Bound<'py, PyList>, Bound<'py, PyList>),
) -> PyResult<Option<Runs>> {
    static GENERATOR: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let (py, (writes, open, effect_of), (outcomes, work_marks, for_hash)) = (store.py(), functions, progress);
    let task_type = GENERATOR.import(py, "types", "GeneratorType")?;
    let pause_at: i64 = space.getattr(intern!(py, "pause_at"))?.extract()?;
    let (begun, count) = (outcomes.len(), operations.len());
    let first = begun.saturating_sub(1);
    let mut effects = Effects { bytes: Vec::with_capacity(16 * (count - first)), effect_of };
    store.borrow_mut().appended.reserve(count - first);
    store.borrow_mut().operation = first;
    let mut hashed = store.borrow().appended.partition_point(|each| each.operation < first);
    for at in first..count {
        let operation = operations.get_item(at)?;
        if at < begun {
            effects.add_outcome(&outcomes.get_item(at)?)?;
            work_marks.append(space.getattr(intern!(py, "work"))?)?;
        } else if let Ok(run) = operation.cast_exact::<Run>() {
            let refusal = ChannelStore::open_and_append(store, run.get(), time_ms, &open, space)?.err();
            if refusal.is_some() {
                effects.add(0);
            }
            outcomes.append(refusal)?;
        } else {
            let outcome = writes.get_item(operation.get_type())?.call1((space, operation))?;
            outcomes.append(&outcome)?;
            let work = count_reply(space, &outcome)?;
            if work >= pause_at || outcome.get_type().is(task_type) {
                for_hash.append(PyBytes::new(py, &effects.bytes))?;
                return Ok(None);
            }
            effects.add_outcome(&outcome)?;
            work_marks.append(work)?;
        }
        let mut store = store.borrow_mut();
        for each in store.appended[hashed..].iter().filter(|each| each.is_hashed) {
            effects.add(each.first.0);
            effects.add(each.first.1);
        }
        hashed = store.appended.len();
        store.operation += 1;
    }
    for_hash.append(PyBytes::new(py, &effects.bytes))?;
    Ok(Some(Runs(std::mem::take(&mut store.borrow_mut().appended))))
}
