//! One pattern: `*`, `?`, `[a-z]`, `[^x]`, and `\` to escape, over bytes.
//!
//! A pattern is cut at its stars into segments, each of which matches a fixed number of bytes. The first is anchored at
//! the start and the last at the end. Those between are searched leftmost first, which is always right because no
//! segment can stretch. So nothing backtracks, and a client can't stop the node with `*a*a*a*a*b`.

use std::iter::once;
use std::ops::Range;

use memchr::memmem;

use super::automaton::{Automaton, ByteSet, Step};

/// In so few bytes, trying each offset is faster than building an automaton.
const FEW_BYTES: usize = 64;
const PARTS_PER_US: usize = 8;
/// Bytes of a name, for one pass.
const SEARCHED_PER_US: usize = 256;

enum Part {
    /// A range of `Pattern::texts`. It is not empty, and follows no other text.
    Text(Range<u32>),
    AnyByte,
    OneOf(Box<ByteSet>),
}

#[derive(Default)]
struct Segment {
    /// A range of `Pattern::parts`.
    parts: Range<usize>,
    /// How many bytes it matches.
    size: usize,
}

#[derive(Default)]
pub struct Pattern {
    texts: Vec<u8>,
    parts: Vec<Part>,
    /// Never empty. A star stands between each two.
    segments: Vec<Segment>,
    pub least_bytes: usize,
}

/// Takes a class from `rest`, which begins just after the `[`. Like Redis, it needs no `]`.
fn take_class(rest: &mut &[u8]) -> ByteSet {
    let (mut set, is_negated) = (ByteSet::default(), rest.first() == Some(&b'^'));
    *rest = &rest[usize::from(is_negated)..];
    loop {
        let (one, other, behind) = match *rest {
            [] | [b']', ..] => break,
            [b'\\', byte, behind @ ..] => (byte, byte, behind),
            [one, b'-', other, behind @ ..] => (one, other, behind),
            [byte, behind @ ..] => (byte, byte, behind),
        };
        (*one.min(other)..=*one.max(other)).for_each(|byte| set.insert(byte));
        *rest = behind;
    }
    *rest = rest.get(1..).unwrap_or_default();
    if is_negated { set.complement() } else { set }
}

impl Pattern {
    /// Any bytes are a pattern.
    pub fn new(mut rest: &[u8]) -> Pattern {
        let (mut pattern, mut segment) = (Pattern::default(), Segment::default());
        while let Some(&byte) = rest.split_off_first() {
            match byte {
                b'*' => {
                    let end = pattern.parts.len();
                    pattern.segments.push(std::mem::replace(&mut segment, Segment { parts: end..end, size: 0 }));
                    continue;
                }
                b'?' => pattern.parts.push(Part::AnyByte),
                b'[' => pattern.push_class(take_class(&mut rest), &segment),
                b'\\' => pattern.push_byte(rest.split_off_first().map_or(byte, |escaped| *escaped), &segment),
                _ => pattern.push_byte(byte, &segment),
            }
            segment.parts.end = pattern.parts.len();
            segment.size += 1;
            pattern.least_bytes += 1;
        }
        pattern.segments.push(segment);
        pattern.texts.shrink_to_fit();
        pattern.parts.shrink_to_fit();
        pattern.segments.shrink_to_fit();
        pattern
    }

    fn push_class(&mut self, set: ByteSet, segment: &Segment) {
        match set.members().next().filter(|_| set.count() == 1) {
            Some(byte) => self.push_byte(byte, segment),
            None => self.parts.push(Part::OneOf(Box::new(set))),
        }
    }

    fn push_byte(&mut self, byte: u8, segment: &Segment) {
        self.texts.push(byte);
        let end = self.texts.len() as u32;
        match self.parts[segment.parts.clone()].last_mut() {
            Some(Part::Text(range)) => range.end = end,
            _ => self.parts.push(Part::Text(end - 1..end)),
        }
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        let [first, middle @ .., last] = &self.segments[..] else {
            return name.len() == self.least_bytes && self.is_at_start(&self.segments[0], name);
        };
        if name.len() < self.least_bytes {
            return false;
        }
        let (front, tail) = name.split_at(name.len() - last.size);
        let pass = |rest, segment| self.behind(segment, rest);
        self.is_at_start(first, front)
            && self.is_at_start(last, tail)
            && middle.iter().try_fold(&front[first.size..], pass).is_some()
    }

