//! A connection's output in order: replies in the order of their commands, and deliveries in between.
//!
//! A reply that is not known yet has a slot in line, and known replies behind it wait in that line too. A delivery goes
//! straight to the output or, while a known reply waits for an earlier one, right behind the last such reply. So a
//! publisher that also subscribes sees its own message after its reply, and a subscription's messages follow its
//! confirmation.

use std::collections::VecDeque;

/// An idle connection keeps room for so many slots and pieces.
const KEPT: usize = 8;

struct Slot<T> {
    /// The reply comes first, once it is known.
    pieces: Vec<T>,
    reply_bytes: usize,
    is_filled: bool,
}

pub struct Line<T> {
    /// In its final order.
    pub unsent: VecDeque<T>,
    /// Of the replies in `unsent`.
    pub unsent_bytes: usize,
    /// Of known replies that wait behind an unknown one.
    pub held_bytes: usize,
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot.
    first: u64,
    /// Deliveries wait behind this slot.
    holder: Option<u64>,
}

impl<T> Default for Line<T> {
    fn default() -> Self {
        Line { unsent: VecDeque::new(), unsent_bytes: 0, held_bytes: 0, slots: VecDeque::new(), first: 1, holder: None }
    }
}

impl<T> Line<T> {
    pub fn is_settled(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn is_holding(&self) -> bool {
        self.holder.is_some()
    }

    pub fn reply_bytes(&self) -> usize {
        self.unsent_bytes + self.held_bytes
    }

    /// Returns the number of the new slot.
    pub fn reserve(&mut self) -> u64 {
        self.slots.push_back(Slot { pieces: Vec::new(), reply_bytes: 0, is_filled: false });
        self.first + self.slots.len() as u64 - 1
    }

    /// Does this slot wait for its reply?
    pub fn is_open(&self, number: u64) -> bool {
        number.checked_sub(self.first).and_then(|at| self.slots.get(at as usize)).is_some_and(|slot| !slot.is_filled)
    }

    /// The bytes of the known replies among which this slot's reply would wait. The first slot waits for nothing.
    pub fn bytes_held_with(&self, number: u64) -> usize {
        match number > self.first {
            true => self.held_bytes,
            false => 0,
        }
    }

    /// From here on, nothing is delivered before the reply of this slot.
    pub fn hold_behind(&mut self, number: u64) {
        self.holder = self.holder.max(Some(number));
    }

    pub fn deliver(&mut self, piece: T) {
        match self.holder {
            None => self.unsent.push_back(piece),
            Some(number) => self.slots[(number - self.first) as usize].pieces.push(piece),
        }
    }

    /// The piece that the next delivery would follow.
    pub fn before_delivery(&mut self) -> Option<&mut T> {
        match self.holder {
            None => self.unsent.back_mut(),
            Some(number) => self.slots[(number - self.first) as usize].pieces.last_mut(),
        }
    }

    /// All pieces in their order, including those that wait behind an unknown reply.
    pub fn pieces(&self) -> impl Iterator<Item = &T> {
        self.unsent.iter().chain(self.slots.iter().flat_map(|slot| &slot.pieces))
    }

    /// A reply that precedes all that wait.
    pub fn add_ahead(&mut self, piece: T, bytes: usize) {
        self.unsent.push_back(piece);
        self.unsent_bytes += bytes;
    }

    /// A reply that is known at once.
    pub fn add(&mut self, piece: T, bytes: usize) {
        match self.slots.back_mut() {
            None => self.add_ahead(piece, bytes),
            Some(last) if last.is_filled => {
                last.pieces.push(piece);
                last.reply_bytes += bytes;
                self.held_bytes += bytes;
            }
            Some(_) => {
                let number = self.reserve();
                self.fill(number, piece, bytes);
            }
        }
    }

    /// Fills an open slot. If it is the first, all that waited only for it goes to the output too.
    pub fn fill(&mut self, number: u64, piece: impl Into<T>, bytes: usize) {
        let piece = piece.into();
        let slot = &mut self.slots[(number - self.first) as usize];
        slot.is_filled = true;
        if number > self.first {
            slot.pieces.insert(0, piece);
            slot.reply_bytes = bytes;
            self.held_bytes += bytes;
            return self.hold_behind(number);
        }
        self.add_ahead(piece, bytes);
        while self.slots.front().is_some_and(|slot| slot.is_filled) {
            let Some(Slot { pieces, reply_bytes, .. }) = self.slots.pop_front() else { break };
            self.unsent.extend(pieces);
            self.unsent_bytes += reply_bytes;
            self.held_bytes -= reply_bytes;
            self.first += 1;
        }
        self.holder = self.holder.filter(|number| *number >= self.first);
        if self.slots.is_empty() {
            self.slots.shrink_to(KEPT);
        }
    }

    /// Removes the first piece that can be written. `reply_bytes` is its size if it is a reply, and otherwise 0.
    pub fn pop(&mut self, reply_bytes: usize) {
        self.unsent.pop_front();
        self.unsent_bytes -= reply_bytes;
        if self.unsent.is_empty() {
            self.unsent.shrink_to(KEPT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(line: &mut Line<char>) -> String {
        let mut text = String::new();
        while let Some(&piece) = line.unsent.front() {
            text.push(piece);
            line.pop(usize::from(piece.is_alphabetic()));
        }
        text
    }

    #[test]
    fn replies_keep_the_order_of_their_slots() {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let mut line = Line::default();
            let slots = [line.reserve(), line.reserve(), line.reserve()];
            line.add('d', 1);
            line.add('e', 1);
            for at in order {
                assert!(line.is_open(slots[at]));
                line.fill(slots[at], ['a', 'b', 'c'][at], 1);
                assert!(!line.is_open(slots[at]));
            }
            assert_eq!((line.unsent_bytes, line.held_bytes, line.is_settled()), (5, 0, true));
            assert_eq!(written(&mut line), "abcde");
        }
    }

    #[test]
    fn a_delivery_passes_unknown_replies_but_no_known_one() {
        let mut line = Line::default();
        let [a, b, c] = [line.reserve(), line.reserve(), line.reserve()];
        line.deliver('1');
        line.fill(b, 'b', 1);
        line.deliver('2');
        assert_eq!(written(&mut line), "1");
        line.fill(a, 'a', 1);
        line.deliver('3');
        assert_eq!(written(&mut line), "ab23");
        line.hold_behind(c);
        line.deliver('4');
        line.fill(c, 'c', 1);
        assert_eq!((written(&mut line).as_str(), line.is_holding()), ("c4", false));
    }
}
