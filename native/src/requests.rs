//! Loops over the arguments of RESP requests, for wire/redis/. Each takes only what is complete and in its usual form,
//! and stops before anything else. Python reads that, and words the errors.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::nouns::noun;
use crate::payloads::{encode_fields, slices_of, write_bulk};

const CRLF: &[u8] = b"\r\n";
/// The places of `Publish.payloads` and of `XAdd.body`.
const PAYLOADS_AT: usize = 2;
const BODY_AT: usize = 1;

/// The number at the start of `data`, and what follows it. It has no sign and no leading zero.
pub fn number(data: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = data.split_at(data.iter().take(21).take_while(|byte| byte.is_ascii_digit()).count());
    if let [] | [b'0', _, ..] = digits {
        return None;
    }
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    Some((digits.iter().try_fold(0, add)?, rest))
}

fn header(data: &[u8], mark: u8) -> Option<(usize, &[u8])> {
    let (value, rest) = number(data.strip_prefix(&[mark])?)?;
    Some((value.try_into().ok()?, rest.strip_prefix(CRLF)?))
}

fn bulk(data: &[u8], bytes_max: usize) -> Option<(&[u8], &[u8])> {
    let (length, rest) = header(data, b'$').filter(|(length, _)| *length <= bytes_max)?;
    let (body, rest) = rest.split_at_checked(length)?;
    Some((body, rest.strip_prefix(CRLF)?))
}

/// At most `count` bulk strings, and what follows them.
fn bulks(mut data: &[u8], count: usize, bytes_max: usize) -> (Vec<&[u8]>, &[u8]) {
    let mut found = Vec::new();
    while let Some((body, rest)) = bulk(data, bytes_max).filter(|_| found.len() < count) {
        found.push(body);
        data = rest;
    }
    (found, data)
}

fn list_of<'py>(py: Python<'py>, items: &[&[u8]]) -> PyResult<Bound<'py, PyList>> {
    PyList::new(py, items.iter().map(|item| PyBytes::new(py, item)))
}

#[pyfunction]
pub fn resp_bulks<'py>(
    py: Python<'py>,
    data: &[u8],
    at: usize,
    count: usize,
    bulk_bytes_max: usize,
) -> PyResult<(Bound<'py, PyList>, usize)> {
    let data = data.get(at..).unwrap_or_default();
    let (found, rest) = bulks(data, count, bulk_bytes_max);
    Ok((list_of(py, &found)?, at + data.len() - rest.len()))
}

#[pyfunction]
pub fn resp_commands<'py>(
    py: Python<'py>,
    data: &[u8],
    at: usize,
    window_bytes: usize,
    enough_args: usize,
    bulk_bytes_max: usize,
) -> PyResult<(Bound<'py, PyList>, usize)> {
    let data = data.get(at..).unwrap_or_default();
    let window = &data[..window_bytes.min(data.len())];
    let (commands, mut left, mut taken) = (PyList::empty(py), window, 0);
    while let Some((count, rest)) = header(left, b'*').filter(|(count, _)| *count > 0 && taken < enough_args) {
        let (args, rest) = bulks(rest, count, bulk_bytes_max);
        if args.len() < count {
            break;
        }
        commands.append(list_of(py, &args)?)?;
        (left, taken) = (rest, taken + count);
    }
    Ok((commands, at + window.len() - left.len()))
}

/// Reads commands that differ only in their channels and their payloads, or in their streams and their fields.
#[pyclass(frozen, module = "riverbus._native")]
pub struct PublishModel {
    like: Py<PyTuple>,
    /// The noun is a `Publish`, which takes all payloads in a row for its channel. Otherwise it is an `XAdd`.
    makes_runs: bool,
    /// The arguments before and behind the channel, as they are sent. Only an XADD has the latter.
    name: Vec<u8>,
    options: Vec<u8>,
    /// How many they are, with the channel.
    args: usize,
    bounds: Bounds,
}

#[derive(FromPyObject)]
struct Bounds {
    reserved: Py<PyBytes>,
    channel_bytes: usize,
    fields: usize,
    run_messages: usize,
    run_bytes: usize,
    nouns: usize,
}

