//! What the two stacks of a machine share, and the switch between them.
//!
//! Lua's hash tables count steps where no `lua_State` is at hand. So the counter and the running host are global, and
//! the GIL guards them: a machine never releases it, and never runs Python code.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr::{self, null};

use corosensei::Yielder;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::buffer::Buffer;
use super::heap::Heap;

/// Only the used part takes memory. Beyond `RECURSION_BYTES`, there may be Lua's 225 nested C calls of 9 KiB each.
pub const STACK_BYTES: usize = 5 << 20;
/// For patterns, replies, JSON and MessagePack.
const RECURSION_BYTES: usize = 2 << 20;

unsafe extern "C" {
    static mut luai_steps: i64;
    pub fn luai_copy(to: *mut u8, from: *const u8, size: usize) -> *mut u8;
}

static mut RUNNING: *const Host = null();

/// `_Limits` in core/sessions/lua.py.
#[derive(FromPyObject)]
pub struct Limits {
    slice_us: i64,
    small_bytes: usize,
    memory_bytes: usize,
    pub command_bytes: usize,
    pub error_bytes: usize,
}

/// Why a machine has stopped. lua.pyi explains them.
#[derive(Clone, Copy, PartialEq)]
pub enum Event {
    Calls,
    Checks,
    Returned,
    Failed,
    Paused,
    Grows,
    NoMemory,
    TooLarge,
}

impl Event {
    pub fn name(self) -> &'static str {
        ["calls", "checks", "returned", "failed", "paused", "grows", "no memory", "too large"][self as usize]
    }
}

#[derive(Clone, Copy, Default)]
pub struct Job {
    pub text: &'static [u8],
    pub digest: &'static [u8],
    /// With a name, the text is a library, and this function of it is called.
    pub function: Option<&'static [u8]>,
    /// KEYS and ARGV, as tuples of bytes. Without them, the script is only compiled.
    pub inputs: Option<[*mut ffi::PyObject; 2]>,
    /// The client's protocol.
    pub is_resp3: bool,
}

/// The reply to a command.
#[derive(Clone, Copy)]
pub enum Answer {
    Integer(i64),
    String(&'static [u8]),
    Encoded(&'static [u8]),
}

pub struct Host {
    pub limits: Limits,
    pub job: Cell<Job>,
    pub answer: Cell<Answer>,
    /// The command that the script calls or checks. Its strings stay on Lua's stack until the answer comes.
    pub words: RefCell<Vec<&'static [u8]>>,
    /// The script's encoded reply, or the text of its error.
    pub result: Cell<Option<Py<PyBytes>>>,
    pub buffer: Buffer,
    /// Set by `redis.setresp`.
    pub is_resp3: Cell<bool>,
    pub random: Cell<u64>,
    heap: RefCell<Heap>,
    /// Python hears when the heap would grow beyond this.
    allowed_bytes: Cell<usize>,
    yielder: Cell<*const Yielder<(), Event>>,
    stack_start: Cell<usize>,
}

/// Only for code on a machine's stack.
#[inline(always)]
pub fn host() -> &'static Host {
    // SAFETY: such code runs only within `Host::enter`.
    unsafe { &*RUNNING }
}

/// Counts steps, and may pause.
#[inline(always)]
pub fn work(steps: usize) {
    // SAFETY: the GIL is held.
    unsafe {
        luai_steps -= steps as i64;
        if luai_steps < 0 {
            luai_pause();
        }
    }
}

/// Must a recursion stop here?
pub fn is_deep() -> bool {
    let here = 0u8;
    host().stack_start.get().saturating_sub(ptr::from_ref(&here) as usize) > RECURSION_BYTES
}

impl Host {
    pub fn new(limits: Limits) -> Self {
        Host {
            limits,
            job: Cell::default(),
            answer: Cell::new(Answer::Integer(0)),
            words: RefCell::default(),
            result: Cell::default(),
            buffer: Buffer::default(),
            is_resp3: Cell::default(),
            random: Cell::default(),
            heap: RefCell::new(Heap::new()),
            allowed_bytes: Cell::default(),
            yielder: Cell::new(null()),
            stack_start: Cell::default(),
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.heap.borrow().bytes
    }

    pub fn assign(&self, job: Job, seed: u64) {
        self.job.set(job);
        self.random.set(seed);
        self.is_resp3.set(false);
        self.allowed_bytes.set(self.limits.small_bytes);
    }

    /// Gives `resume` a slice. Returns its result, and the steps that it took.
    pub fn enter<T>(&self, _: Python<'_>, resume: impl FnOnce() -> T) -> (T, i64) {
        let slice = self.limits.slice_us * 1000;
        // SAFETY: the GIL is held.
        unsafe {
            (RUNNING, luai_steps) = (self, slice);
            (resume(), slice - luai_steps)
        }
    }

    // --- on the machine's stack ---

    pub fn begin(&self, yielder: &Yielder<(), Event>) {
        let here = 0u8;
        self.yielder.set(yielder);
        self.stack_start.set(ptr::from_ref(&here) as usize);
    }

    pub fn suspend(&self, event: Event) {
        // SAFETY: the yielder lives as long as the stack that this runs on.
        unsafe { (*self.yielder.get()).suspend(event) }
    }

    pub fn abort(&self, event: Event) -> ! {
        loop {
            self.suspend(event);
        }
    }

    /// Sets `result` to a copy. A long one is filled over several slices.
    pub fn send(&self, data: &[u8]) {
        work(40);
        // SAFETY: the GIL is held. To allocate bytes runs no Python code, and nobody sees them before they are filled.
        unsafe {
            let object = ffi::PyBytes_FromStringAndSize(null(), data.len() as isize);
            if object.is_null() {
                ffi::PyErr_Clear();
                self.abort(Event::NoMemory);
            }
            let owned = Bound::from_owned_ptr(Python::assume_attached(), object).cast_into_unchecked().unbind();
            self.result.set(Some(owned));
            luai_copy(ffi::PyBytes_AsString(object).cast(), data.as_ptr(), data.len());
        }
    }

    fn make_room(&self, bytes: usize) {
        let needed = self.memory_bytes().saturating_add(bytes);
        if needed > self.limits.memory_bytes {
            self.abort(Event::NoMemory);
        }
        if needed > self.allowed_bytes.get() {
            self.allowed_bytes.set(usize::MAX);
            self.suspend(Event::Grows);
        }
    }
}

/// The `lua_Alloc`. It never fails: without memory, the script is aborted.
pub unsafe extern "C" fn allocate(_: *mut c_void, block: *mut u8, old: usize, new: usize) -> *mut u8 {
    unsafe {
        let host = host();
        if new > old {
            host.make_room(new - old);
        }
        let moved = host.heap.borrow_mut().resize(block, old, new);
        if moved.is_null() && new > 0 {
            host.abort(Event::NoMemory);
        }
        work(15 + old / 8);
        moved
    }
}

#[unsafe(no_mangle)]
extern "C" fn luai_pause() {
    host().suspend(Event::Paused);
}

#[unsafe(no_mangle)]
extern "C" fn luai_is_deep() -> c_int {
    is_deep().into()
}

/// The size at which the collector begins its next cycle: twice what is alive, but at most a third of the way to the limit.
#[unsafe(no_mangle)]
extern "C" fn luai_threshold(live_bytes: usize) -> usize {
    live_bytes + live_bytes.min(host().limits.memory_bytes.saturating_sub(live_bytes) / 3)
}
