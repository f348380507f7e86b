//! imbl's ordered set, with rank and select in O(log n).
//!
//! The set is divided into spans, whose lengths are kept in an ordered map by their lower bounds. Each further tier
//! counts longer spans, like the lanes of a skip list. A bound of one tier is a bound of all tiers below it, and
//! `T::default()` is the first bound of each.

use imbl::{OrdMap, OrdSet};

pub trait Element: Ord + Clone + Default {
    /// An equal element without its payload, since a bound may outlive the element.
    fn to_bound(&self) -> Self;
}

/// A longer span is split. One with less than a quarter of this joins the span before it.
fn span_max(tier: usize) -> usize {
    256 << (6 * tier)
}

#[derive(Clone, Default)]
pub struct Ranked<T: Element> {
    set: OrdSet<T>,
    tiers: Vec<OrdMap<T, usize>>,
}

impl<T: Element> Ranked<T> {
    pub fn set(&self) -> &OrdSet<T> {
        &self.set
    }

    /// Returns the equal element that it replaces.
    pub fn insert(&mut self, element: T) -> Option<T> {
        if let Some(old) = self.set.insert(element.clone()) {
            return Some(old);
        }
        for tier in 0..self.tiers.len() {
            self.grow(tier, &element, 1);
        }
        if self.set.len() > span_max(self.tiers.len()) {
            self.tiers.push(OrdMap::unit(T::default(), 0));
            self.grow(self.tiers.len() - 1, &element, self.set.len());
        }
        None
    }

    pub fn remove(&mut self, element: &T) -> Option<T> {
        let old = self.set.remove(element)?;
        for tier in 0..self.tiers.len() {
            let (bound, length) = self.span_of(tier, element);
            *length -= 1;
            if *length < span_max(tier) / 4 {
                let (bound, length) = (bound.clone(), *length);
                let is_needed_above = self.tiers.get(tier + 1).is_some_and(|above| above.contains_key(&bound));
                if !is_needed_above && bound != T::default() {
                    self.tiers[tier].remove(&bound);
                    self.grow(tier, &bound, length);
                }
            }
        }
        Some(old)
    }

    fn span_of(&mut self, tier: usize, element: &T) -> (&T, &mut usize) {
        self.tiers[tier].get_prev_mut(element).expect("the first bound is the least element")
    }

    /// Adds to the span of an element. The tiers below are up to date.
    fn grow(&mut self, tier: usize, element: &T, more: usize) {
        let (bound, length) = self.span_of(tier, element);
        *length += more;
        if *length <= span_max(tier) {
            return;
        }
        let (bound, length) = (bound.clone(), *length);
        let (middle, before) = if tier == 0 {
            (self.set.range::<_, T>(&bound..).nth(length / 2).expect("the span has it").to_bound(), length / 2)
        } else {
            let (middle, before) = self.advance(tier - 1, &bound, length / 2);
            (middle.clone(), before)
        };
        self.tiers[tier].extend([(bound, before), (middle, length - before)]);
    }

    /// The span of the element that lies `distance` behind `from`: its bound, and the distance of that.
    fn advance(&self, tier: usize, from: &T, distance: usize) -> (&T, usize) {
        let mut before = 0;
        for (bound, length) in self.tiers[tier].range::<_, T>(from..) {
            if before + length > distance {
                return (bound, before);
            }
            before += length;
        }
        unreachable!("the spans cover all elements")
    }

    /// How many elements are less than this one.
    pub fn rank(&self, element: &T) -> usize {
        let (mut from, mut rank) = (&T::default(), 0);
        for tier in self.tiers.iter().rev() {
            let mut previous = 0;
            for (bound, length) in tier.range::<_, T>(from..=element) {
                (from, rank, previous) = (bound, rank + previous, *length);
            }
        }
        rank + self.set.range::<_, T>(from..element).count()
    }

    /// The elements from this rank on, which must exist.
    pub fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = &T> {
        let mut from = &T::default();
        for tier in (0..self.tiers.len()).rev() {
            let (bound, before) = self.advance(tier, from, rank);
            (from, rank) = (bound, rank - before);
        }
        self.set.range::<_, T>(from.clone()..).skip(rank)
    }
}
