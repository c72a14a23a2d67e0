use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use tokio::time::timeout;

use super::*;
use crate::wire::address::Incarnation;
use crate::wire::frame::{self, FrameDecoder, RemoteTellRef, Run, TellDecoder};

const LANE: Lane = Lane::Tell(0);

fn instance(n: u64) -> Instance {
    Instance { incarnation: Incarnation(n), session: 0 }
}

fn run(numbers: std::ops::Range<u64>) -> Run {
    let mut buf = BytesMut::new();
    for n in numbers.clone() {
        let payload = n.to_le_bytes();
        let tell =
            RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
        frame::encode_tell(&tell, tell.encoded_len() as u32, &mut buf);
    }
    let len = buf.len();
    let frames = numbers.end - numbers.start;
    Run { frames, len, pieces: [buf.freeze()].into(), ..Run::default() }
}

/// Handles all taken tells, and returns their numbers.
fn handle(mut taken: Taken) -> Vec<u64> {
    let pieces = std::mem::take(&mut taken.run.pieces);
    let mut numbers = Vec::new();
    for piece in &pieces {
        let mut rest = &piece[..];
        while let Some(frame) = frame::next_frame(&mut rest) {
            let tell = TellDecoder::default().decode(frame).unwrap();
            numbers.push(u64::from_le_bytes(tell.payload.try_into().unwrap()));
            taken.handled(frame::PREFIX + frame.len());
        }
    }
    numbers
}

/// The sequence number up to which each lane was handled.
fn positions(inbound: &Inbound) -> Vec<(Lane, u64)> {
    inbound.handled().iter().map(|handled| (handled.lane, handled.next)).collect()
}

/// A lane from a peer's first incarnation, over its first connection.
fn lane() -> (Inbound, u64, Arc<InboundLane>) {
    let inbound = Inbound::new(1 << 20, 32 << 20);
    inbound.adopt(instance(1));
    let epoch = inbound.fence();
    let lane = inbound.lane(epoch, LANE).unwrap();
    (inbound, epoch, lane)
}

async fn take(lane: &Arc<InboundLane>, epoch: u64, numbers: std::ops::Range<u64>) -> Taken {
    lane.take(epoch, numbers.start, run(numbers)).await.unwrap().expect("not fenced")
}

#[tokio::test]
async fn tells_received_twice_are_handled_once() {
    let (inbound, epoch, lane) = lane();
    assert_eq!(handle(take(&lane, epoch, 0..5).await), [0, 1, 2, 3, 4]);
    assert_eq!(inbound.resume().unwrap().next, [(LANE.id(), 5)]);
    // The next connection sends again what was not acknowledged.
    let epoch = inbound.fence();
    assert_eq!(handle(take(&lane, epoch, 3..8).await), [5, 6, 7]);
    assert_eq!(inbound.stats()[0].1.duplicates, 2);
    assert_eq!(positions(&inbound), [(LANE, 8)]);
    assert!(inbound.is_settled());
}

#[tokio::test]
async fn readers_of_an_old_connection_can_pass_nothing_on() {
    let (inbound, old, lane) = lane();
    drop(take(&lane, old, 0..2).await);
    let new = inbound.fence();
    assert!(lane.take(old, 2, run(2..3)).await.unwrap().is_none());
    assert!(inbound.lane(old, LANE).is_none());
    assert_eq!(inbound.resume().unwrap().next, [(LANE.id(), 2)]);
    assert_eq!(handle(take(&lane, new, 2..3).await), [2]);
}

#[tokio::test]
async fn a_new_instance_gets_no_acknowledgements_of_the_old_one() {
    let (inbound, epoch, lane) = lane();
    let of_the_old = take(&lane, epoch, 0..5).await;
    inbound.adopt(instance(2));
    assert_eq!(inbound.resume().unwrap().next, []);
    assert_eq!(positions(&inbound), []);
    let epoch = inbound.fence();
    assert_eq!(handle(of_the_old), [0, 1, 2, 3, 4]);
    assert_eq!(handle(take(&lane, epoch, 0..2).await), [0, 1]);
    assert_eq!(positions(&inbound), [(LANE, 2)]);
}

