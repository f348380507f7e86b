//! A persistent ordered set, with rank and select in O(log n): a B+ tree whose branches count their elements.
//!
//! A branch refers to the first element of each child, and to no other. So an element that is removed or replaced is
//! freed at once. imbl's set would keep it, with all its bytes, for as long as it separates two nodes.

use std::sync::Arc;
use std::{iter, mem};

use imbl_sized_chunks::Chunk;

/// A node is split when it gets so many slots.
const WIDTH: usize = 16;
/// A node with fewer slots takes some from a neighbour, or joins it.
const WIDTH_MIN: usize = WIDTH / 3;

type Slots<T> = Arc<Chunk<T, WIDTH>>;

#[derive(Clone)]
enum Node<T> {
    Leaf(Slots<T>),
    Branch(Slots<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    first: T,
    length: usize,
    node: Node<T>,
}

#[derive(Clone)]
pub struct Ranked<T> {
    root: Node<T>,
    length: usize,
}

impl<T: Ord + Clone> Ranked<T> {
    pub fn new() -> Ranked<T> {
        Ranked { root: Node::Leaf(Slots::default()), length: 0 }
    }

    /// Builds a tree of `length` elements that come in ascending order.
    pub fn from_sorted(length: usize, elements: impl Iterator<Item = T>) -> Ranked<T> {
        let mut level: Vec<_> = grouped(length, elements).map(Node::Leaf).collect();
        while level.len() > 1 {
            level = grouped(level.len(), level.into_iter().map(Child::of)).map(Node::Branch).collect();
        }
        level.pop().map_or_else(Ranked::new, |root| Ranked { root, length })
    }

    pub fn len(&self) -> usize {
        self.length
    }

    pub fn get(&self, wanted: &T) -> Option<&T> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(children) => node = &children[child_of(children, wanted)].node,
                Node::Leaf(elements) => return search(elements, wanted).ok().map(|at| &elements[at]),
            }
        }
    }

    /// Returns the equal element that it replaces.
    pub fn insert(&mut self, element: T) -> Option<T> {
        let old = self.root.replace(&element.clone(), Some(element));
        self.length += usize::from(old.is_none());
        if self.root.width() == WIDTH {
            let mut children = Chunk::unit(Child::of(mem::replace(&mut self.root, Node::Leaf(Slots::default()))));
            balance(&mut children, 0);
            self.root = Node::Branch(Arc::new(children));
        }
        old
    }

    pub fn remove(&mut self, wanted: &T) -> Option<T> {
        let old = self.root.replace(wanted, None)?;
        self.length -= 1;
        if let Node::Branch(children) = &self.root
            && let [only] = children.as_slice()
        {
            self.root = only.node.clone();
        }
        Some(old)
    }

    /// How many elements are less than this one.
    pub fn rank(&self, element: &T) -> usize {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Branch(children) => {
                    let at = child_of(children, element);
                    (node, rank) = (&children[at].node, rank + length_of(&children[..at]));
                }
                Node::Leaf(elements) => return rank + search(elements, element).unwrap_or_else(|at| at),
            }
        }
    }

    /// The elements from this rank on.
    pub fn iter_from(&self, mut rank: usize) -> impl Iterator<Item = &T> {
        let next_leaf = move || {
            let rest = (rank < self.length).then(|| self.root.rest_of_leaf(rank))?;
            rank += rest.len();
            Some(rest)
        };
        iter::from_fn(next_leaf).flatten()
    }
}

impl<T: Ord + Clone> Node<T> {
    fn width(&self) -> usize {
        match self {
            Node::Leaf(elements) => elements.len(),
            Node::Branch(children) => children.len(),
        }
    }

    fn first(&self) -> &T {
        match self {
            Node::Leaf(elements) => &elements[0],
            Node::Branch(children) => &children[0].first,
        }
    }

    /// The element of this rank, and those that follow it in its leaf.
    fn rest_of_leaf(&self, mut rank: usize) -> &[T] {
        match self {
            Node::Leaf(elements) => &elements[rank..],
            Node::Branch(children) => {
                let mut at = 0;
                while rank >= children[at].length {
                    (at, rank) = (at + 1, rank - children[at].length);
                }
                children[at].node.rest_of_leaf(rank)
            }
        }
    }

    /// Takes out the element that equals `wanted`, and puts `new` there. The caller balances this node.
    fn replace(&mut self, wanted: &T, new: Option<T>) -> Option<T> {
        match self {
            Node::Leaf(elements) => match (search(elements, wanted), new) {
                (Ok(at), Some(new)) => Some(Arc::make_mut(elements).set(at, new)),
                (Ok(at), None) => Some(Arc::make_mut(elements).remove(at)),
                (Err(at), Some(new)) => {
                    Arc::make_mut(elements).insert(at, new);
                    None
                }
                (Err(_), None) => None,
            },
            Node::Branch(children) => {
                let (at, children) = (child_of(children, wanted), Arc::make_mut(children));
                let child = &mut children[at];
                child.length += usize::from(new.is_some());
                let old = child.node.replace(wanted, new);
                child.length -= usize::from(old.is_some());
                if *wanted <= child.first {
                    child.first = child.node.first().clone();
                }
                balance(children, at);
                old
            }
        }
    }
}

