//! The memory of one Lua state. It knows all its blocks, so it can free them without Lua, in whatever state that is.

use std::collections::BTreeSet;
use std::ptr::{self, null_mut};

use crate::collections::reclaim;

const ALIGNMENT: usize = 16;
/// Smaller blocks are cut from chunks, and reused only for blocks of their size. AddressSanitizer can't see into
/// a chunk, so with it every object comes from `malloc`.
const SMALL_BYTES_MAX: usize = if cfg!(feature = "sanitize") { 0 } else { 512 };
const CHUNK_BYTES: usize = 32 << 10;
/// What `malloc` and `blocks` need for a block.
const OVERHEAD_BYTES: usize = 40;

pub struct Heap {
    /// By size, the first free block. Each begins with the address of the next.
    free: [*mut u8; SMALL_BYTES_MAX / ALIGNMENT + 1],
    /// The unused end of the last chunk.
    rest: (*mut u8, usize),
    /// The addresses of chunks and large blocks.
    blocks: BTreeSet<usize>,
    pub bytes: usize,
}

impl Heap {
    pub fn new() -> Self {
        Heap { free: [null_mut(); _], rest: (null_mut(), 0), blocks: BTreeSet::new(), bytes: 0 }
    }

    /// As `lua_Alloc`. `block` is null, or has `old` bytes of this heap. After a failure, the heap may only be dropped.
    pub unsafe fn resize(&mut self, block: *mut u8, old: usize, new: usize) -> *mut u8 {
        unsafe {
            if old > SMALL_BYTES_MAX && new > SMALL_BYTES_MAX {
                let moved = libc::realloc(block.cast(), new).cast::<u8>();
                if !moved.is_null() {
                    self.blocks.remove(&(block as usize));
                    self.blocks.insert(moved as usize);
                    self.bytes = self.bytes - old + new;
                }
                return moved;
            }
            let moved = if new == 0 { null_mut() } else { self.allocate(new) };
            if !block.is_null() {
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, old.min(new));
                }
                self.release(block, old);
            }
            moved
        }
    }

    unsafe fn allocate(&mut self, size: usize) -> *mut u8 {
        unsafe {
            if size > SMALL_BYTES_MAX {
                return self.allocate_large(size);
            }
            let class = size.div_ceil(ALIGNMENT);
            let (first, size) = (self.free[class], class * ALIGNMENT);
            if !first.is_null() {
                self.free[class] = first.cast::<*mut u8>().read();
                return first;
            }
            if self.rest.1 < size {
                self.rest = (self.allocate_large(CHUNK_BYTES), CHUNK_BYTES);
            }
            let (block, left) = self.rest;
            self.rest = (block.wrapping_add(size), left - size);
            block
        }
    }

    unsafe fn allocate_large(&mut self, size: usize) -> *mut u8 {
        unsafe {
            let block = libc::malloc(size).cast::<u8>();
            self.blocks.insert(block as usize);
            self.bytes += size + OVERHEAD_BYTES;
            block
        }
    }

    unsafe fn release(&mut self, block: *mut u8, size: usize) {
        unsafe {
            if size > SMALL_BYTES_MAX {
                self.blocks.remove(&(block as usize));
                self.bytes -= size + OVERHEAD_BYTES;
                libc::free(block.cast());
            } else {
                let first = &mut self.free[size.div_ceil(ALIGNMENT)];
                block.cast::<*mut u8>().write(*first);
                *first = block;
            }
        }
    }
}

struct Blocks(BTreeSet<usize>);

impl Drop for Blocks {
    fn drop(&mut self) {
        // SAFETY: each is from `malloc`, and its heap is gone.
        self.0.iter().for_each(|block| unsafe { libc::free(*block as *mut _) });
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        reclaim::free(self.bytes / CHUNK_BYTES, Blocks(std::mem::take(&mut self.blocks)));
    }
}
