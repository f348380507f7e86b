//! imbl's ordered set, with rank and select in O(log n).
//!
//! A weight-balanced tree beside the set counts its elements. Each node is a span of the set, divided into spans of the
//! next lower height. A write descends it once, and it is small enough to stay in the processor's cache.

use std::mem;
use std::sync::Arc;

use imbl::OrdSet;

/// The default is less than every element.
pub trait Element: Ord + Clone + Default {
    /// An equal element without its payload, since a bound may outlive the element.
    fn to_bound(&self) -> Self;
}

/// A longer span is split. One with less than a quarter of this joins a neighbour.
fn span_max(height: usize) -> usize {
    256 << (4 * height)
}

/// The elements from `bound` up to the bound of the next span.
#[derive(Clone, Default)]
struct Span<T> {
    bound: T,
    length: usize,
    /// None at height 0. The first part has the same bound.
    parts: Option<Arc<Vec<Span<T>>>>,
}

/// The index of the part to which an element belongs.
fn part_of<T: Ord>(parts: &[Span<T>], element: &T) -> usize {
    parts[1..].partition_point(|part| part.bound <= *element)
}

/// The index of the part that has this rank, and the number of elements before that part.
fn part_at<T>(parts: &[Span<T>], rank: usize) -> (usize, usize) {
    let (mut at, mut before) = (0, 0);
    while before + parts[at].length <= rank {
        (at, before) = (at + 1, before + parts[at].length);
    }
    (at, before)
}

impl<T: Element> Span<T> {
    fn of(parts: Vec<Span<T>>) -> Span<T> {
        let length = parts.iter().map(|part| part.length).sum();
        Span { bound: parts[0].bound.clone(), length, parts: Some(Arc::new(parts)) }
    }

    /// Counts an element that the set has gained or lost, and balances the parts.
    fn count(&mut self, height: usize, set: &OrdSet<T>, element: &T, change: isize) {
        self.length = self.length.wrapping_add_signed(change);
        let Some(parts) = self.parts.as_mut().map(Arc::make_mut) else { return };
        let mut at = part_of(parts, element);
        parts[at].count(height - 1, set, element, change);
        if parts[at].length < span_max(height - 1) / 4 {
            at = at.saturating_sub(1);
            let next = parts.remove(at + 1);
            parts[at].join(next);
        }
        if parts[at].length > span_max(height - 1) {
            let next = parts[at].split(set);
            parts.insert(at + 1, next);
        }
    }

    fn join(&mut self, next: Span<T>) {
        self.length += next.length;
        if let (Some(parts), Some(more)) = (&mut self.parts, next.parts) {
            Arc::make_mut(parts).extend(Arc::unwrap_or_clone(more));
        }
    }

    /// Returns the upper half.
    fn split(&mut self, set: &OrdSet<T>) -> Span<T> {
        let half = self.length / 2;
        let upper = match self.parts.as_mut().map(Arc::make_mut) {
            Some(parts) => Span::of(parts.split_off(part_at(parts, half).0)),
            None => {
                let middle = set.range::<_, T>(&self.bound..).nth(half).expect("the span has it");
                Span { bound: middle.to_bound(), length: self.length - half, parts: None }
            }
        };
        self.length -= upper.length;
        upper
    }
}

#[derive(Clone, Default)]
pub struct Ranked<T: Element> {
    set: OrdSet<T>,
    root: Span<T>,
    height: usize,
}

impl<T: Element> Ranked<T> {
    pub fn set(&self) -> &OrdSet<T> {
        &self.set
    }

    /// Returns the equal element that it replaces.
    pub fn insert(&mut self, element: T) -> Option<T> {
        let old = self.set.insert(element.clone());
        if old.is_none() {
            self.count(&element, 1);
        }
        old
    }

    pub fn remove(&mut self, element: &T) -> Option<T> {
        self.set.remove(element).inspect(|old| self.count(old, -1))
    }

    /// Afterwards no span has just one part.
    fn count(&mut self, element: &T, change: isize) {
        self.root.count(self.height, &self.set, element, change);
        if self.root.length > span_max(self.height) {
            let upper = self.root.split(&self.set);
            self.root = Span::of(vec![mem::take(&mut self.root), upper]);
            self.height += 1;
        } else if let Some(parts) = self.root.parts.take_if(|parts| parts.len() == 1) {
            self.root = parts[0].clone();
            self.height -= 1;
        }
    }

    /// How many elements are less than this one.
    pub fn rank(&self, element: &T) -> usize {
        let (mut span, mut rank) = (&self.root, 0);
        while let Some(parts) = &span.parts {
            let at = part_of(parts, element);
            rank += parts[..at].iter().map(|part| part.length).sum::<usize>();
            span = &parts[at];
        }
        rank + self.set.range::<_, T>(&span.bound..element).count()
    }

    /// The elements from this rank on, which must exist.
    pub fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = &T> {
        let mut span = &self.root;
        while let Some(parts) = &span.parts {
            let (at, before) = part_at(parts, rank);
            (span, rank) = (&parts[at], rank - before);
        }
        self.set.range::<_, T>(&span.bound..).skip(rank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Element for usize {
        fn to_bound(&self) -> usize {
            *self
        }
    }

    fn assert_balanced(span: &Span<usize>, height: usize) {
        for part in span.parts.iter().flat_map(|parts| parts.iter()) {
            assert!((span_max(height - 1) / 4..=span_max(height - 1)).contains(&part.length));
            assert_balanced(part, height - 1);
        }
    }

    #[test]
    fn a_queue_leaves_no_empty_spans_behind() {
        let (mut ranked, window, last) = (Ranked::default(), 20_000, 60_000_usize);
        for number in 1..=last {
            ranked.insert(number);
            ranked.remove(&number.saturating_sub(window));
        }
        assert_balanced(&ranked.root, ranked.height);
        assert_eq!((ranked.rank(&last), ranked.iter_from(window - 1).next()), (window - 1, Some(&last)));
        for number in (1..=last).rev() {
            ranked.remove(&number);
        }
        assert_eq!((ranked.height, ranked.root.length), (0, 0));
    }
}
