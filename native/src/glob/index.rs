//! Finds which of many patterns match a name, without trying each of them.
//!
//! Every pattern is filed under one text that all its matches have: at their start, at their end, or anywhere in them.
//! It takes the text that has the fewest patterns so far. So among 10,000 patterns `user:N:*:done`, `*:N` or
//! `job:*:N:*`, a name finds the few that it may match by as many lookups as these texts have lengths. Patterns without
//! any text (`*`, `??`) are tried for every name, all at once if they are many (group.rs).
//!
//! Rejected: one regular expression of all patterns. It would be compiled anew whenever a pattern comes or goes.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;

use super::group::{Group, SHORT_NAME_BYTES_MAX};
use super::pattern::Pattern;

/// The length of a text that may stand anywhere: a name has one of each length at each offset.
const WITHIN_BYTES_MAX: usize = 8;
/// So many parts of a longer text are examined to find the best one.
const WINDOWS_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Anchor {
    Start,
    End,
    Within,
}

/// The hash of an anchor and a text. A collision does no harm: it only adds patterns to try.
type Key = u64;
/// An entry's key, and its position among those with that key.
pub type Location = (Key, usize);

struct Entry<T> {
    /// Rises with each entry that is added.
    number: u64,
    /// The anchor and the length of its text.
    shape: (Anchor, usize),
    value: T,
}

pub struct Index<T> {
    groups: HashMap<Key, Group<Entry<T>>>,
    /// How many entries have each shape.
    shapes: BTreeMap<(Anchor, usize), usize>,
    added: u64,
    /// How many patterns were tried, for all names so far. A long name counts by its bytes.
    pub tried: usize,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Index { groups: HashMap::new(), shapes: BTreeMap::new(), added: 0, tried: 0 }
    }
}

/// The texts under which a pattern may be filed. Those that are cheapest to look up come first.
fn texts_of(pattern: &Pattern) -> impl Iterator<Item = (Anchor, &[u8])> {
    let start = pattern.prefix().map(|text| (Anchor::Start, &text[..text.len().min(SHORT_NAME_BYTES_MAX)]));
    let end = pattern.suffix().map(|text| (Anchor::End, &text[text.len().saturating_sub(SHORT_NAME_BYTES_MAX)..]));
    let within = pattern.texts().flat_map(|text| text.windows(text.len().min(WITHIN_BYTES_MAX)).take(WINDOWS_MAX));
    start.into_iter().chain(end).chain(within.map(|text| (Anchor::Within, text)))
}

impl<T> Index<T> {
    fn key(&self, anchor: Anchor, text: &[u8]) -> Key {
        self.groups.hasher().hash_one((anchor, text))
    }

    fn best_text<'a>(&self, pattern: &'a Pattern) -> (Anchor, &'a [u8]) {
        let (mut best, mut fewest) = ((Anchor::Start, &[][..]), usize::MAX);
        for (anchor, text) in texts_of(pattern) {
            let count = self.groups.get(&self.key(anchor, text)).map_or(0, |group| group.entries.len());
            if count < fewest {
                (best, fewest) = ((anchor, text), count);
            }
            if count == 0 {
                break;
            }
        }
        best
    }

    pub fn add(&mut self, pattern: Pattern, value: T) -> Location {
        let (anchor, text) = self.best_text(&pattern);
        let (key, shape) = (self.key(anchor, text), (anchor, text.len()));
        self.added += 1;
        *self.shapes.entry(shape).or_default() += 1;
        let group = self.groups.entry(key).or_default();
        group.push(pattern, Entry { number: self.added, shape, value });
        (key, group.entries.len() - 1)
    }

    /// Another entry may move to this location: `get` shows it.
    pub fn remove(&mut self, (key, at): Location) -> Option<T> {
        let group = self.groups.get_mut(&key).filter(|group| at < group.entries.len())?;
        let Entry { shape, value, .. } = group.swap_remove(at);
        if group.entries.is_empty() {
            self.groups.remove(&key);
        }
        match self.shapes.get_mut(&shape)? {
            1 => drop(self.shapes.remove(&shape)),
            count => *count -= 1,
        }
        Some(value)
    }

    pub fn get(&self, (key, at): Location) -> Option<&T> {
        Some(&self.groups.get(&key)?.entries.get(at)?.1.value)
    }

    /// In no fixed order.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.groups.values().flat_map(|group| &group.entries).map(|(_, entry)| &entry.value)
    }

    /// The keys of the groups whose text the name has, each once.
    fn keys_in(&self, name: &[u8]) -> Vec<Key> {
        let mut keys = Vec::new();
        for &(anchor, size) in self.shapes.keys().filter(|(_, size)| *size <= name.len()) {
            let last = name.len() - size;
            let starts = match anchor {
                Anchor::Start => 0..=0,
                Anchor::End => last..=last,
                Anchor::Within => 0..=last,
            };
            let all = starts.map(|at| self.key(anchor, &name[at..at + size]));
            keys.extend(all.filter(|key| self.groups.contains_key(key)));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// The values of the patterns that match, in the order in which they were added.
    pub fn matching(&mut self, name: &[u8]) -> impl Iterator<Item = &T> {
        let (mut found, mut tried) = (Vec::new(), 0);
        for key in self.keys_in(name) {
            let group = &self.groups[&key];
            tried += group.entries.len();
            group.matching(name, &mut found);
        }
        if name.len() > SHORT_NAME_BYTES_MAX {
            tried += name.len() * (tried / 8 + self.shapes.range((Anchor::Within, 0)..).count());
        }
        self.tried += tried;
        found.sort_unstable_by_key(|entry| entry.number);
        found.into_iter().map(|entry| &entry.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_that_come_and_go_leave_nothing_behind() {
        let mut index = Index::default();
        index.add(Pattern::new(b"??"), 0);
        let sources = (1..1000).flat_map(|number| [format!("{number}*"), format!("*{number}*"), "*".into()]);
        let locations: Vec<_> = sources.map(|source| index.add(Pattern::new(source.as_bytes()), 1)).collect();
        assert!(locations.into_iter().rev().all(|location| index.remove(location) == Some(1)));
        assert_eq!(Vec::from_iter(index.matching(b"12")), [&0]);
        assert_eq!((index.groups.len(), index.shapes.len()), (1, 1));
        assert!(index.groups.values().all(|group| group.entries.capacity() < 8));
    }
}
