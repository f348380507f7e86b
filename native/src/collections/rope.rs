//! A persistent sequence of strings: a B+ tree whose leaves pack their elements into one allocation.
//!
//! Each node has the totals of its elements. So a cut or an insertion visits only the paths to its ends, and a search
//! reads consecutive memory. All leaves have the same depth, and only a root is empty. Siblings that fit into one node
//! are joined.

use std::ops::Range;
use std::sync::Arc;
use std::{iter, mem, ptr};

use super::{Totals, clipped, digest_of};

/// A bit for each element of a leaf.
pub type Marks = u128;

const LEAF_ELEMENTS: usize = Marks::BITS as usize;
/// A write copies its leaf. A longer string has a leaf to itself, which is never copied.
const LEAF_BYTES: usize = 4096;
const LENGTH_BYTES: usize = size_of::<u32>();
const WIDTH: usize = 16;

#[derive(Clone, Default)]
enum Content {
    #[default]
    Empty,
    /// Each element has its length in front.
    Leaf(Arc<[u8]>),
    Branch(Arc<Vec<Rope>>),
}

#[derive(Clone, Default)]
pub struct Rope {
    pub length: usize,
    pub(super) totals: Totals,
    content: Content,
}

/// What is done to a range of elements.
#[derive(Clone, Copy)]
pub enum Edit<'a> {
    Remove,
    /// Removes the elements that equal a string.
    RemoveEqual(&'a [u8]),
    /// The range of an insertion is one element, or none if the rope is empty.
    InsertBefore(&'a [&'a [u8]]),
    InsertAfter(&'a [&'a [u8]]),
}

impl Rope {
    pub fn edited(self, range: Range<usize>, edit: Edit) -> Rope {
        let mut level = Vec::new();
        self.edit_into(&mut level, range, edit);
        while level.len() > 1 {
            let mut parents = Vec::new();
            append_branches(&mut parents, level);
            level = parents;
        }
        let mut root = level.pop().unwrap_or_default();
        while let [only] = root.children() {
            root = only.clone();
        }
        root
    }

    /// Returns the leaves that have elements of a range, each with the index of its first element.
    pub fn leaves(&self, mut range: Range<usize>, from_right: bool) -> impl Iterator<Item = (usize, &Rope)> {
        iter::from_fn(move || {
            let index = if from_right { range.next_back() } else { range.next() }?;
            let (first, leaf) = self.leaf_at(index);
            range = if from_right { range.start..first } else { first + leaf.length..range.end };
            Some((first, leaf))
        })
    }

    pub fn range(&self, start: usize, stop: usize) -> impl Iterator<Item = &[u8]> {
        let range = clipped(start, stop, self.length);
        let leaves = self.leaves(range.clone(), false);
        let packed = leaves.map(move |(first, leaf)| skip(leaf.packed(), start.saturating_sub(first)));
        packed.flat_map(unpack).take(range.len())
    }

    /// Marks the elements of a leaf that equal `value`.
    pub fn matches(&self, value: &[u8]) -> Marks {
        let (mut packed, mut marks, mut mark) = (self.packed(), 0, 1);
        while let Some((element, rest)) = split_first(packed) {
            if is_equal(element, value) {
                marks |= mark;
            }
            (packed, mark) = (rest, mark << 1);
        }
        marks
    }

    fn leaf_at(&self, index: usize) -> (usize, &Rope) {
        let (mut node, mut first) = (self, 0);
        while let children @ [_, ..] = node.children() {
            let mut at = 0;
            while first + children[at].length <= index {
                first += children[at].length;
                at += 1;
            }
            node = &children[at];
        }
        (first, node)
    }

    #[inline(always)]
    fn packed(&self) -> &[u8] {
        let Content::Leaf(packed) = &self.content else { return &[] };
        packed
    }

    #[inline(always)]
    fn children(&self) -> &[Rope] {
        let Content::Branch(children) = &self.content else { return &[] };
        children
    }

    /// Appends what becomes of this node to `level`: any number of nodes of the same height.
    fn edit_into(self, level: &mut Vec<Rope>, range: Range<usize>, edit: Edit) {
        if matches!(edit, Edit::Remove) && range.len() == self.length {
            return;
        }
        let Content::Branch(children) = self.content else { return self.edit_leaf_into(level, range, edit) };
        let (mut edited, mut first) = (Vec::with_capacity(children.len() + 1), 0);
        for child in Arc::unwrap_or_clone(children) {
            let end = first + child.length;
            if range.start < end && first < range.end {
                child.edit_into(&mut edited, range.start.saturating_sub(first)..range.end.min(end) - first, edit);
            } else {
                append(&mut edited, child);
            }
            first = end;
        }
        append_branches(level, edited);
    }

    fn edit_leaf_into(self, level: &mut Vec<Rope>, range: Range<usize>, edit: Edit) {
        let (removed, inserted) = match edit {
            Edit::RemoveEqual(value) => return append(level, self.without(value, range)),
            Edit::Remove => (range, &[][..]),
            Edit::InsertBefore(elements) => (range.start..range.start, elements),
            Edit::InsertAfter(elements) => (range.end..range.end, elements),
        };
        append(level, self.part(0..removed.start));
        append_leaves(level, inserted);
        append(level, self.part(removed.end..self.length));
    }

