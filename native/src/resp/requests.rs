//! Turns a connection's input into commands. Consecutive publishes to one channel become one `Publish`.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple, PyType};

use super::framing::{Framer, Limits, Request, Stop};
use super::templates::{Parsed, Parts, Templates, list_of, publish};
use crate::errors::caught;
use crate::payloads::slices_of;
use crate::values::named_tuple;

/// The data of a publish is its channel, and then its payload.
const PAYLOAD: usize = 1;

pyo3::create_exception!(riverbus._native, ProtocolError, PyException);

/// How to read the requests of connections in one state: `_Mode` in wire/redis/protocol.py.
#[derive(FromPyObject)]
struct Mode {
    limits: Limits,
    parse: Py<PyAny>,
    split: Py<PyAny>,
    too_large: Py<PyAny>,
    malformed: Py<PyAny>,
    stop_after: Vec<Py<PyAny>>,
    /// A pair of arguments and command, which wraps all that the templates make but publishes.
    wrapper: Option<Py<PyType>>,
}

#[pyclass(frozen, module = "riverbus._native")]
pub struct ReadModes {
    unauthenticated: Mode,
    normal: Mode,
    traced: Mode,
}

#[pymethods]
impl ReadModes {
    #[new]
    fn new(unauthenticated: Mode, normal: Mode, traced: Mode) -> Self {
        ReadModes { unauthenticated, normal, traced }
    }
}

#[pyclass(subclass, module = "riverbus._native")]
pub struct RequestReader {
    modes: Py<ReadModes>,
    /// Bytes that are not commands yet.
    held: Vec<u8>,
    framer: Framer,
    #[pyo3(get, set)]
    authenticated: bool,
    #[pyo3(get, set)]
    is_traced: bool,
    #[pyo3(get)]
    has_more: bool,
    #[pyo3(get)]
    is_broken: bool,
}

#[pymethods]
impl RequestReader {
    #[new]
    fn new(modes: Py<ReadModes>, authenticated: bool) -> Self {
        let (held, framer) = Default::default();
        RequestReader { modes, held, framer, authenticated, is_traced: false, has_more: false, is_broken: false }
    }

    fn receive_data<'py>(&mut self, py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyList>> {
        let commands = PyList::empty(py);
        if self.is_broken {
            return Ok(commands);
        }
        let mode = match (self.authenticated, self.is_traced) {
            (false, _) => &self.modes.get().unauthenticated,
            (true, false) => &self.modes.get().normal,
            (true, true) => &self.modes.get().traced,
        };
        let (mut held, mut rest) = (std::mem::take(&mut self.held), data);
        if !held.is_empty() {
            held.extend(data);
            rest = &held;
        }
        let room = mode.limits.call_commands;
        let mut batch = Batch { mode, commands: &commands, room, run: None, parts: Parts::default() };
        // A panic concerns only this connection, which ends as after bad input.
        let outcome = caught(|| batch.read(&mut self.framer, &mut rest))
            .unwrap_or_else(|panic| Err(ProtocolError::new_err(format!("internal error: {panic:?}"))));
        (self.has_more, self.is_broken) = (matches!(outcome, Ok(true)), outcome.is_err());
        match outcome {
            Ok(_) => self.held = if rest.len() == held.len() { held } else { rest.to_vec() },
            Err(error) if error.is_instance_of::<ProtocolError>(py) => {
                commands.append(mode.malformed.call1(py, (error.value(py).str()?,))?)?;
            }
            Err(error) => return Err(error),
        }
        Ok(commands)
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
struct Run<'a, 'py> {
    template: Bound<'py, PyTuple>,
    channel: Bound<'py, PyBytes>,
    payloads: Bound<'py, PyList>,
    bytes: usize,
    /// The last request up to its payload. One that begins alike has the same template and the same parts.
    head: Option<&'a [u8]>,
}

impl<'py> Run<'_, 'py> {
    #[inline(always)]
    fn has_room(&self, bytes: usize, limits: &Limits) -> bool {
        self.payloads.len() < limits.run_messages && self.bytes + bytes <= limits.run_bytes
    }

