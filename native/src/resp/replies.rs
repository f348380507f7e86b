//! Encodes replies (the types at the end of messages.py) and deliveries in RESP2 and RESP3.

use std::io::Write;

use pyo3::exceptions::{PyBufferError, PyTypeError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyInt, PyList, PyString, PyTuple, PyType};

use super::CRLF;
use super::doubles::format_double;
use crate::payloads::{LENGTH_BYTES, damaged, items, length_of};
use crate::runs::KIND_XADD;
use crate::values::Id;

/// A string of this size bypasses the buffer, so that it is copied only once.
const LARGE_BYTES: usize = 512;

type Value<'py> = Bound<'py, PyAny>;
type Writer = for<'py> fn(&mut Output<'_, 'py>, &Value<'py>) -> PyResult<()>;

/// How to write each type of reply, by the name of its class.
fn writer_of(class: &str) -> PyResult<Writer> {
    Ok(match class {
        "bytes" => |out, reply| out.bulk(reply),
        "int" => |out, reply| out.integer(reply),
        "str" => |out, reply| out.bulk(&utf8(reply)?),
        "float" => |out, reply| out.double(reply),
        "bool" => |out, reply| match reply.is_truthy()? {
            true => out.either(b":1\r\n", b"#t\r\n"),
            false => out.either(b":0\r\n", b"#f\r\n"),
        },
        "NoneType" => |out, _| out.either(b"$-1\r\n", b"_\r\n"),
        "list" | "tuple" => |out, reply| out.aggregate(b'*', reply),
        "dict" => |out, reply| out.map(reply.cast()?),
        "frozenset" => |out, reply| out.aggregate(b'~', &sorted(reply)?),
        "Members" => |out, reply| out.aggregate(b'~', &field(reply, 0)?),
        "Fields" => |out, reply| out.aggregate(b'%', &field(reply, 0)?),
        "Couples" => |out, reply| out.couples(&field(reply, 0)?),
        "Push" => |out, reply| out.aggregate(b'>', &field(reply, 0)?),
        "Pairs" => |out, reply| out.pairs(&field(reply, 0)?),
        "Several" => |out, reply| out.each(&field(reply, 0)?, Output::reply),
        "Status" => |out, reply| out.line(b'+', &field(reply, 0)?),
        "ErrorReply" => |out, reply| out.line(b'-', &field(reply, 0)?),
        "Verbatim" => |out, reply| out.verbatim(&utf8(&field(reply, 0)?)?),
        "MessageId" => |out, reply| reply.extract().map(|id| out.id(id)),
        "RunIds" => |out, reply| reply.extract().map(|(first, count)| ids(first).take(count).for_each(|id| out.id(id))),
        "Repeated" => |out, reply| reply.extract().map(|(value, times)| out.repeated(value, times)),
        "Entries" => |out, reply| out.entries(&field(reply, 0)?),
        "EntryRun" => |out, reply| out.entry_run(reply),
        "Constant" => |out, reply| out.constant(reply),
        "Encoded" => |out, reply| out.raw(&field(reply, 0)?),
        "EncodedArray" => |out, reply| {
            let mark = match field(reply, 2)?.extract()? {
                "set" => b'~',
                "map" => b'%',
                _ => b'*',
            };
            out.flat_header(mark, field(reply, 0)?.extract()?);
            out.each(&field(reply, 1)?, Output::raw)
        },
        _ => return Err(PyTypeError::new_err(format!("{class} is no reply"))),
    })
}

fn field<'py>(tuple: &Value<'py>, at: usize) -> PyResult<Value<'py>> {
    tuple.cast::<PyTuple>()?.get_item(at)
}

/// Where an error quotes a client's argument, bytes that are not UTF-8 stand in the text as surrogates.
fn utf8<'py>(text: &Value<'py>) -> PyResult<Value<'py>> {
    let strict = text.cast::<PyString>()?.encode_utf8().map(Bound::into_any);
    strict.or_else(|_| text.call_method1("encode", ("utf-8", "surrogateescape")))
}

