//! Patterns that a name can't tell apart by its text: a few are tried one by one, many by automata.
//!
//! An automaton serves a block of 64 entries. It is built anew once several of those have changed, and until then these
//! are tried one by one. So are all for a long name, because most patterns read only a part of it.

use super::automaton::{Automaton, Step, ones};
use super::pattern::Pattern;

/// The longest name for automata. The index counts a longer one as several, and cuts a longer prefix or suffix.
pub const SHORT_NAME_BYTES_MAX: usize = 1024;
const ONE_BY_ONE_MAX: usize = 32;
const BLOCK_ENTRIES: usize = u64::BITS as usize;
const CHANGED_MAX: usize = 7;

#[derive(Default)]
struct Block {
    automaton: Option<Automaton>,
    /// A bit for each entry that is in the automaton.
    compiled: u64,
}

pub struct Group<T> {
    pub entries: Vec<(Pattern, T)>,
    /// Empty until there are many entries.
    blocks: Vec<Block>,
}

impl<T> Default for Group<T> {
    fn default() -> Self {
        Group { entries: Vec::with_capacity(1), blocks: Vec::new() }
    }
}

/// A pattern that only long names can match gets no positions. It would match the empty name, which skips automata.
fn steps_of<T>((pattern, _): &(Pattern, T)) -> impl Iterator<Item = Step<'_>> + Clone {
    let steps = (pattern.least_bytes <= SHORT_NAME_BYTES_MAX).then(|| pattern.steps());
    steps.into_iter().flatten().chain([Step::End])
}

impl<T> Group<T> {
    pub fn push(&mut self, pattern: Pattern, value: T) {
        self.entries.push((pattern, value));
        self.on_changed(self.entries.len() - 1);
    }

    /// The last entry takes its position.
    pub fn swap_remove(&mut self, at: usize) -> T {
        let (_, value) = self.entries.swap_remove(at);
        self.on_changed(self.entries.len());
        self.on_changed(at);
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(2 * self.entries.len());
            self.blocks.shrink_to_fit();
        }
        value
    }

    fn on_changed(&mut self, at: usize) {
        if self.blocks.is_empty() && self.entries.len() <= ONE_BY_ONE_MAX {
            return;
        }
        self.blocks.resize_with(self.entries.len().div_ceil(BLOCK_ENTRIES), Block::default);
        let number = at / BLOCK_ENTRIES;
        if let Some((block, entries)) = self.blocks.get_mut(number).zip(self.entries.chunks(BLOCK_ENTRIES).nth(number))
        {
            block.compiled &= !(1 << (at % BLOCK_ENTRIES));
            if entries.len() - block.compiled.count_ones() as usize > CHANGED_MAX {
                *block = Block {
                    automaton: Some(Automaton::new(entries.iter().flat_map(steps_of))),
                    compiled: bits_of(entries),
                };
            }
        }
    }

    pub fn matching<'a>(&'a self, name: &[u8], found: &mut Vec<&'a T>) {
        let is_short = (1..=SHORT_NAME_BYTES_MAX).contains(&name.len());
        for (number, entries) in self.entries.chunks(BLOCK_ENTRIES).enumerate() {
            let (compiled, matched) = match self.blocks.get(number).filter(|_| is_short) {
                Some(Block { automaton: Some(automaton), compiled }) => (*compiled, automaton.matching(name)),
                _ => (0, 0),
            };
            let others = ones(bits_of(entries) & !compiled).filter(|at| entries[*at].0.matches(name));
            found.extend(ones(matched & compiled).chain(others).map(|at| &entries[at].1));
        }
    }
}

/// A bit for each entry of a block.
fn bits_of<T>(entries: &[T]) -> u64 {
    u64::MAX >> (BLOCK_ENTRIES - entries.len())
}
