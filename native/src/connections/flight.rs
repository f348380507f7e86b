//! Counts the unanswered commands of a connection, and says whether the next one may start.
//!
//! Reads and writes of different names need not wait for each other: an application may share one connection among all
//! that it does at the same time. Names are known by their hashes, so a collision only makes a command wait.

use std::collections::HashMap;

// `Order` in commands/facts.py
const FREE: u8 = 0;
pub const WRITE: u8 = 1;
const AFTER_WRITES: u8 = 2;
pub const READ: u8 = 3;

#[derive(Default)]
pub struct Flight {
    /// Pipelined publishes count one by one.
    pub commands: usize,
    pub bytes: usize,
    pub reads: usize,
    pub writes: usize,
    /// How many writes each key or channel has, or below 0, how many reads.
    names: HashMap<isize, i32>,
    /// Reads and writes that may be about any name.
    unnamed: usize,
}

impl Flight {
    pub fn begin(&mut self, order: u8, count: usize, bytes: usize, names: &[isize]) {
        self.commands += count;
        self.bytes += bytes;
        self.count(order, names, 1);
    }

    pub fn end(&mut self, order: u8, count: usize, bytes: usize, names: &[isize]) {
        self.commands -= count;
        self.bytes -= bytes;
        self.count(order, names, -1);
        if self.names.is_empty() {
            self.names.shrink_to(3);
        }
    }

    fn count(&mut self, order: u8, names: &[isize], more: isize) {
        let (total, sign) = match order {
            WRITE => (&mut self.writes, 1),
            READ => (&mut self.reads, -1),
            _ => return,
        };
        *total = total.wrapping_add_signed(more);
        if names.is_empty() {
            self.unnamed = self.unnamed.wrapping_add_signed(more);
        }
        for name in names {
            let held = self.names.entry(*name).or_default();
            *held += sign * more as i32;
            if *held == 0 {
                self.names.remove(name);
            }
        }
    }

    /// Without `names`, the command waits for all commands that its order names.
    pub fn may_start(&self, order: u8, names: &[isize], reads_max: usize) -> bool {
        let is_elsewhere = |sign: i32| {
            let is_free = |name| self.names.get(name).is_none_or(|held| held * sign < 0);
            !names.is_empty() && self.unnamed == 0 && names.iter().all(is_free)
        };
        match order {
            FREE => true,
            WRITE => self.reads == 0 || is_elsewhere(-1),
            AFTER_WRITES => self.writes == 0,
            READ => self.reads < reads_max && (self.writes == 0 || is_elsewhere(1)),
            _ => self.commands == 0 && self.writes == 0,
        }
    }

    pub fn is_consistent(&self) -> bool {
        let named = (self.reads + self.writes).checked_sub(self.unnamed);
        named.is_some_and(|named| named > 0 || self.names.is_empty())
            && self.commands >= self.reads
            && (self.bytes == 0 || self.reads + self.writes > 0)
    }
}