fn sorted<'py>(set: &Value<'py>) -> PyResult<Value<'py>> {
    let list = set.py().get_type::<PyList>().call1((set,))?;
    list.call_method0("sort").and(Ok(list))
}

fn ids((ms, first): Id) -> impl Iterator<Item = Id> {
    (first..=u64::MAX).map(move |seq| (ms, seq))
}

struct Output<'a, 'py> {
    encoder: &'a RespEncoder,
    buffer: Vec<u8>,
    /// Large strings, each with its offset in `buffer`. Also one that may be the whole reply, and then is not copied.
    large: Vec<(usize, Bound<'py, PyBytes>)>,
    large_bytes: usize,
    bytes_max: usize,
}

impl<'a, 'py> Output<'a, 'py> {
    fn new(encoder: &'a RespEncoder) -> Self {
        let buffer = Vec::with_capacity(LARGE_BYTES);
        Output { encoder, buffer, large: Vec::new(), large_bytes: 0, bytes_max: usize::MAX }
    }

    fn check_room(&self, bytes: usize) -> PyResult<()> {
        let fits = self.buffer.len() + self.large_bytes + bytes <= self.bytes_max;
        fits.then_some(()).ok_or_else(|| PyBufferError::new_err("the reply is too long"))
    }

    fn finish(mut self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.check_room(0)?;
        match self.large.len() {
            0 => return Ok(PyBytes::new(py, &self.buffer)),
            1 if self.buffer.is_empty() => return Ok(self.large.remove(0).1),
            _ => {}
        }
        PyBytes::new_with(py, self.buffer.len() + self.large_bytes, |mut joined| {
            let mut start = 0;
            for (end, data) in &self.large {
                joined.write_all(&self.buffer[start..*end])?;
                joined.write_all(data.as_bytes())?;
                start = *end;
            }
            Ok(joined.write_all(&self.buffer[start..])?)
        })
    }

    fn reply(&mut self, reply: &Value<'py>) -> PyResult<()> {
        self.check_room(0)?;
        match self.encoder.writers.iter().find(|(class, _)| class.as_ptr().cast() == reply.get_type_ptr()) {
            Some((_, write)) => write(self, reply),
            None if reply.is(&self.encoder.null_array) => self.either(b"*-1\r\n", b"_\r\n"),
            None if reply.is_instance_of::<PyInt>() => self.integer(reply),
            None => Err(PyTypeError::new_err(format!("{} is no reply", reply.get_type().name()?))),
        }
    }

    fn each(&mut self, all: &Value<'py>, write: impl Fn(&mut Self, &Value<'py>) -> PyResult<()>) -> PyResult<()> {
        all.try_iter()?.try_for_each(|item| write(self, &item?))
    }

    fn raw(&mut self, data: &Value<'py>) -> PyResult<()> {
        let data = data.cast::<PyBytes>()?;
        match data.as_bytes() {
            small if small.len() < LARGE_BYTES && !self.buffer.is_empty() => self.buffer.extend_from_slice(small),
            large => {
                self.large_bytes += large.len();
                self.large.push((self.buffer.len(), data.clone()));
            }
        }
        Ok(())
    }

    fn either(&mut self, resp2: &[u8], resp3: &[u8]) -> PyResult<()> {
        self.buffer.extend_from_slice(if self.encoder.is_resp3 { resp3 } else { resp2 });
        Ok(())
    }

    #[inline(always)]
    fn header(&mut self, mark: u8, number: impl itoa::Integer) {
        self.buffer.push(mark);
        self.buffer.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self.buffer.extend_from_slice(CRLF);
    }

    /// In RESP2, every aggregate is an array.
    fn aggregate_header(&mut self, mark: u8, length: usize) {
        self.header(if self.encoder.is_resp3 { mark } else { b'*' }, length);
    }