    #[inline(always)]
    fn add(&mut self, payload: &[u8]) -> PyResult<()> {
        self.bytes += payload.len();
        self.payloads.append(PyBytes::new(self.payloads.py(), payload))
    }
}

/// The commands of one call.
struct Batch<'a, 'py> {
    mode: &'a Mode,
    commands: &'a Bound<'py, PyList>,
    /// How many more it may take. An empty request counts too.
    room: usize,
    run: Option<Run<'a, 'py>>,
    parts: Parts,
}

impl<'a, 'py> Batch<'a, 'py> {
    /// Consumes requests of `data`. True if it stopped at a limit of the call.
    fn read(&mut self, framer: &mut Framer, data: &mut &'a [u8]) -> PyResult<bool> {
        let (py, mode, size, mut args) = (self.commands.py(), self.mode, data.len(), Vec::with_capacity(16));
        while !data.is_empty() {
            if self.room == 0 || size - data.len() >= mode.limits.call_bytes {
                return Ok(true);
            }
            match framer.next(data, &mut args, &mode.limits) {
                Ok(Request::Array(request)) => self.array(request, &args)?,
                Ok(Request::Inline(line)) => {
                    self.parse(&slices_of(mode.split.bind(py).call1((line,))?.cast()?)?, None)?
                }
                Ok(Request::TooLarge(reason)) => self.push(&mode.too_large.bind(py).call1((reason,))?)?,
                Err(Stop::Incomplete) => break,
                Err(Stop::Malformed(reason)) => return Err(ProtocolError::new_err(reason)),
            }
        }
        Ok(false)
    }

    #[inline(always)]
    fn array(&mut self, request: &'a [u8], args: &[&[u8]]) -> PyResult<()> {
        match self.run.as_mut().filter(|run| run.head.is_some_and(|head| request.starts_with(head))) {
            Some(run) if run.has_room(request.len(), &self.mode.limits) => run.add(self.parts.bytes(args, PAYLOAD)?),
            _ => self.parse(args, Some(request)),
        }
    }

    /// `request` are the bytes of which `args` are slices, if there are such.
    fn parse(&mut self, args: &[&[u8]], request: Option<&'a [u8]>) -> PyResult<()> {
        if args.is_empty() {
            self.room -= 1;
            return Ok(());
        }
        let (py, mode) = (self.commands.py(), self.mode);
        let Ok(templates) = mode.parse.bind(py).cast_exact::<Templates>() else {
            return self.push(&mode.parse.bind(py).call1((list_of(py, args)?,))?);
        };
        let template = match templates.get().find(py, args, &mut self.parts)? {
            Parsed::Command(command) => {
                return match &mode.wrapper {
                    Some(wrapper) => self.push(&named_tuple(wrapper.bind(py), (list_of(py, args)?, command))?),
                    None => self.push(&command),
                };
            }
            Parsed::Publish(template) => template,
        };
        let head_end = args[self.parts.start(PAYLOAD) - 1].as_ptr_range().end.addr();
        let head = request.map(|request| &request[..head_end - request.as_ptr().addr()]);
        let payload = self.parts.bytes(args, PAYLOAD)?;
        let same = self.run.as_mut().filter(|run| run.template.is(&template) && run.channel == *args[1]);
        if let Some(run) = same.filter(|run| run.has_room(payload.len(), &mode.limits)) {
            run.head = head;
            return run.add(payload);
        }
        let (channel, payloads, bytes) = (PyBytes::new(py, args[1]), list_of(py, &[payload])?, payload.len());
        self.push(publish(&template, &channel, &payloads)?.as_any())?;
        self.run = Some(Run { template, channel, payloads, bytes, head });
        Ok(())
    }

    fn push(&mut self, command: &Bound<'py, PyAny>) -> PyResult<()> {
        let is_last = self.mode.stop_after.iter().any(|class| command.get_type().is(class));
        self.room = if is_last { 0 } else { self.room - 1 };
        self.run = None;
        self.commands.append(command)
    }
}
