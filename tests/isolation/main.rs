//! Tests that a backlog of tells does not delay gossip.
//!
//! The table lists each place where tells could delay gossip, and the test for it. To prove that a test works, the
//! code that prevents the delay was removed by hand, and the test failed. The last columns say what was changed,
//! and how the test failed. Tests outside this folder are given with their path.
//!
//! | place | test | change | how the test failed |
//! |---|---|---|---|
//! | our queue: one per lane | [`backlog`]`::gossip_takes_as_long_beside_any_number_of_tells` | gossip's writer waits until the tells are acknowledged | 35 ms instead of 11 ms beside one tell |
//! | its lock | src/peer/mod.rs `gossip_waits_for_no_tell_lane_s_lock` | `send_gossip`, or gossip's writer, looks at the tell lanes first | no gossip in 10 s while they are locked |
//! | a worker that waits for it | src/peer/outbound/tests.rs `a_large_tell_is_a_chunk_of_its_own_in_its_place` | large tells are copied under the lock | an assertion |
//! | a worker that runs serde | src/payload/cbor/tests/workers.rs | `before_serde` does nothing | the woken task does not run in 10 s |
//! | its budget | [`backlog`]`::a_node_s_budget_is_no_matter_of_gossip_s`; conformance `a_full_lane_hands_the_tell_back` | gossip takes from the node's budget | gossip is refused |
//! | quinn's send window, which all lanes would share | [`window`]`::as_many_lanes_as_there_may_be_leave_room_for_gossip` | it has no limit: 1 MiB | 33 ms, at most 178 ms, instead of 14 and 16 ms |
//! | the same, with a peer's larger windows | [`window`]`::a_peer_s_larger_windows_leave_room_for_gossip` | the same | 58 ms, at most 447 ms, instead of 14 and 16 ms |
//! | the same, with tells of 16 MiB | [`window`]`::the_largest_tells_in_all_lanes_leave_room_for_gossip` | the same | 35 ms, at most 217 ms, instead of 14 and 18 ms |
//! | the receiver's connection window | [`receiver`]`::a_lane_that_stands_still_delays_no_other` | the maximum: as large as one stream's | no gossip in 10 s |
//! | priority among streams | [`priority`]`::gossip_goes_before_the_tells_of_all_lanes` | gossip's priority is the tells' | 3.1 s, at most 3.8 s, instead of 26 and 42 ms |
//! | control before gossip | [`priority`]`::acknowledgements_go_before_gossip` | control's priority is below gossip's | acknowledged after 3.4 s instead of within 100 ms |
//! | set before the first write | [`priority`]`::the_first_gossip_goes_before_what_was_written_earlier` | set after the first write | 230 to 260 ms instead of 36 to 72 ms |
//! | fairness stays on | [`priority`]`::gossip_goes_before_the_rest_of_a_tell` | `send_fairness(false)` | 99 of 100 had not arrived 3 s after the last |
//! | small segments: coalesced as they are queued | src/peer/outbound/tests.rs `small_tells_go_in_chunks` | a chunk for each frame, and `take` puts none together | 1000 chunks of 80 bytes |
//! | put together as they are sent | src/peer/outbound/tests.rs `small_chunks_of_a_patient_time_are_resent_together` | `take` puts none together | the first chunk has one tell of 990 |
//! | held back in a crowd | [`backlog`]`::a_writer_whose_lane_is_full_of_small_segments_waits_for_more` | the writer's wait | 10 001 segments of 80 bytes in flight, instead of below 100 |
//! | the network's queue | [`backlog`]`::gossip_takes_as_long_beside_any_number_of_tells` | the default controller: Cubic | 726 ms, at most 810 ms, instead of 14 and 31 ms |
//! | the network's queue, both ways | `both::tells_in_both_directions_delay_gossip_in_neither` | the other direction never counts as busy | fails; in the controller's model the two get 0.58 to 0.60 of a 10 Mbit/s link instead of 0.75 |
//! | the receiver's socket | src/backend/quic/settings.rs `the_socket_holds_a_burst` | the receive buffer's size | 212 992 bytes; of a burst of 1497 packets 92 were held |
//! | the accept loop: a peer's streams | hostile `a_half_open_stream_stalls_nobody` | `accept_streams` reads each header before it takes the next stream | stalled by the half-open stream |
//! | a node's connections | [`peers`]`::handshakes_that_stand_still_delay_nobody_s` | the hub greets one connection after the other | connected after 5 s instead of within 100 ms |
//! | delivery off the workers | [`receiver`]`::sinks_that_block_in_every_lane_delay_no_gossip` | the sink is called by the lane's reader, on the worker | the second lane's sink is not even called |
//! | gossip and blocking threads | [`receiver`]`::gossip_needs_no_blocking_thread` | gossip takes a turn on a blocking thread | no gossip in 10 s while the only one is taken |
//! | a reader per lane | [`receiver`]`::a_lane_that_stands_still_delays_no_other` | readers wait for room one after the other | other lanes' tells are not acknowledged in 10 s |
//! | byte streams and gossip | [`streams`]`::gossip_beside_everything_takes_as_long_as_beside_tells` | streams' priority is above gossip's | 100 of 100 had not arrived 3 s after the last |
//! | byte streams and calls | [`streams`]`::calls_go_before_streams_and_tells_get_their_turn` | streams have the priority of calls | calls took 37 ms instead of 27 |
//! | the runtime's queue of tasks | [`streams`]`::a_task_waits_behind_few_of_many_calls_that_arrive_together` | all calls are started at once | a task waited behind 255 calls |
//! | the same, with feeds | [`streams`]`::a_task_waits_behind_few_of_many_subscriptions` | no subscription waits for a turn | a task waited behind 176 items |
//! | large tells and small ones | [`backlog`]`::tells_of_16_mib_delay_their_own_lane_alone` | a connection writes one lane's chunk at a time | 3.6 s, at most 4.2 s, instead of 12 and 28 ms |
//! | the application's runtime | [`runtime`]`::a_transport_with_threads_of_its_own_needs_none_of_the_application_s` | `Runtime::Dedicated` runs on the current one | no gossip in 10 s |
//! | peers among each other | [`peers`]`::a_peer_that_takes_nothing_delays_no_other` | one lock for all calls of sinks; or readers of all peers wait for room one after the other | no tells to a third node in 10 s |
//!
//! "x, at most y" are the median and the longest of gossip's delays. Most tests run in simulated time with a fixed
//! seed. The figures are from the day on which each change was tried. `--nocapture` prints the present ones.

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