    #[inline(always)]
    fn string<const N: usize>(&mut self, mark: u8, parts: [&[u8]; N]) {
        self.header(mark, parts.iter().map(|part| part.len()).sum::<usize>());
        for part in parts {
            self.buffer.extend_from_slice(part);
        }
        self.buffer.extend_from_slice(CRLF);
    }

    #[inline(always)]
    fn bulk(&mut self, data: &Value<'py>) -> PyResult<()> {
        let bytes = data.cast::<PyBytes>()?.as_bytes();
        if bytes.len() < LARGE_BYTES {
            self.string(b'$', [bytes]);
            return Ok(());
        }
        self.header(b'$', bytes.len());
        self.raw(data).map(|()| self.buffer.extend_from_slice(CRLF))
    }

    fn line(&mut self, mark: u8, text: &Value<'py>) -> PyResult<()> {
        self.buffer.push(mark);
        self.raw(&utf8(text)?).map(|()| self.buffer.extend_from_slice(CRLF))
    }

    fn id(&mut self, (ms, seq): Id) {
        let (mut left, mut right) = (itoa::Buffer::new(), itoa::Buffer::new());
        self.string(b'$', [left.format(ms).as_bytes(), b"-", right.format(seq).as_bytes()]);
    }

    /// A counter above 2^63 (after XSETID ENTRIESADDED) wraps around, as in Redis.
    fn integer(&mut self, value: &Value<'py>) -> PyResult<()> {
        let value = value.extract::<i64>().or_else(|_| value.extract::<i128>().map(|wide| wide as i64))?;
        self.header(b':', value);
        Ok(())
    }

    fn repeated(&mut self, value: i64, times: usize) {
        self.buffer.extend_from_slice(format!(":{value}\r\n").repeat(times).as_bytes());
    }

    fn double(&mut self, value: &Value<'py>) -> PyResult<()> {
        let text = format_double(value.extract()?);
        match self.encoder.is_resp3 {
            true => [b",", text.as_bytes(), CRLF].iter().for_each(|part| self.buffer.extend_from_slice(part)),
            false => self.string(b'$', [text.as_bytes()]),
        }
        Ok(())
    }

    fn verbatim(&mut self, text: &Value<'py>) -> PyResult<()> {
        if !self.encoder.is_resp3 {
            return self.bulk(text);
        }
        self.string(b'=', [b"txt:", text.extract()?]);
        Ok(())
    }

    fn aggregate(&mut self, mark: u8, items: &Value<'py>) -> PyResult<()> {
        self.flat_header(mark, items.len()?);
        self.each(items, Self::reply)
    }

    /// The keys and values of a map count as one item each.
    fn flat_header(&mut self, mark: u8, items: usize) {
        self.aggregate_header(mark, if mark == b'%' && self.encoder.is_resp3 { items / 2 } else { items });
    }

    fn couples(&mut self, couples: &Value<'py>) -> PyResult<()> {
        if self.encoder.is_resp3 {
            return self.aggregate(b'*', couples);
        }
        self.header(b'*', 2 * couples.len()?);
        self.each(couples, |out, couple| out.each(couple, Self::reply))
    }

    fn map(&mut self, map: &Bound<'py, PyDict>) -> PyResult<()> {
        self.flat_header(b'%', 2 * map.len());
        map.iter().flat_map(|(key, value)| [key, value]).try_for_each(|item| self.reply(&item))
    }

    /// The keys lose the prefix of their database.
    fn pairs(&mut self, pairs: &Value<'py>) -> PyResult<()> {
        self.aggregate_header(b'%', pairs.len()?);
        self.each(pairs, |out, pair| {
            let (stored, (prefix, prefix_bytes)) = (pair.get_item(0)?, &out.encoder.database_prefix);
            let key: &[u8] = stored.extract()?;
            out.either(b"*2\r\n", b"")?;
            out.string(b'$', [key.get(*prefix_bytes..).filter(|_| key.starts_with(prefix)).unwrap_or(key)]);
            out.reply(&pair.get_item(1)?)
        })
    }

