//! Matches several patterns at once, 64 positions in a step (the shift-and of Baeza-Yates and Gonnet).
//!
//! Each pattern has a bit for every position before, between and behind its bytes. A byte of the name moves the bits
//! at which it may stand by one position, and leaves a bit at a star where it is.

#[derive(Clone, Copy, Default)]
pub struct ByteSet([u64; 4]);

impl ByteSet {
    pub fn insert(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    pub fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    pub fn complement(self) -> ByteSet {
        ByteSet(self.0.map(|word| !word))
    }

    pub fn members(self) -> impl Iterator<Item = u8> {
        (0..4).flat_map(move |at| ones(self.0[at]).map(move |bit| (64 * at + bit) as u8))
    }
}

/// The numbers of the bits that are set.
pub fn ones(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}

#[derive(Clone, Copy)]
pub enum Step<'a> {
    Byte(u8),
    AnyByte,
    OneOf(&'a ByteSet),
    Star,
    /// Of one pattern.
    End,
}

pub struct Automaton {
    starts: Vec<u64>,
    stars: Vec<u64>,
    /// For each value of a byte, the positions at which it may stand.
    masks: Vec<u64>,
    /// The last position of each pattern.
    ends: Vec<usize>,
}

fn is_set(positions: &[u64], at: usize) -> bool {
    positions[at / 64] >> (at % 64) & 1 == 1
}

impl Automaton {
    /// There is at least one pattern.
    pub fn new<'a>(steps: impl Iterator<Item = Step<'a>> + Clone) -> Automaton {
        let words = steps.clone().filter(|step| !matches!(step, Step::Star)).count().div_ceil(64);
        // At the positions in `wide` most bytes may stand. There it is faster to mark the others, and to invert.
        let [mut starts, mut stars, mut wide] = [(); 3].map(|()| vec![0u64; words]);
        let (mut masks, mut ends, mut at) = (vec![0u64; 256 * words], Vec::new(), 0);
        for step in steps {
            let (word, bit) = (at / 64, 1 << (at % 64));
            let mut mark = |byte: u8| masks[usize::from(byte) * words + word] |= bit;
            if at == ends.last().map_or(0, |end| end + 1) {
                starts[word] |= bit;
            }
            match step {
                Step::Byte(byte) => mark(byte),
                Step::AnyByte => wide[word] |= bit,
                Step::OneOf(set) if set.count() <= 128 => set.members().for_each(mark),
                Step::OneOf(set) => {
                    wide[word] |= bit;
                    set.complement().members().for_each(mark);
                }
                Step::Star => stars[word] |= bit,
                Step::End => ends.push(at),
            }
            at += usize::from(!matches!(step, Step::Star));
        }
        masks.iter_mut().zip(wide.iter().cycle()).for_each(|(mask, wide)| *mask ^= wide);
        Automaton { starts, stars, masks, ends }
    }

    /// Returns false if no position is left.
    fn advance(&self, positions: &mut [u64], byte: u8) -> bool {
        let (masks, mut carry, mut left) = (&self.masks[usize::from(byte) * positions.len()..], 0, 0);
        for ((word, mask), stars) in positions.iter_mut().zip(masks).zip(&self.stars) {
            let moving = *word & mask;
            (*word, carry) = (moving << 1 | carry | *word & stars, moving >> 63);
            left |= *word;
        }
        left != 0
    }

    /// A bit for each of up to 64 patterns, which is set if it matches.
    pub fn matching(&self, name: &[u8]) -> u64 {
        let mut positions = self.starts.clone();
        if !name.iter().all(|byte| self.advance(&mut positions, *byte)) {
            return 0;
        }
        self.ends.iter().rev().fold(0, |found, end| found << 1 | u64::from(is_set(&positions, *end)))
    }

    /// The length of the shortest prefix, of one byte or more, that the first pattern matches.
    pub fn shortest_match(&self, name: &[u8]) -> Option<usize> {
        let (mut positions, end) = (self.starts.clone(), self.ends[0]);
        name.iter().position(|byte| self.advance(&mut positions, *byte) && is_set(&positions, end)).map(|at| at + 1)
    }
}
