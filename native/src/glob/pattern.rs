//! One pattern: `*`, `?`, `[a-z]`, `[^x]`, and `\` to escape, over bytes.
//!
//! A pattern is cut at its stars into segments, each of which matches a fixed number of bytes. The first is anchored at
//! the start and the last at the end. Those between are searched leftmost first, which is always right because no
//! segment can stretch. So nothing backtracks, and a client can't stop the node with `*a*a*a*a*b`.

use std::ops::Range;

use memchr::memmem;

/// In so few bytes, trying each offset is faster than preparing the masks of `shift_and`.
const FEW_BYTES: usize = 64;
const PARTS_PER_US: usize = 8;
/// Bytes of a name, for one pass.
const SEARCHED_PER_US: usize = 256;

#[derive(Default)]
struct ByteSet([u64; 4]);

impl ByteSet {
    fn insert(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }

    fn members(&self) -> impl Iterator<Item = u8> + '_ {
        (0..=u8::MAX).filter(|byte| self.contains(*byte))
    }
}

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
    least_bytes: usize,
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
    ByteSet(set.0.map(|word| if is_negated { !word } else { word }))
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
        let is_one_byte = set.0.iter().map(|word| word.count_ones()).sum::<u32>() == 1;
        match is_one_byte.then(|| set.members().next()).flatten() {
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
    /// their pages are, so it must be the same at all nodes.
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
        let start = match self.parts_of(segment) {
            [] => 0,
            [Part::Text(range)] => memmem::find(name, self.text(range))?,
            _ if name.len() <= FEW_BYTES => (0..=last_start).find(|at| self.is_at_start(segment, &name[*at..]))?,
            _ => self.shift_and(segment, name)?,
        };
        Some(&name[start + segment.size..])
    }

    /// The search of Baeza-Yates and Gonnet, which tries 64 offsets in one step: bit i of `matched` is set if the bytes
    /// read so far end with the segment's first i + 1.
    fn shift_and(&self, segment: &Segment, name: &[u8]) -> Option<usize> {
        let (words, last) = (segment.size.div_ceil(64), segment.size - 1);
        let (mut matched, mut masks) = (vec![0u64; words], Vec::new());
        let mut mask_starts = [None::<u32>; 256]; // a byte gets its mask when it is first met
        for (at, &byte) in name.iter().enumerate() {
            let start =
                *mask_starts[usize::from(byte)].get_or_insert_with(|| self.push_mask(segment, byte, &mut masks));
            let mut carry = 1;
            for (word, mask) in matched.iter_mut().zip(&masks[start as usize..]) {
                (*word, carry) = ((*word << 1 | carry) & mask, *word >> 63);
            }
            if matched[last / 64] >> (last % 64) & 1 == 1 {
                return Some(at - last);
            }
        }
        None
    }

    /// Appends a bit for each byte of the segment, which is set if `byte` may stand there. Returns where they begin.
    fn push_mask(&self, segment: &Segment, byte: u8, masks: &mut Vec<u64>) -> u32 {
        let (start, mut at) = (masks.len(), 0);
        masks.resize(start + segment.size.div_ceil(64), 0);
        let mut push = |is_allowed: bool| {
            masks[start + at / 64] |= u64::from(is_allowed) << (at % 64);
            at += 1;
        };
        for part in self.parts_of(segment) {
            match part {
                Part::Text(range) => self.text(range).iter().for_each(|each| push(*each == byte)),
                Part::AnyByte => push(true),
                Part::OneOf(set) => push(set.contains(byte)),
            }
        }
        start as u32
    }
}
