//! Loops over the arguments of RESP requests, for wire/redis/. Each takes only what is complete and in its usual form,
//! and stops before anything else. Python reads that, and words the errors.

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple, PyType};

use crate::nouns::noun;
use crate::payloads::with_last_value;

const CRLF: &[u8] = b"\r\n";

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

/// Reads publishes that differ only in their channels and payloads. Those in a row to one channel become one noun.
#[pyclass(frozen, module = "riverbus._native")]
pub struct PublishModel {
    before: Vec<u8>,
    between: Vec<u8>,
    fields: Option<Vec<u8>>,
    class: Py<PyType>,
    kind: Py<PyAny>,
    style: Py<PyAny>,
    bounds: Bounds,
}

#[derive(FromPyObject)]
struct Bounds {
    reserved: Py<PyBytes>,
    channel_bytes: usize,
    run_messages: usize,
    run_bytes: usize,
    nouns: usize,
}

impl PublishModel {
    /// The channel and the last argument of the command at the start of `data`, and what follows it.
    fn command<'a>(&self, data: &'a [u8]) -> Option<(&'a [u8], &'a [u8], &'a [u8])> {
        let (channel, rest) = bulk(data.strip_prefix(&*self.before)?, self.bounds.channel_bytes)?;
        // To compare with an empty slice, whose address is not mapped, takes some processors 100 ns.
        let rest = if self.between.is_empty() { rest } else { rest.strip_prefix(&*self.between)? };
        let (value, rest) = bulk(rest, self.bounds.run_bytes)?;
        Some((channel, value, rest))
    }
}

#[pymethods]
impl PublishModel {
    #[new]
    fn new(
        like: &Bound<'_, PyAny>,
        before: &[u8],
        between: &[u8],
        fields: Option<&[u8]>,
        bounds: Bounds,
    ) -> PyResult<Self> {
        let (class, kind, style) = (like.get_type().unbind(), like.get_item(1)?.unbind(), like.get_item(3)?.unbind());
        let (before, between, fields) = (before.into(), between.into(), fields.map(Vec::from));
        Ok(PublishModel { before, between, fields, class, kind, style, bounds })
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
        let last = open.map(|_| nouns.as_any().get_item(-1)).transpose()?;
        let mut run: Option<(&[u8], Bound<'py, PyList>)> = None;
        if let Some(last) = &last {
            run = Some((last.cast::<PyTuple>()?.get_borrowed_item(0)?.extract()?, last.get_item(2)?.cast_into()?));
        }
        let (mut left, mut size, mut body) = (data, open.unwrap_or(0), Vec::new());
        while let Some((channel, value, rest)) = self.command(left) {
            let payload = self.fields.as_ref().map_or(Ok(value), |fields| with_last_value(&mut body, fields, value))?;
            let fits = size + payload.len() <= bounds.run_bytes;
            match &run {
                Some((name, payloads)) if fits && payloads.len() < bounds.run_messages && *name == channel => {
                    payloads.append(PyBytes::new(py, payload))?;
                }
                _ if channel.starts_with(bounds.reserved.as_bytes(py)) => break,
                _ if nouns.len() >= bounds.nouns || payload.len() > bounds.run_bytes => break,
                _ => {
                    let (name, payloads) = (PyBytes::new(py, channel), list_of(py, &[payload])?);
                    nouns.append(noun(self.class.bind(py), (&name, &self.kind, &payloads, &self.style))?)?;
                    (run, size) = (Some((channel, payloads)), 0);
                }
            }
            (left, size) = (rest, size + payload.len());
        }
        Ok((at + data.len() - left.len(), size))
    }
}