    fn entries(&mut self, runs: &Value<'py>) -> PyResult<()> {
        self.header(b'*', runs.try_iter()?.map(|run| field(&run?, 2)?.len()).sum::<PyResult<usize>>()?);
        self.each(runs, Self::entry_run)
    }

    fn entry_run(&mut self, run: &Value<'py>) -> PyResult<()> {
        let (first, kind, bodies): (Id, u8, Value<'py>) = run.extract()?;
        for (id, body) in ids(first).zip(bodies.try_iter()?) {
            let body = body?;
            self.check_room(body.len()?)?;
            self.buffer.extend_from_slice(b"*2\r\n");
            self.id(id);
            if kind == KIND_XADD {
                self.fields(body.extract()?).ok_or_else(damaged)?;
            } else {
                self.buffer.extend_from_slice(b"*2\r\n$7\r\nmessage\r\n");
                self.bulk(&body)?;
            }
        }
        Ok(())
    }

    fn fields(&mut self, body: &[u8]) -> Option<()> {
        let (count, rest) = body.split_at_checked(LENGTH_BYTES)?;
        self.header(b'*', length_of(count));
        items(rest, length_of(count))?.try_for_each(|item| item.map(|item| self.string(b'$', [item])))
    }

    fn constant(&mut self, constant: &Value<'py>) -> PyResult<()> {
        let (cache, key) = (constant.getattr("encoded")?, if self.encoder.is_resp3 { "resp3" } else { "resp2" });
        if !cache.contains(key)? {
            cache.set_item(key, self.encoder.encode(&constant.getattr("reply")?)?)?;
        }
        self.raw(&cache.get_item(key)?)
    }
}

#[pyclass(frozen, subclass, module = "riverbus._native")]
pub struct RespEncoder {
    is_resp3: bool,
    writers: Vec<(Py<PyType>, Writer)>,
    null_array: Py<PyAny>,
    database_prefix: (Vec<u8>, usize),
}

#[pymethods]
impl RespEncoder {
    #[new]
    fn new(
        is_resp3: bool,
        types: Vec<Bound<'_, PyType>>,
        null_array: Py<PyAny>,
        database_prefix: (Vec<u8>, usize),
    ) -> PyResult<Self> {
        let writers = types.iter().map(|class| Ok((class.clone().unbind(), writer_of(class.name()?.to_str()?)?)));
        Ok(RespEncoder { is_resp3, writers: writers.collect::<PyResult<_>>()?, null_array, database_prefix })
    }

    fn encode<'py>(&self, reply: &Value<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let mut out = Output::new(self);
        out.reply(reply)?;
        out.finish(reply.py())
    }

    fn encode_within<'py>(&self, reply: &Value<'py>, bytes_max: usize) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let mut out = Output { bytes_max, ..Output::new(self) };
        match out.reply(reply).and_then(|()| out.finish(reply.py())) {
            Err(error) if error.is_instance_of::<PyBufferError>(reply.py()) => Ok(None),
            encoded => encoded.map(Some),
        }
    }

    fn deliver<'py>(
        &self,
        space: &str,
        channel: &[u8],
        pattern: Option<&[u8]>,
        first: &Value<'py>,
        payloads: &Value<'py>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let (kind, length, mut ids) = match space {
            "bus" => ("bus.message", 4, Some(ids(first.extract()?))),
            "pattern" => ("pmessage", 4, None),
            "shard" => ("smessage", 3, None),
            _ => ("message", 3, None),
        };
        let mut head = Output::new(self);
        head.aggregate_header(b'>', length);
        [kind.as_bytes()].into_iter().chain(pattern).chain([channel]).for_each(|name| head.string(b'$', [name]));
        let mut out = Output::new(self);
        out.buffer.reserve(payloads.len()? * LARGE_BYTES / 2); // a guess
        for payload in payloads.try_iter()? {
            out.buffer.extend_from_slice(&head.buffer);
            if let Some(id) = ids.as_mut().and_then(Iterator::next) {
                out.id(id);
            }
            out.bulk(&payload?)?;
        }
        out.finish(payloads.py())
    }
}