#[tokio::test(start_paused = true)]
async fn the_next_tells_wait_until_the_handler_has_finished() {
    let (inbound, epoch, lane) = lane();
    let mut busy = take(&lane, epoch, 0..3).await;
    assert!(!inbound.is_settled());
    let second = Duration::from_secs(1);
    // This also holds for tells from the next connection.
    let epoch = inbound.fence();
    assert!(timeout(second, take(&lane, epoch, 3..4)).await.is_err());
    assert!(timeout(second, inbound.settled()).await.is_err());
    for n in 1..=3 {
        assert_eq!(positions(&inbound), [(LANE, n - 1)], "not handled yet");
        busy.handled(10);
        assert_eq!(positions(&inbound), [(LANE, n)]);
    }
    drop(busy);
    timeout(second, inbound.settled()).await.expect("nobody is busy");
    assert_eq!(handle(take(&lane, epoch, 3..4).await), [3]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// The decoder remembers the frame before. That may only make it faster.
    #[test]
    fn decoding_does_not_depend_on_the_frame_before(
        frames in proptest::collection::vec(
            ("[ab]{0,2}", "[ab]{0,2}", proptest::option::of("[ab]{0,2}"), (0..36_u8, any::<u8>())), 1..12)
    ) {
        let mut encoded = Vec::new();
        for (target_path, manifest, sender_path, (at, byte)) in &frames {
            let sender_path = sender_path.as_deref();
            let tell = RemoteTellRef { target_path, manifest, payload: b"x", sender_path };
            let mut buf = BytesMut::new();
            frame::encode_tell(&tell, tell.encoded_len() as u32, &mut buf);
            // A third of the frames is damaged: invalid text, wrong lengths.
            let at = usize::from(*at);
            if let Some(damaged) = buf[frame::PREFIX..].get_mut(at) {
                *damaged = *byte;
            }
            encoded.push(buf);
        }
        let mut decoder = TellDecoder::default();
        for frame in &encoded {
            let frame = &frame[frame::PREFIX..];
            prop_assert_eq!(decoder.decode(frame), TellDecoder::default().decode(frame));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// However a stream is cut into chunks, the same frames come out.
    #[test]
    fn any_chunks_make_the_same_frames(cuts in proptest::collection::vec(prop_oneof![1..200_usize, 500..4000_usize], 1..60), batch in 1..5_usize) {
        let whole = run(0..600);
        let mut decoder = FrameDecoder::default();
        let mut rest = whole.pieces[0].clone();
        let mut chunks = Vec::new();
        let (mut bytes, mut frames) = (Vec::new(), 0);
        let mut cuts = cuts.into_iter().cycle();
        while !rest.is_empty() {
            chunks.push(rest.split_to(cuts.next().unwrap().min(rest.len())));
            if (chunks.len() == batch || rest.is_empty())
                && let Some(run) = decoder.push_all(&mut chunks).unwrap()
            {
                prop_assert_eq!(run.len, run.pieces.iter().map(Bytes::len).sum::<usize>());
                for piece in &run.pieces {
                    prop_assert_eq!(frame::whole_frames(piece, u64::MAX).unwrap().1, piece.len());
                    bytes.extend_from_slice(piece);
                }
                frames += run.frames;
            }
        }
        prop_assert_eq!(frames, 600);
        prop_assert_eq!(&bytes[..], &whole.pieces[0][..]);
        prop_assert_eq!(decoder.pending(), 0);
    }
}

#[test]
fn frames_can_be_skipped_across_pieces() {
    let pieces: VecDeque<_> = [0..3, 3..4, 4..9].into_iter().flat_map(|n| run(n).pieces).collect();
    let len = pieces.iter().map(Bytes::len).sum();
    let bytes = |run: &Run| run.pieces.iter().flatten().copied().collect::<Vec<_>>();
    for skip in 0..12 {
        let mut run = Run { pieces: pieces.clone(), frames: 9, len, ..Run::default() };
        assert_eq!(run.skip(skip), Ok(skip.min(9)));
        assert_eq!(run.frames, 9 - skip.min(9));
        assert_eq!(run.len, self::run(skip.min(9)..9).len);
        assert_eq!(bytes(&run), bytes(&self::run(skip.min(9)..9)));
        run.compact();
        assert_eq!(bytes(&run), bytes(&self::run(skip.min(9)..9)));
    }
}

#[test]
fn length_prefixes_are_checked_before_anything_is_gathered() {
    let push = |bytes: &'static [u8]| {
        FrameDecoder::default().push_all(&mut vec![Bytes::from_static(bytes)])
    };
    assert_eq!(push(&[0, 0, 0, 0]).unwrap_err(), FrameError::Empty);
    let huge = push(&[0xff; 4]).unwrap_err();
    assert!(matches!(huge, FrameError::TooLarge { .. }));
    assert!(push(&[1, 0, 0, 0]).unwrap().is_none(), "16 MiB are within the limit");
}

#[test]
fn the_memory_of_a_large_frame_is_free_when_it_is_handled() {
    let payload = vec![0; 100_000];
    let large =
        RemoteTellRef { target_path: "/a", manifest: "m", payload: &payload, sender_path: None };
    let mut stream = BytesMut::new();
    frame::encode_tell(&large, large.encoded_len() as u32, &mut stream);
    let len = stream.len();
    stream.extend_from_slice(&run(0..3).pieces[0]);
    // As packets bring it: the last one also has the small frames.
    let mut stream = stream.freeze();
    let mut chunks = Vec::new();
    while !stream.is_empty() {
        chunks.push(stream.split_to(stream.len().min(1200)));
    }
    let run = FrameDecoder::default().push_all(&mut chunks).unwrap().unwrap();
    assert_eq!((run.frames, run.pieces[0].len()), (4, len));
    assert!(run.pieces[0].is_unique(), "the small frames are in other memory");
}
