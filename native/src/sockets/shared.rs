//! The Python class `SharedOutput`: stores identical pieces of unsent output once, and counts their memory once.
//!
//! When many clients are sent the same large message, each socket keeps a reference to the part that its client has not
//! read. Pieces are matched by content, because some clients get an equal copy of the bytes, for example from the
//! history. A piece counts as its holder's own memory until a second holder appears. From then on, the piece counts in
//! the total of `SharedOutput`, until its last holder drops it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

/// The same bytes, not copied.
pub fn borrowed(data: Bound<'_, PyBytes>) -> Bytes {
    Bytes::from_owner(PyBackedBytes::from(data))
}

/// Both have the length of the piece. The address saves reading a piece that is the very same object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key {
    Address(usize, usize),
    Checksum(u32, usize),
}

#[derive(Default)]
struct Index {
    /// A key has one piece. If different pieces have the same checksum, only the newest is found by its content.
    pieces: Mutex<HashMap<Key, Weak<Stored>>>,
    total: AtomicUsize,
}

impl Index {
    fn pieces(&self) -> MutexGuard<'_, HashMap<Key, Weak<Stored>>> {
        self.pieces.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, key: Key) -> Option<Arc<Stored>> {
        self.pieces().get(&key)?.upgrade()
    }
}

struct Stored {
    data: Bytes,
    keys: [Key; 2],
    is_shared: AtomicBool,
    index: Arc<Index>,
}

impl Drop for Stored {
    fn drop(&mut self) {
        if *self.is_shared.get_mut() {
            self.index.total.fetch_sub(self.data.len(), Relaxed);
        }
        let mut pieces = self.index.pieces();
        for key in &self.keys {
            if pieces.get(key).is_some_and(|piece| piece.strong_count() == 0) {
                pieces.remove(key);
            }
        }
    }
}

/// One holder's reference to a stored piece.
#[pyclass(frozen, module = "riverbus._native")]
pub struct HeldOutput(Arc<Stored>);

impl HeldOutput {
    pub fn data(&self) -> &Bytes {
        &self.0.data
    }
}

#[pymethods]
impl HeldOutput {
    #[getter]
    pub fn is_shared(&self) -> bool {
        self.0.is_shared.load(Relaxed)
    }

    fn __len__(&self) -> usize {
        self.data().len()
    }

    fn __bytes__<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, self.data())
    }
}

#[pyclass(frozen, module = "riverbus._native")]
#[derive(Clone, Default)]
pub struct SharedOutput(Arc<Index>);

impl SharedOutput {
    /// Returns a reference to a stored piece with the same content, or else stores this piece.
    pub fn store(&self, data: Bytes) -> HeldOutput {
        let (index, address) = (&self.0, Key::Address(data.as_ptr().addr(), data.len()));
        if let Some(same) = index.find(address) {
            return self.share(same);
        }
        let checksum = Key::Checksum(crc32fast::hash(&data), data.len());
        if let Some(equal) = index.find(checksum).filter(|stored| stored.data == data) {
            return self.share(equal);
        }
        let stored =
            Arc::new(Stored { data, keys: [address, checksum], is_shared: false.into(), index: index.clone() });
        index.pieces().extend(stored.keys.map(|key| (key, Arc::downgrade(&stored))));
        HeldOutput(stored)
    }

    fn share(&self, stored: Arc<Stored>) -> HeldOutput {
        if !stored.is_shared.swap(true, Relaxed) {
            self.0.total.fetch_add(stored.data.len(), Relaxed);
        }
        HeldOutput(stored)
    }
}

#[pymethods]
impl SharedOutput {
    #[new]
    fn new() -> Self {
        SharedOutput::default()
    }

    #[getter]
    fn bytes(&self) -> usize {
        self.0.total.load(Relaxed)
    }

    fn hold(&self, data: Bound<'_, PyBytes>) -> HeldOutput {
        self.store(borrowed(data))
    }
}
