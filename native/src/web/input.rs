//! The bytes that a reader has received and not consumed. While there are none, it has no buffer.

#[derive(Default)]
pub struct Input {
    held: Vec<u8>,
    start: usize,
}

impl Input {
    pub fn len(&self) -> usize {
        self.held.len() - self.start
    }

    /// Shows `consume` what is held and then `data`, as one slice. What it leaves of that slice is held.
    pub fn feed<T>(&mut self, data: &[u8], consume: impl FnOnce(&mut &[u8]) -> T) -> T {
        if self.held.is_empty() {
            let mut rest = data;
            let result = consume(&mut rest);
            self.held = rest.to_vec();
            return result;
        }
        self.held.extend_from_slice(data);
        let mut rest = &self.held[self.start..];
        let result = consume(&mut rest);
        self.start = self.held.len() - rest.len();
        // A long input is consumed over many calls. Copying it only when it has halved keeps their cost linear.
        if self.start >= rest.len() {
            *self = Input { held: rest.to_vec(), start: 0 };
        }
        result
    }
}
