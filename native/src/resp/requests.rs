//! Turns a connection's input into commands. Consecutive publishes to one channel become one `Publish`.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use super::framing::{Framer, Limits, Request, Stop};
use super::templates::{list_of, publish, Parsed, Parts, Templates, PAYLOADS_AT};
use crate::payloads::slices_of;

pyo3::create_exception!(riverbus._native, ProtocolError, PyException);

/// One connection's bytes that are not commands yet.
#[pyclass(subclass, module = "riverbus._native")]
#[derive(Default)]
pub struct RequestBuffer {
    held: Vec<u8>,
    framer: Framer,
    #[pyo3(get)]
    has_more: bool,
    #[pyo3(get)]
    is_broken: bool,
}

#[pymethods]
impl RequestBuffer {
    #[new]
    #[pyo3(signature = (**_of_subclass))]
    fn new(_of_subclass: Option<&Bound<'_, PyAny>>) -> Self {
        Self::default()
    }

    #[getter]
    fn held_bytes(&self) -> usize {
        self.held.len()
    }

    fn hold(&mut self, data: &[u8]) {
        if !self.is_broken && !data.is_empty() {
            self.held.extend(data);
            self.has_more = true;
        }
    }
}

/// The last command, while it is a `Publish` that may take more payloads.
struct Run<'py> {
    template: Bound<'py, PyTuple>,
    channel: Bound<'py, PyBytes>,
    payloads: Bound<'py, PyList>,
    bytes: usize,
}

/// The commands of one call.
struct Batch<'a, 'py> {
    reader: &'a RequestReader,
    commands: &'a Bound<'py, PyList>,
    /// How many more it may take. An empty request counts too.
    room: usize,
    run: Option<Run<'py>>,
    parts: Parts,
}

impl<'py> Batch<'_, 'py> {
    /// Consumes requests of `data`. True if it stopped at a limit of the call.
    fn read(&mut self, framer: &mut Framer, data: &mut &[u8]) -> PyResult<bool> {
        let (py, reader, size, mut args) = (self.commands.py(), self.reader, data.len(), Vec::with_capacity(16));
        while !data.is_empty() {
            if self.room == 0 || size - data.len() >= reader.limits.call_bytes {
                return Ok(true);
            }
            match framer.next(data, &mut args, &reader.limits) {
                Ok(Request::Array) => self.parse(&args)?,
                Ok(Request::Inline(line)) => self.parse(&slices_of(reader.split.bind(py).call1((line,))?.cast()?)?)?,
                Ok(Request::TooLarge(reason)) => self.push(&reader.refuse.bind(py).call1((reason,))?)?,
                Err(Stop::Incomplete) => break,
                Err(Stop::Malformed(reason)) => return Err(ProtocolError::new_err(reason)),
            }
        }
        Ok(false)
    }

    fn parse(&mut self, args: &[&[u8]]) -> PyResult<()> {
        if args.is_empty() {
            self.room -= 1;
            return Ok(());
        }
        let (py, limits) = (self.commands.py(), &self.reader.limits);
        let parser = self.reader.parser.bind(py);
        let Ok(templates) = parser.cast_exact::<Templates>() else {
            return self.push(&parser.call1((list_of(py, args)?,))?);
        };
        let template = match templates.get().find(py, args, &mut self.parts)? {
            Parsed::Command(command) => return self.push(&command),
            Parsed::Publish(template) => template,
        };
        let payload = self.parts.value(py, args, 1)?;
        let bytes = payload.len()?;
        if let Some(run) = self.run.as_mut().filter(|run| run.template.is(&template) && run.channel == *args[1]) {
            if run.payloads.len() < limits.run_messages && run.bytes + bytes <= limits.run_bytes {
                run.bytes += bytes;
                return run.payloads.append(payload);
            }
        }
        let channel = PyBytes::new(py, args[1]);
        let command = publish(&template, &channel, &payload)?;
        self.push(&command)?;
        self.run = Some(Run { template, channel, payloads: command.get_item(PAYLOADS_AT)?.cast_into()?, bytes });
        Ok(())
    }

    fn push(&mut self, command: &Bound<'py, PyAny>) -> PyResult<()> {
        let is_last = self.reader.stop_after.iter().any(|class| command.get_type().is(class));
        self.room = if is_last { 0 } else { self.room - 1 };
        self.run = None;
        self.commands.append(command)
    }
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct RequestReader {
    limits: Limits,
    parser: Py<PyAny>,
    split: Py<PyAny>,
    refuse: Py<PyAny>,
    stop_after: Vec<Py<PyAny>>,
}

#[pymethods]
impl RequestReader {
    #[new]
    fn new(limits: Limits, parser: Py<PyAny>, split: Py<PyAny>, refuse: Py<PyAny>, stop_after: Vec<Py<PyAny>>) -> Self {
        RequestReader { limits, parser, split, refuse, stop_after }
    }

    fn read(&self, buffer: &mut RequestBuffer, data: &[u8], commands: &Bound<'_, PyList>) -> PyResult<()> {
        if buffer.is_broken {
            return Ok(());
        }
        let (mut held, mut rest) = (std::mem::take(&mut buffer.held), data);
        if !held.is_empty() {
            held.extend(data);
            rest = &held;
        }
        let room = self.limits.call_commands;
        let mut batch = Batch { reader: self, commands, room, run: None, parts: Parts::default() };
        let outcome = batch.read(&mut buffer.framer, &mut rest);
        (buffer.has_more, buffer.is_broken) = (matches!(outcome, Ok(true)), outcome.is_err());
        outcome?;
        buffer.held = if rest.len() == held.len() { held } else { rest.to_vec() };
        Ok(())
    }
}