    /// Returns a range of a leaf. It digests the elements inside or outside of the range, whichever are fewer.
    fn part(&self, range: Range<usize>) -> Rope {
        let (packed, length) = (self.packed(), range.len());
        if length == 0 {
            return Rope::default();
        }
        if length == self.length {
            return self.clone();
        }
        let rest = skip(packed, range.start);
        let behind = if range.end == self.length { &[] } else { skip(rest, length) };
        let before = &packed[..packed.len() - rest.len()];
        let inside = &rest[..rest.len() - behind.len()];
        let mut totals = Totals::default();
        if 2 * length < self.length {
            unpack(inside).for_each(|element| totals.add((element, &[])));
        } else {
            totals = self.totals;
            unpack(before).chain(unpack(behind)).for_each(|element| totals.subtract((element, &[])));
        }
        Rope { length, totals, content: Content::Leaf(inside.into()) }
    }

    /// Returns a leaf without the elements of a range that equal `value`.
    fn without(self, value: &[u8], range: Range<usize>) -> Rope {
        let mut kept = Vec::with_capacity(LEAF_BYTES);
        let mut uncopied = self.packed();
        let (mut packed, mut at, mut count) = (uncopied, 0, 0);
        while let Some((element, rest)) = split_first(packed) {
            if is_equal(element, value) && range.start <= at && at < range.end {
                kept.extend_from_slice(&uncopied[..uncopied.len() - packed.len()]);
                uncopied = rest;
                count += 1;
            }
            (packed, at) = (rest, at + 1);
        }
        if count == 0 {
            return self;
        }
        let size = self.totals.size - count * value.len();
        let digest = self.totals.digest.wrapping_sub(digest_of((value, &[])).wrapping_mul(count as u32));
        Rope { length: self.length - count, totals: Totals { size, digest }, content: leaf_of(&kept, uncopied) }
    }
}

#[inline(always)]
fn fits_leaf(length: usize, size: usize) -> bool {
    length <= LEAF_ELEMENTS && size <= LEAF_BYTES
}

/// Appends a node to others of its height. It joins the last of them if both fit into one.
fn append(level: &mut Vec<Rope>, node: Rope) {
    if node.length == 0 {
        return;
    }
    let Some(last) = level.last_mut() else { return level.push(node) };
    match &mut last.content {
        Content::Leaf(packed) if fits_leaf(last.length + node.length, last.totals.size + node.totals.size) => {
            last.content = leaf_of(packed, node.packed());
        }
        Content::Branch(children) if children.len() + node.children().len() <= WIDTH => {
            let children = Arc::make_mut(children);
            node.children().iter().for_each(|child| append(children, child.clone()));
        }
        _ => return level.push(node),
    }
    last.length += node.length;
    last.totals.include(node.totals);
}

fn append_leaves(level: &mut Vec<Rope>, elements: &[&[u8]]) {
    let (mut leaf, mut packed) = (Rope::default(), Vec::new());
    for (at, element) in elements.iter().enumerate() {
        leaf.length += 1;
        leaf.totals.add((element, &[]));
        packed.extend_from_slice(&(element.len() as u32).to_le_bytes());
        if elements.get(at + 1).is_some_and(|next| fits_leaf(leaf.length + 1, leaf.totals.size + next.len())) {
            packed.extend_from_slice(element);
            continue;
        }
        leaf.content = leaf_of(&packed, element);
        append(level, mem::take(&mut leaf));
        packed.clear();
    }
}

fn append_branches(level: &mut Vec<Rope>, children: Vec<Rope>) {
    if children.len() > WIDTH {
        let width = children.len().div_ceil(children.len().div_ceil(WIDTH));
        return children.chunks(width).for_each(|some| append_branches(level, some.to_vec()));
    }
    let (mut length, mut totals) = (0, Totals::default());
    for child in &children {
        length += child.length;
        totals.include(child.totals);
    }
    append(level, Rope { length, totals, content: Content::Branch(Arc::new(children)) });
}

/// Joins two strings of bytes. By way of a `Vec`, a large element would be copied twice.
fn leaf_of(head: &[u8], tail: &[u8]) -> Content {
    let mut packed = Arc::<[u8]>::new_uninit_slice(head.len() + tail.len());
    let start = Arc::get_mut(&mut packed).expect("it is not shared yet").as_mut_ptr().cast::<u8>();
    // SAFETY: the two copies fill the new allocation exactly.
    unsafe {
        ptr::copy_nonoverlapping(head.as_ptr(), start, head.len());
        ptr::copy_nonoverlapping(tail.as_ptr(), start.add(head.len()), tail.len());
        Content::Leaf(packed.assume_init())
    }
}

/// Returns the first of some packed elements, and the others.
#[inline(always)]
fn split_first(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = packed.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let element;
        (element, packed) = split_first(packed)?;
        Some(element)
    })
}

fn skip(mut packed: &[u8], mut count: usize) -> &[u8] {
    while let (1.., Some((_, rest))) = (count, split_first(packed)) {
        (packed, count) = (rest, count - 1);
    }
    packed
}

/// Elements often share a prefix, so the last byte saves most calls of memcmp.
#[inline(always)]
fn is_equal(element: &[u8], value: &[u8]) -> bool {
    match (element, value) {
        ([.., left], [.., right]) if *left != *right => false,
        _ => *element == *value,
    }
}
