//! Tests that a backlog of tells does not delay gossip.
//!
//! The table lists each place where other traffic could delay gossip, and the test that it does not. Tests outside this folder
//! are given with their path or suite. Most run in simulated time with a fixed seed, and `--nocapture` prints their figures.
//!
//! | place | test |
//! |---|---|
//! | our queue: one per lane | [`backlog`]`::gossip_takes_as_long_beside_any_number_of_tells` |
//! | that queue's lock | src/peer/mod.rs `gossip_waits_for_no_tell_lane_s_lock` |
//! | a worker that waits for that lock | src/peer/outbound/tests.rs `a_large_tell_is_a_chunk_of_its_own_in_its_place` |
//! | a worker that runs serde | src/payload/cbor/tests/workers.rs |
//! | the queue's budget | [`backlog`]`::a_node_s_budget_is_no_matter_of_gossip_s`; conformance `a_full_lane_hands_the_tell_back` |
//! | quinn's send window, which all lanes would share | [`window`]`::as_many_lanes_as_there_may_be_leave_room_for_gossip` |
//! | the same, with a peer's larger windows | [`window`]`::a_peer_s_larger_windows_leave_room_for_gossip` |
//! | the same, with tells of 16 MiB | [`window`]`::the_largest_tells_in_all_lanes_leave_room_for_gossip` |
//! | the receiver's connection window | [`receiver`]`::a_lane_that_stands_still_delays_no_other` |
//! | priority among streams | [`priority`]`::gossip_goes_before_the_tells_of_all_lanes` |
//! | control before gossip | [`priority`]`::acknowledgements_go_before_gossip` |
//! | priority is set before the first write | [`priority`]`::the_first_gossip_goes_before_what_was_written_earlier` |
//! | quinn's fairness among streams stays on | [`priority`]`::gossip_goes_before_the_rest_of_a_tell` |
//! | small segments: coalesced as they are queued | src/peer/outbound/tests.rs `small_tells_go_in_chunks` |
//! | small segments: coalesced as they are resent | src/peer/outbound/tests.rs `small_chunks_of_a_patient_time_are_resent_together` |
//! | small segments: held back while many are in flight | [`backlog`]`::a_writer_whose_lane_is_full_of_small_segments_waits_for_more` |
//! | the network's queue | [`backlog`]`::gossip_takes_as_long_beside_any_number_of_tells` |
//! | the network's queue, both ways | `both::tells_in_both_directions_delay_gossip_in_neither` |
//! | the receiver's socket | src/backend/quic/settings.rs `the_socket_holds_a_burst` |
//! | the accept loop: a peer's streams | hostile `a_half_open_stream_stalls_nobody` |
//! | the accept loop: a node's connections | [`peers`]`::handshakes_that_stand_still_delay_nobody_s` |
//! | delivery off the workers | [`receiver`]`::sinks_that_block_in_every_lane_delay_no_gossip` |
//! | gossip and blocking threads | [`receiver`]`::gossip_needs_no_blocking_thread` |
//! | a reader per lane | [`receiver`]`::a_lane_that_stands_still_delays_no_other` |
//! | byte streams and gossip | [`streams`]`::gossip_beside_everything_takes_as_long_as_beside_tells` |
//! | byte streams and calls | [`streams`]`::calls_go_before_streams_and_tells_get_their_turn` |
//! | the runtime's queue of tasks | [`streams`]`::a_task_waits_behind_few_of_many_calls_that_arrive_together` |
//! | the same, with feeds | [`streams`]`::a_task_waits_behind_few_of_many_subscriptions` |
//! | large tells and small ones | [`backlog`]`::tells_of_16_mib_delay_their_own_lane_alone` |
//! | the application's runtime | [`runtime`]`::a_transport_with_threads_of_its_own_needs_none_of_the_application_s` |
//! | peers among each other | [`peers`]`::a_peer_that_takes_nothing_delays_no_other` |

mod admission;
mod backlog;
mod both;
mod cluster;
mod crowd;
mod delays;
mod differential;
mod gate;
mod large_packets;
mod mass_join;
mod migration;
mod pacing;
mod peers;
mod priority;
mod reachability;
mod receiver;
mod room;
mod runtime;
mod stalled;
mod streams;
mod total_memory;
mod tuning;
mod two_way;
mod window;
