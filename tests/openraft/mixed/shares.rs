//! Calls, tells and byte streams each keep a tenth of a link of 20 Mbit/s, however many streams the others use.

use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use kit::Random;
use kit::trickle::seeded;
use tokio::time::sleep;

use super::cluster::{Arrivals, MixedCluster, PROMPT};
use super::load::LARGE;
use super::load::Load::{self, MeasuredStream, Requests, Responses, Streams, Tells};
use super::probe::Probe;
use crate::cluster::config;

async fn loaded(loads: &[Load], random: &mut Random) -> MixedCluster {
    let cluster = MixedCluster::new(20, config()).await;
    for load in loads {
        load.start(&cluster, random).await;
    }
    cluster
}

async fn a_small_tell_is_prompt(load: Load) {
    let mut random = seeded();
    let cluster = loaded(&[load], &mut random).await;
    let longest = Probe::new(&cluster, 2, Duration::from_secs(5), &mut random).tell().await;
    println!("a tell beside {load:?}: {longest:?}");
    assert!(longest < PROMPT, "a tell took {longest:?} or more");
    cluster.survived().unwrap();
}

async fn keeps_a_tenth(bytes: fn(&Arrivals) -> &AtomicUsize, loads: &[Load]) {
    let cluster = loaded(loads, &mut seeded()).await;
    sleep(Duration::from_secs(1)).await;
    let share = cluster.share(bytes(&cluster.arrivals), Duration::from_secs(2)).await;
    println!("{loads:?}: {share:.3} of the link");
    assert!(share >= 0.1, "{share:.3} of the link");
    cluster.survived().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_small_tell_is_prompt_beside_8_large_requests() {
    a_small_tell_is_prompt(Requests(8, LARGE)).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_tell_is_prompt_beside_8_large_responses() {
    a_small_tell_is_prompt(Responses(8, LARGE)).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_tell_is_prompt_beside_256_large_requests() {
    a_small_tell_is_prompt(Requests(256, LARGE)).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_tell_is_prompt_beside_256_large_responses() {
    a_small_tell_is_prompt(Responses(256, LARGE)).await;
}

#[tokio::test(start_paused = true)]
async fn one_lane_keeps_a_tenth_beside_requests_and_streams() {
    keeps_a_tenth(|seen| &seen.tell_bytes, &[Tells(1), Requests(256, LARGE), Streams(16)]).await;
}

#[tokio::test(start_paused = true)]
async fn one_stream_keeps_a_tenth_beside_requests_and_tells() {
    keeps_a_tenth(|seen| &seen.stream_bytes, &[MeasuredStream, Requests(256, LARGE), Tells(7)])
        .await;
}

#[tokio::test(start_paused = true)]
async fn one_caller_s_requests_keep_a_tenth_beside_tells_and_streams() {
    keeps_a_tenth(|seen| &seen.call_bytes, &[Requests(1, LARGE), Tells(7), Streams(16)]).await;
}

#[tokio::test(start_paused = true)]
async fn one_lane_keeps_a_tenth_beside_responses_and_streams() {
    keeps_a_tenth(|seen| &seen.tell_bytes, &[Tells(1), Responses(256, LARGE), Streams(16)]).await;
}

#[tokio::test(start_paused = true)]
async fn one_stream_keeps_a_tenth_beside_responses_and_tells() {
    keeps_a_tenth(|seen| &seen.stream_bytes, &[MeasuredStream, Responses(256, LARGE), Tells(7)])
        .await;
}

#[tokio::test(start_paused = true)]
async fn one_caller_s_responses_keep_a_tenth_beside_tells_and_streams() {
    keeps_a_tenth(|seen| &seen.call_bytes, &[Responses(1, LARGE), Tells(7), Streams(16)]).await;
}

#[tokio::test(start_paused = true)]
async fn one_lane_keeps_a_tenth_beside_streams() {
    keeps_a_tenth(|seen| &seen.tell_bytes, &[Tells(1), Streams(16)]).await;
}
