//! A large table, in trees.
//!
//! Names are ordered by their hash, which is also the cursor of a scan: it stays valid whatever changes, and on every
//! replica. Names with equal hashes are ordered by their bytes, so chosen names can't make a lookup slow.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use super::Pair;
use super::ranked::Ranked;

/// Lua prints 14 digits of a number, and JavaScript keeps 53 bits. A cursor survives both.
const CURSOR_BITS: u32 = 46;

/// Compared by `order`, and then by name.
#[derive(Clone)]
pub struct Entry {
    order: u64,
    /// u32 name length, name, value.
    bytes: Arc<[u8]>,
}

impl Entry {
    fn new(order: u64, (name, value): Pair) -> Entry {
        Entry { order, bytes: [&(name.len() as u32).to_le_bytes(), name, value].concat().into() }
    }

    fn by_name(pair: Pair) -> Entry {
        Entry::new(SipHasher13::new().hash(pair.0) >> (u64::BITS - CURSOR_BITS), pair)
    }

    fn by_score(&self) -> Entry {
        Entry { order: score_order(score_of(self.pair().1)), bytes: self.bytes.clone() }
    }

    pub fn pair(&self) -> Pair<'_> {
        let (length, rest) = self.bytes.split_first_chunk().expect("an entry begins with a length");
        rest.split_at(u32::from_le_bytes(*length) as usize)
    }
}

impl Ord for Entry {
    #[inline]
    fn cmp(&self, other: &Entry) -> Ordering {
        self.order.cmp(&other.order).then_with(|| self.pair().0.cmp(other.pair().0))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

pub fn score_of(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().expect("a score has 8 bytes"))
}

/// An integer that sorts as the score does. Both zeros give the same.
pub fn score_order(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | 1 << 63 }
}

pub fn sort_key<'a>((name, value): Pair<'a>) -> (u64, &'a [u8]) {
    (score_order(score_of(value)), name)
}

#[derive(Clone)]
pub struct Indexed {
    /// By score in a sorted set, else by name.
    ranked: Ranked<Entry>,
    /// Only in a sorted set. Its entries share their bytes with those of `ranked`.
    names: Option<Ranked<Entry>>,
}

impl Indexed {
    pub fn new(has_scores: bool) -> Indexed {
        Indexed { ranked: Ranked::new(), names: has_scores.then(Ranked::new) }
    }

    fn names(&self) -> &Ranked<Entry> {
        self.names.as_ref().unwrap_or(&self.ranked)
    }

    pub fn len(&self) -> usize {
        self.names().len()
    }

    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.names().get(&Entry::by_name((name, &[]))).map(|entry| entry.pair().1)
    }

    /// Returns the entry that it replaces.
    pub fn insert(&mut self, pair: Pair) -> Option<Entry> {
        let entry = Entry::by_name(pair);
        let Some(names) = &mut self.names else { return self.ranked.insert(entry) };
        let scored = entry.by_score();
        let old = names.insert(entry).map(|old| old.by_score());
        if let Some(old) = old.as_ref().filter(|old| old.order != scored.order) {
            self.ranked.remove(old);
        }
        self.ranked.insert(scored);
        old
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<Entry> {
        let wanted = Entry::by_name((name, &[]));
        match &mut self.names {
            Some(names) => self.ranked.remove(&names.remove(&wanted)?.by_score()),
            None => self.ranked.remove(&wanted),
        }
    }

    /// Returns a copy without a range of ranks, which must not be empty. It passes once over each tree.
    pub fn without(&self, ranks: Range<usize>) -> Indexed {
        let length = self.len() - ranks.len();
        let key_at = |rank| sort_key(self.iter_from(rank).next().expect("the range is within the table"));
        let names = self.names.as_ref().map(|names| {
            let removed = key_at(ranks.start)..=key_at(ranks.end - 1);
            let kept = names.iter_from(0).filter(|entry| !removed.contains(&sort_key(entry.pair())));
            Ranked::from_sorted(length, kept.cloned())
        });
        let kept = self.ranked.iter_from(0).take(ranks.start).chain(self.ranked.iter_from(ranks.end));
        Indexed { ranked: Ranked::from_sorted(length, kept.cloned()), names }
    }

    pub fn rank(&self, order: u64, name: &[u8]) -> usize {
        self.ranked.rank(&Entry::new(order, (name, &[])))
    }

    pub fn iter_from(&self, rank: usize) -> impl Iterator<Item = Pair<'_>> {
        self.ranked.iter_from(rank).map(Entry::pair)
    }

    /// The next cursor, or 0 at the end, and a page. A page never ends between names of one hash.
    pub fn scan(&self, cursor: u64, count: usize, bytes_max: usize) -> (u64, Vec<Pair<'_>>) {
        let (mut page, mut bytes, mut last) = (Vec::new(), 0, cursor);
        for entry in self.names().iter_from(self.names().rank(&Entry::new(cursor, (&[], &[])))) {
            if (page.len() >= count || bytes >= bytes_max) && entry.order != last {
                return (entry.order, page);
            }
            page.push(entry.pair());
            (bytes, last) = (bytes + entry.bytes.len(), entry.order);
        }
        (0, page)
    }
}
