//! Counts the unanswered commands of a connection, and says whether the next one may start.
//!
//! Reads and writes never overlap, whatever their keys, because other clients could observe the changed order.

// `Order` in commands/facts.py
const FREE: u8 = 0;
pub const WRITE: u8 = 1;
pub const READ: u8 = 2;

#[derive(Default)]
pub struct Flight {
    /// Pipelined publishes count one by one.
    pub commands: usize,
    pub bytes: usize,
    pub reads: usize,
    pub writes: usize,
}

impl Flight {
    pub fn begin(&mut self, order: u8, count: usize, bytes: usize) {
        self.commands += count;
        self.bytes += bytes;
        self.reads += usize::from(order == READ);
        self.writes += usize::from(order == WRITE);
    }

    pub fn end(&mut self, order: u8, count: usize, bytes: usize) {
        self.commands -= count;
        self.bytes -= bytes;
        self.reads -= usize::from(order == READ);
        self.writes -= usize::from(order == WRITE);
    }

    pub fn may_start(&self, order: u8, reads_max: usize) -> bool {
        match order {
            FREE => true,
            WRITE => self.reads == 0,
            READ => self.reads < reads_max && self.writes == 0,
            _ => self.commands == 0 && self.writes == 0,
        }
    }

    pub fn is_consistent(&self) -> bool {
        self.commands >= self.reads && (self.bytes == 0 || self.reads + self.writes > 0)
    }
}
