//! The containers of hashes, sets and sorted sets (table.rs), and of lists (deque.rs). See decision 38.
//!
//! They are persistent: a copy shares its structure with the original, and a write copies one path. All that Python can
//! see (order, cursors, `memory`, `digest`) follows from the elements and the encoding, never from the shape of a tree.
//! So a replica that was restored from a snapshot behaves like the others. To change any of it needs a new level.

pub mod deque;
mod indexed;
mod packed;
mod ranked;
pub mod reclaim;
mod rope;
pub mod table;

use std::hash::Hasher;
use std::ops::Range;

use siphasher::sip::SipHasher13;

/// A name and its value. A set's values are empty, and a sorted set's are the bytes of a score.
type Pair<'a> = (&'a [u8], &'a [u8]);

/// A digest covers the length of a string and so many of its bytes, so that removing a large string is cheap.
const DIGESTED_BYTES: usize = 256;

/// Sums over the elements of a container.
#[derive(Clone, Copy, Default)]
struct Totals {
    size: usize,
    digest: u32,
}

impl Totals {
    fn add(&mut self, pair: Pair) {
        self.size += pair.0.len() + pair.1.len();
        self.digest = self.digest.wrapping_add(digest_of(pair));
    }

    #[inline(always)]
    fn include(&mut self, other: Totals) {
        self.size += other.size;
        self.digest = self.digest.wrapping_add(other.digest);
    }

    fn subtract(&mut self, pair: Pair) {
        self.size -= pair.0.len() + pair.1.len();
        self.digest = self.digest.wrapping_sub(digest_of(pair));
    }
}

fn digest_of((name, value): Pair) -> u32 {
    let mut hasher = SipHasher13::new_with_keys(name.len() as u64, value.len() as u64);
    for string in [name, value] {
        hasher.write(&string[..string.len().min(DIGESTED_BYTES)]);
    }
    hasher.finish() as u32
}

fn clipped(start: usize, stop: usize, length: usize) -> Range<usize> {
    let start = start.min(length);
    start..stop.clamp(start, length)
}

/// How many of the first elements it takes to reach `bytes_max`, and their bytes.
fn measure(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for size in sizes {
        (count, bytes) = (count + 1, bytes + size);
        if bytes >= bytes_max {
            break;
        }
    }
    (count, bytes)
}