    /// An upper estimate of `matches` for a name of this size. It also decides which scans are refused, and how large
    /// their replies are, so it must be the same at all nodes.
    pub fn cost_us(&self, size: usize) -> usize {
        if size < self.least_bytes {
            return 1;
        }
        let searched: usize = self.segments.iter().skip(1).rev().skip(1).map(|segment| segment.size).sum();
        let passes = if self.texts.len() < self.least_bytes { searched } else { searched.min(1) };
        1 + self.parts.len() / PARTS_PER_US + size.saturating_mul(passes) / SEARCHED_PER_US
    }

    /// The text that every match begins with, if there is one.
    pub fn prefix(&self) -> Option<&[u8]> {
        self.text_of(self.parts_of(self.segments.first()?).first()?)
    }

    pub fn suffix(&self) -> Option<&[u8]> {
        self.text_of(self.parts_of(self.segments.last()?).last()?)
    }

    /// Every match contains all of these.
    pub fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().filter_map(|part| self.text_of(part))
    }

    /// A name that matches, if any does. Each class gives the first of `liked` that it has, and each star `filler`.
    pub fn example(&self, liked: &[u8], filler: &[u8]) -> Vec<u8> {
        let of_part = |part: &Part| match part {
            Part::Text(range) => self.text(range).to_vec(),
            Part::AnyByte => vec![liked.first().copied().unwrap_or_default()],
            Part::OneOf(set) => {
                liked.iter().copied().filter(|byte| set.contains(*byte)).chain(set.members()).take(1).collect()
            }
        };
        let of_segment = |segment| self.parts_of(segment).iter().flat_map(of_part).collect::<Vec<u8>>();
        self.segments.iter().map(of_segment).collect::<Vec<_>>().join(filler)
    }

    pub fn steps(&self) -> impl Iterator<Item = Step<'_>> + Clone {
        self.segments.iter().flat_map(|segment| once(Step::Star).chain(self.steps_of(segment))).skip(1)
    }

    fn steps_of(&self, segment: &Segment) -> impl Iterator<Item = Step<'_>> + Clone {
        self.parts_of(segment).iter().flat_map(|part| {
            let (text, class) = match part {
                Part::Text(range) => (self.text(range), None),
                Part::AnyByte => (&[][..], Some(Step::AnyByte)),
                Part::OneOf(set) => (&[][..], Some(Step::OneOf(set))),
            };
            text.iter().map(|byte| Step::Byte(*byte)).chain(class)
        })
    }

    fn parts_of(&self, segment: &Segment) -> &[Part] {
        &self.parts[segment.parts.clone()]
    }

    fn text(&self, range: &Range<u32>) -> &[u8] {
        &self.texts[range.start as usize..range.end as usize]
    }

    fn text_of(&self, part: &Part) -> Option<&[u8]> {
        match part {
            Part::Text(range) => Some(self.text(range)),
            _ => None,
        }
    }

    fn is_at_start(&self, segment: &Segment, name: &[u8]) -> bool {
        let rest = self.parts_of(segment).iter().try_fold(name, |rest, part| match part {
            Part::Text(range) => rest.strip_prefix(self.text(range)),
            Part::AnyByte => rest.get(1..),
            Part::OneOf(set) => rest.split_first().filter(|(byte, _)| set.contains(**byte)).map(|(_, rest)| rest),
        });
        rest.is_some()
    }

    /// What follows the leftmost occurrence of the segment.
    fn behind<'a>(&self, segment: &Segment, name: &'a [u8]) -> Option<&'a [u8]> {
        let last_start = name.len().checked_sub(segment.size)?;
        let end = match self.parts_of(segment) {
            [] => 0,
            [Part::Text(range)] => memmem::find(name, self.text(range))? + segment.size,
            _ if name.len() <= FEW_BYTES => {
                (0..=last_start).find(|at| self.is_at_start(segment, &name[*at..]))? + segment.size
            }
            _ => Automaton::new(once(Step::Star).chain(self.steps_of(segment)).chain([Step::End]))
                .shortest_match(name)?,
        };
        Some(&name[end..])
    }
}
