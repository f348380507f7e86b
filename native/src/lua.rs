//! Lua 5.1 for scripts. A `LuaMachine` is a Lua state with a heap and a stack of its own, and runs one script at a time.
//!
//! It does no I/O and reads no clock. Each call runs the script until it calls a command, ends, or has used up a slice of
//! counted steps (../lua/pacing.h). Python decides what happens then (core/sessions/lua.py). To abort a script, it drops
//! the machine: nothing is unwound, so a script can't catch that.
//!
//! Lua raises errors by `longjmp`, and a machine may be dropped while it is suspended. So **no function that runs on the
//! machine's stack owns anything that needs `drop`**, or holds a `RefCell` while it calls Lua or counts steps. Output is
//! built in the host's `Buffer`. A panic would end the process, so none of them indexes or counts unchecked.

mod api;
mod bit;
mod buffer;
mod cjson;
mod cmsgpack;
mod functions;
mod globals;
mod heap;
mod host;
mod json_decode;
mod packing;
mod redis;
mod replies;
mod script;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::resp::templates::{Parts, Templates, list_of};
use host::{Answer, Event, Host, Job, Limits};

type Value<'py> = Bound<'py, PyAny>;

#[pyclass(module = "riverbus._native")]
pub struct LuaMachine {
    coroutine: Coroutine<(), Event, ()>,
    host: Box<Host>,
    last: Event,
    /// What the host's `job` and `answer` point into. They are bytes and tuples of bytes, so they are in no cycle.
    inputs: Option<[Py<PyAny>; 4]>,
    function: Option<Py<PyBytes>>,
    answer: Option<Py<PyBytes>>,
    /// The running script's parser of commands.
    parse: Option<Py<PyAny>>,
    parts: Parts,
    /// The estimated time of the last call.
    #[pyo3(get)]
    cost_us: i64,
}

// SAFETY: it runs only under the GIL, and its suspended stack refers to nothing that belongs to a thread.
unsafe impl Send for LuaMachine {}
unsafe impl Sync for LuaMachine {}

impl Drop for LuaMachine {
    fn drop(&mut self) {
        // SAFETY: nothing on its stack needs `drop`.
        unsafe { self.coroutine.force_reset() }
    }
}

/// SAFETY: the caller keeps the object alive for as long as the slice is used.
unsafe fn view(bytes: &Bound<'_, PyBytes>) -> &'static [u8] {
    unsafe { &*std::ptr::from_ref(bytes.as_bytes()) }
}

impl LuaMachine {
    fn expect(&self, events: &[Event]) -> PyResult<()> {
        let error = || PyRuntimeError::new_err(format!("this call can't follow the event {}", self.last.name()));
        events.contains(&self.last).then_some(()).ok_or_else(error)
    }

    fn run<'py>(&mut self, py: Python<'py>) -> PyResult<Value<'py>> {
        let (result, steps) = self.host.enter(py, || self.coroutine.resume(()));
        let CoroutineResult::Yield(event) = result else { unreachable!("a machine's coroutine must never return") };
        (self.last, self.cost_us) = (event, steps / 1000 + 1);
        if matches!(event, Event::Paused | Event::Grows | Event::NoMemory | Event::TooLarge) {
            return Ok((event.name(), PyList::empty(py)).into_pyobject(py)?.into_any());
        }
        self.answer = None;
        let words = match event {
            Event::Calls => return self.command(py),
            Event::Checks => list_of(py, &self.host.words.take())?,
            _ => {
                self.inputs = None;
                self.parts = Parts::default(); // it may hold a large entry of a stream
                PyList::new(py, self.host.result.take())?
            }
        };
        Ok((event.name(), words).into_pyobject(py)?.into_any())
    }

    /// Parses the command that the script calls. `Templates` reads its strings where Lua has them.
    fn command<'py>(&mut self, py: Python<'py>) -> PyResult<Value<'py>> {
        let parse = self.parse.as_ref().expect("a script has started").bind(py);
        let mut words = self.host.words.borrow_mut();
        let command = match parse.cast_exact::<Templates>() {
            Ok(templates) => templates.get().command(py, &words, &mut self.parts),
            Err(_) => list_of(py, &words).and_then(|words| parse.call1((words,))),
        };
        words.clear();
        command
    }
}