impl PublishModel {
    /// The command at the start of `data`: its channel, its last argument, and what follows. An XADD fills `fields`.
    fn command<'a>(&self, data: &'a [u8], fields: &mut Vec<&'a [u8]>) -> Option<(&'a [u8], &'a [u8], &'a [u8])> {
        let (count, rest) = header(data, b'*')?;
        let (channel, rest) = bulk(rest.strip_prefix(&*self.name)?, self.bounds.channel_bytes)?;
        let (count, mut room) = (count.checked_sub(self.args)?, self.bounds.run_bytes);
        if self.options.is_empty() {
            return bulk(rest, room).filter(|_| count == 1).map(|(payload, rest)| (channel, payload, rest));
        }
        let mut rest = rest.strip_prefix(&*self.options).filter(|_| count % 2 == 0 && count <= self.bounds.fields)?;
        fields.clear();
        for _ in 0..count {
            let (field, behind) = bulk(rest, room)?;
            fields.push(field);
            (rest, room) = (behind, room - field.len());
        }
        Some((channel, fields.last()?, rest))
    }

    /// `like`, with this channel, and with `value` as its field number `at`.
    fn noun<'py>(&self, channel: &[u8], at: usize, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (py, like) = (value.py(), self.like.bind(value.py()));
        let fields = like.iter().enumerate().map(|(place, field)| match place {
            0 => PyBytes::new(py, channel).into_any(),
            _ if place == at => value.clone(),
            _ => field,
        });
        noun(&like.get_type(), PyTuple::new(py, fields)?)
    }
}

#[pymethods]
impl PublishModel {
    #[new]
    fn new(like: Bound<'_, PyTuple>, name: &[u8], options: &Bound<'_, PyTuple>, bounds: Bounds) -> PyResult<Self> {
        let sent = |args: &[&[u8]]| {
            let mut out = Vec::new();
            args.iter().for_each(|arg| write_bulk(&mut out, arg));
            out
        };
        let (makes_runs, args) = (like.hasattr("payloads")?, 2 + options.len());
        let (name, options) = (sent(&[name]), sent(&slices_of(options)?));
        Ok(PublishModel { like: like.unbind(), makes_runs, name, options, args, bounds })
    }

    fn read<'py>(
        &self,
        data: &[u8],
        at: usize,
        nouns: &Bound<'py, PyList>,
        open: Option<usize>,
    ) -> PyResult<(usize, usize)> {
        let (py, bounds) = (nouns.py(), &self.bounds);
        let data = data.get(at..).unwrap_or_default();
        let last = open.filter(|_| self.makes_runs).map(|_| nouns.as_any().get_item(-1)).transpose()?;
        let mut run: Option<(&[u8], Bound<'py, PyList>)> = None;
        if let Some(last) = &last {
            let channel = last.cast::<PyTuple>()?.get_borrowed_item(0)?.extract()?;
            run = Some((channel, last.get_item(PAYLOADS_AT)?.cast_into()?));
        }
        let (mut left, mut size, mut fields, mut body) = (data, open.unwrap_or(0), Vec::new(), Vec::new());
        while let Some((channel, value, rest)) = self.command(left, &mut fields) {
            let payload = if fields.is_empty() { value } else { encode_fields(&mut body, &fields)? };
            let fits = size + payload.len() <= bounds.run_bytes;
            match &run {
                Some((name, payloads)) if fits && payloads.len() < bounds.run_messages && *name == channel => {
                    payloads.append(PyBytes::new(py, payload))?;
                }
                _ if channel.starts_with(bounds.reserved.as_bytes(py)) => break,
                _ if nouns.len() >= bounds.nouns || payload.len() > bounds.run_bytes => break,
                _ if self.makes_runs => {
                    let payloads = list_of(py, &[payload])?;
                    nouns.append(self.noun(channel, PAYLOADS_AT, &payloads)?)?;
                    (run, size) = (Some((channel, payloads)), 0);
                }
                _ => nouns.append(self.noun(channel, BODY_AT, &PyBytes::new(py, payload))?)?,
            }
            (left, size) = (rest, size + payload.len());
        }
        Ok((at + data.len() - left.len(), size))
    }
}
