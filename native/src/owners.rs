//! The Python class `Owners`: finds the owner of a channel or key by the longest prefix of its name.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

/// As in commands/databases.py: the stored name of a key in another database is this, two digits, a colon and the key.
const OTHERS: &[u8] = b"__riverbus__:db";
const DATABASE_BYTES: usize = OTHERS.len() + 3;

struct Prefix {
    bytes: Box<[u8]>,
    owner: usize,
    /// The index of the longest other prefix with which this one begins.
    parent: Option<usize>,
}

#[pyclass(frozen, module = "riverbus._native")]
#[derive(Default)]
pub struct Owners {
    sorted: Vec<Prefix>,
}

#[pymethods]
impl Owners {
    #[new]
    fn new(mut prefixes: Vec<(PyBackedBytes, usize)>) -> Owners {
        prefixes.sort();
        let mut owners = Owners::default();
        for (bytes, owner) in prefixes {
            let parent = owners.longest(&bytes, owners.sorted.len());
            owners.sorted.push(Prefix { bytes: bytes[..].into(), owner, parent });
        }
        owners
    }

    /// Returns the owner's number, or 0 if no prefix matches.
    pub fn find(&self, name: &[u8]) -> usize {
        if self.sorted.is_empty() {
            return 0;
        }
        let name = name.get(DATABASE_BYTES..).filter(|_| name.starts_with(OTHERS)).unwrap_or(name);
        let end = self.sorted.partition_point(|prefix| *prefix.bytes <= *name);
        self.longest(name, end).map_or(0, |at| self.sorted[at].owner)
    }
}

impl Owners {
    /// Every prefix of `name` is also a prefix of its predecessor in the order, which is at `end - 1`.
    fn longest(&self, name: &[u8], end: usize) -> Option<usize> {
        std::iter::successors(end.checked_sub(1), |&at| self.sorted[at].parent)
            .find(|&at| name.starts_with(&self.sorted[at].bytes))
    }
}