#[pymethods]
impl LuaMachine {
    #[new]
    fn new(limits: Limits) -> PyResult<Self> {
        let stack = DefaultStack::new(host::STACK_BYTES)?;
        let coroutine = Coroutine::with_stack(stack, |yielder, ()| {
            host::host().begin(yielder);
            script::serve()
        });
        let host = Box::new(Host::new(limits));
        Ok(LuaMachine {
            coroutine,
            host,
            last: Event::Returned,
            inputs: None,
            function: None,
            answer: None,
            parse: None,
            parts: Parts::default(),
            cost_us: 0,
        })
    }

    #[getter]
    fn memory_bytes(&self) -> usize {
        self.host.memory_bytes()
    }

    #[getter]
    fn is_resp3(&self) -> bool {
        self.host.is_resp3.get()
    }

    #[allow(clippy::too_many_arguments)]
    #[pyo3(signature = (text, digest, keys, arguments, protocol, seed, parse, function=None))]
    fn start<'py>(
        &mut self,
        text: Bound<'py, PyBytes>,
        digest: Bound<'py, PyBytes>,
        keys: Option<Bound<'py, PyTuple>>,
        arguments: Bound<'py, PyTuple>,
        protocol: u8,
        seed: u64,
        parse: Py<PyAny>,
        function: Option<Bound<'py, PyBytes>>,
    ) -> PyResult<Value<'py>> {
        self.expect(&[Event::Returned, Event::Failed])?;
        let (py, is_run) = (text.py(), keys.is_some());
        let keys = keys.unwrap_or_else(|| PyTuple::empty(py));
        for item in keys.iter_borrowed().chain(arguments.iter_borrowed()) {
            item.cast::<PyBytes>()?;
        }
        let inputs = is_run.then_some([keys.as_ptr(), arguments.as_ptr()]);
        // SAFETY: `self.inputs` and `self.function` keep them until the script has ended.
        let job = unsafe {
            Job {
                text: view(&text),
                digest: view(&digest),
                function: function.as_ref().map(|name| view(name)),
                inputs,
                is_resp3: protocol == 3,
            }
        };
        self.host.assign(job, seed);
        self.parse = Some(parse);
        self.function = function.map(Bound::unbind);
        self.inputs =
            Some([text.into_any(), digest.into_any(), keys.into_any(), arguments.into_any()].map(Bound::unbind));
        self.run(py)
    }

    fn answer<'py>(&mut self, reply: Value<'py>, encoders: &Bound<'py, PyTuple>) -> PyResult<Value<'py>> {
        self.expect(&[Event::Calls, Event::Checks])?;
        let py = reply.py();
        if let Some(number) = reply.is_exact_instance_of::<pyo3::types::PyInt>().then(|| reply.extract().ok()).flatten()
        {
            self.host.answer.set(Answer::Integer(number));
            return self.run(py);
        }
        let is_string = reply.is_exact_instance_of::<PyBytes>();
        let data =
            if is_string { reply } else { encoders.get_item(self.host.is_resp3.get().into())?.call1((reply,))? };
        let data = data.cast_into::<PyBytes>()?;
        // SAFETY: `self.answer` keeps it until the script has read it.
        let bytes = unsafe { view(&data) };
        self.host.answer.set(if is_string { Answer::String(bytes) } else { Answer::Encoded(bytes) });
        self.answer = Some(data.unbind());
        self.run(py)
    }

    fn resume<'py>(&mut self, py: Python<'py>) -> PyResult<Value<'py>> {
        self.expect(&[Event::Paused, Event::Grows])?;
        self.run(py)
    }
}

pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<LuaMachine>()
}
