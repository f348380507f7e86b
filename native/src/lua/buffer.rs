//! The one place where a machine builds strings. It counts as the script's memory, and an error leaks nothing of it.
//!
//! Its user must not run Lua code, not even a metamethod: that could use the buffer too.

use std::cell::Cell;
use std::ptr::null_mut;
use std::{fmt, io, slice};

use super::host::{allocate, host, luai_copy, work};

#[derive(Default)]
pub struct Buffer {
    start: Cell<*mut u8>,
    length: Cell<usize>,
    capacity: Cell<usize>,
}

/// The running machine's buffer, emptied.
pub fn empty() -> &'static Buffer {
    let buffer = &host().buffer;
    buffer.length.set(0);
    buffer
}

impl Buffer {
    pub fn reserve(&self, bytes: usize) {
        let (needed, old) = (self.length.get().saturating_add(bytes), self.capacity.get());
        if needed > old {
            let new = needed.max(old + old / 4).saturating_add(1024);
            // SAFETY: `start` is null, or has `old` bytes of this heap.
            self.start.set(unsafe { allocate(null_mut(), self.start.get(), old, new) });
            self.capacity.set(new);
        }
    }

    pub fn add(&self, bytes: &[u8]) {
        work(5);
        self.reserve(bytes.len());
        // SAFETY: there is room for them.
        unsafe { luai_copy(self.start.get().wrapping_add(self.length.get()), bytes.as_ptr(), bytes.len()) };
        self.length.set(self.length.get() + bytes.len());
    }

    pub fn add_integer(&self, number: impl itoa::Integer) {
        self.add(itoa::Buffer::new().format(number).as_bytes());
    }

    pub fn add_formatted(&self, text: fmt::Arguments) {
        let _ = io::Write::write_fmt(&mut &*self, text);
    }

    /// Valid until something is added.
    pub fn bytes(&self) -> &[u8] {
        match self.length.get() {
            0 => &[],
            // SAFETY: so many bytes have been written.
            length => unsafe { slice::from_raw_parts(self.start.get(), length) },
        }
    }
}

/// It never fails.
impl io::Write for &Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How many bytes at the start of `text` pass the test. It counts its steps.
pub fn span(text: &[u8], test: impl Fn(u8) -> bool) -> usize {
    let mut length = 0;
    for piece in text.chunks(4096) {
        let found = piece.iter().position(|byte| !test(*byte));
        work(2 + found.unwrap_or(piece.len()));
        match found {
            Some(at) => return length + at,
            None => length += piece.len(),
        }
    }
    length
}

/// What C sees of a string. Redis reads formats, statuses and errors so.
pub fn until_nul(text: &[u8]) -> &[u8] {
    &text[..span(text, |byte| byte != 0)]
}
