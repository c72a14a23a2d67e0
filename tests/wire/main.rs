//! The bytes on the wire: those of [`atomr`]'s frames, [`hostile_gossip`], typed [`payloads`], and every block of bytes
//! in `docs/wire.md` and `docs/wire-vectors.md`.
//!
//! [`notation`] encodes the words on the right of a block, by the page's rules and without the library. The result must
//! be the bytes on the left. The library must decode these into what the page says, and encode that into the same
//! bytes again. [`conversation`] repeats the example conversation with a real node, in both roles, in simulated time.

mod atomr;
mod conversation;
mod document;
mod hostile_gossip;
mod notation;
mod payloads;
mod peer;
mod vectors;

use document::{Block, blocks};

/// Blocks whose description begins with `kind`.
fn of_kind<'a>(all: &'a [Block], kind: &'a str) -> impl Iterator<Item = &'a Block> {
    all.iter().filter(move |block| block.kind.split(' ').next() == Some(kind))
}

#[test]
fn bytes_and_words_agree() {
    let all = blocks();
    assert!(all.len() >= 30, "{} blocks", all.len());
    for block in &all {
        notation::check(block).unwrap();
    }
}

#[test]
fn every_block_is_of_a_kind_that_is_checked() {
    let known = ["message", "frame", "stream", "lax", "refused", "talk", "part", "payload", "flow"];
    for block in blocks() {
        let kind = block.kind.split(' ').next().unwrap_or_default();
        assert!(known.contains(&kind), "line {}: {}", block.line, block.kind);
    }
}

#[test]
fn a_changed_byte_is_noticed() {
    for block in blocks().iter().filter(|block| !block.kind.starts_with("refused")) {
        for at in 0..block.bytes().len() {
            let mut changed = block.clone();
            changed.flip(at);
            let raw = block.kind.starts_with("lax");
            assert!(raw || notation::check(&changed).is_err(), "line {}: byte {at}", block.line);
        }
    }
}