impl<T: Ord + Clone> Child<T> {
    fn of(node: Node<T>) -> Child<T> {
        let length = if let Node::Branch(children) = &node { length_of(children) } else { node.width() };
        Child { first: node.first().clone(), length, node }
    }
}

/// Divides `count` slots evenly among as few nodes as possible.
fn grouped<T>(count: usize, mut slots: impl Iterator<Item = T>) -> impl Iterator<Item = Slots<T>> {
    let nodes = count.div_ceil(WIDTH - 1);
    (0..nodes).map(move |at| Arc::new(Chunk::collect_from(&mut slots, (count + at) / nodes)))
}

fn length_of<T>(children: &[Child<T>]) -> usize {
    children.iter().map(|child| child.length).sum()
}

/// The index of the child to which an element belongs.
fn child_of<T: Ord>(children: &[Child<T>], element: &T) -> usize {
    children[1..].iter().take_while(|child| child.first <= *element).count()
}

/// As `binary_search`. In so few slots a linear search is faster, because the processor can load them ahead.
fn search<T: Ord>(elements: &[T], wanted: &T) -> Result<usize, usize> {
    let at = elements.iter().take_while(|each| *each < wanted).count();
    (elements.get(at) == Some(wanted)).then_some(at).ok_or(at)
}

/// Makes a child that is too wide share its slots with a new node, and one that is too narrow with a neighbour.
fn balance<T: Ord + Clone>(children: &mut Chunk<Child<T>, WIDTH>, at: usize) {
    let (at, mut right) = match &children[at].node {
        node if node.width() < WIDTH_MIN => (at.max(1) - 1, children.remove(at.max(1)).node),
        node if node.width() < WIDTH => return,
        Node::Leaf(_) => (at, Node::Leaf(Slots::default())),
        Node::Branch(_) => (at, Node::Branch(Slots::default())),
    };
    let mut left = children.remove(at).node;
    match (&mut left, &mut right) {
        (Node::Leaf(left), Node::Leaf(right)) => share(left, right),
        (Node::Branch(left), Node::Branch(right)) => share(left, right),
        _ => unreachable!("neighbours must have the same height"),
    }
    children.insert(at, Child::of(left));
    if right.width() > 0 {
        children.insert(at + 1, Child::of(right));
    }
}

/// The left node gets all slots if they fit, and otherwise half of them.
fn share<T: Clone>(left: &mut Slots<T>, right: &mut Slots<T>) {
    let (left, right) = (Arc::make_mut(left), Arc::make_mut(right));
    let (width, total) = (left.len(), left.len() + right.len());
    let wanted = if total < WIDTH { total } else { total / 2 };
    if width < wanted {
        left.drain_from_front(right, wanted - width);
    } else {
        right.drain_from_back(left, width - wanted);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the height.
    fn checked(node: &Node<Arc<usize>>) -> usize {
        let Node::Branch(children) = node else { return 0 };
        for child in children.iter() {
            assert!((WIDTH_MIN..WIDTH).contains(&child.node.width()));
            assert!(Arc::ptr_eq(&child.first, child.node.first()));
            assert_eq!(child.length, Child::of(child.node.clone()).length);
        }
        let heights: BTreeSet<_> = children.iter().map(|child| checked(&child.node)).collect();
        assert_eq!(heights.len(), 1);
        heights.first().unwrap() + 1
    }

    #[test]
    fn a_tree_of_sorted_elements_is_balanced() {
        for length in 0..500 {
            let ranked = Ranked::from_sorted(length, (0..length).map(Arc::new));
            checked(&ranked.root);
            assert!(ranked.iter_from(0).map(|each| **each).eq(0..length));
        }
    }

    #[test]
    fn it_follows_a_set_and_keeps_nothing_that_was_taken_out() {
        let (mut ranked, mut model) = (Ranked::new(), BTreeSet::new());
        for (step, inserts_of_ten) in [(1, 10), (7919, 7), (4999, 2), (2003, 9), (1, 0)] {
            for turn in 0..5000_usize {
                let number = turn * step % 5000;
                let (old, was_there) = match turn * turn / 7 % 10 < inserts_of_ten {
                    true => (ranked.insert(Arc::new(number)), !model.insert(number)),
                    false => (ranked.remove(&Arc::new(number)), model.remove(&number)),
                };
                assert_eq!(old.and_then(Arc::into_inner), was_there.then_some(number));
            }
            checked(&ranked.root);
            assert!(ranked.iter_from(0).map(|each| **each).eq(model.iter().copied()));
            assert!(model.iter().enumerate().all(|(rank, each)| ranked.rank(&Arc::new(*each)) == rank));
        }
        assert_eq!((ranked.len(), checked(&ranked.root)), (0, 0));
    }
}
