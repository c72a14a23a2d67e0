//! Tests that every backend must pass. Each runs on QUIC over loopback, with UDP and with TCP, and on the in-process network.
//!
//! With `CLUSTER_QUIC_NO_BATCHES=1`, each call has a stream of its own.
//!
//! On the in-process network the clock is simulated, except for the tests under `real`. Those wait for other
//! threads, which does not work with a simulated clock.

mod batches;
mod broadcast;
mod calls;
mod deadlines;
mod endings;
mod faults;
mod feeds;
mod flush;
mod harness;
mod interceptors;
mod limits;
mod losses;
mod nesting;
mod node_context;
mod runtime;
mod services;
mod shared_bytes;
mod steps;
mod stream_handlers;
mod streams;
mod traffic;
mod typed;
mod typed_streams;
mod unpolled;

use std::thread;

use harness::{InProcess, Quic};
use kit::Watchdog;
use tokio::runtime::Builder;

macro_rules! on_every_backend {
    (paused { $($paused:ident::$p:ident)* } real { $($real:ident::$r:ident)* }) => {
        mod quic {
            $(#[test] fn $p() { super::over_udp_and_tcp(super::$paused::$p); })*
            $(#[test] fn $r() { super::over_udp_and_tcp(super::$real::$r); })*
        }
        mod in_process {
            use super::{InProcess, Watchdog, limit};
            $(#[tokio::test(start_paused = true)]
            async fn $p() {
                let _watchdog = Watchdog::set(concat!("test in_process::", stringify!($p)));
                super::$paused::$p(InProcess::default()).await;
            })*
            $(#[tokio::test]
            async fn $r() { limit(super::$real::$r(InProcess::default())).await; })*
        }
    };
}

/// Runs both carriers at once, because these tests mostly wait. A panic names its carrier as the thread.
fn over_udp_and_tcp<F: Future<Output = ()>>(test: fn(Quic) -> F) {
    thread::scope(|scope| {
        for (carrier, net) in [("udp", Quic::new()), ("tcp", Quic::over_tcp())] {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            let run = move || runtime.block_on(limit(test(net)));
            thread::Builder::new().name(carrier.into()).spawn_scoped(scope, run).unwrap();
        }
    });
}

/// Fails a test that hangs. The limit is generous, because other suites run beside this one.
async fn limit(test: impl Future<Output = ()>) {
    tokio::time::timeout(std::time::Duration::from_secs(300), test).await.expect("in time");
}

on_every_backend! {
    paused {
        typed::a_method_has_typed_results_and_errors_that_name_it
        typed::raw_and_typed_calls_of_one_name_refuse_each_other
        typed::a_method_s_handler_ends_with_its_deadline_and_nesting_is_limited
        typed::a_feed_ends_with_its_stream
        typed::a_vector_of_14_mb_passes
        feeds::an_item_that_cannot_be_encoded_follows_the_earlier_ones
        typed::a_thousand_idle_subscriptions_block_nothing_and_end_when_dropped
        typed::a_subscription_ends_with_either_node_and_with_its_connection
        feeds::a_feed_runs_one_window_ahead_of_its_subscriber
        feeds::a_shutdown_delivers_the_items_that_are_ready
        feeds::an_endless_feed_does_not_delay_a_shutdown
        feeds::a_finite_feed_is_drained_by_either_node
        feeds::a_finite_feed_can_make_calls_while_it_is_drained
        feeds::a_handler_can_read_a_finite_feed_during_a_drain
        feeds::a_finite_feed_that_outlasts_the_deadline_is_not_clean
        feeds::a_deadline_in_mid_item_is_no_protocol_violation
        typed::a_topic_keeps_its_order_and_reports_what_was_not_handled
        typed::a_broadcast_names_the_members_that_have_not_handled_it
        broadcast::a_broadcast_fails_by_its_own_message_alone
        broadcast::a_broadcast_names_the_cause_of_a_loss
        broadcast::only_its_own_handler_confirms_a_topic
        broadcast::a_topic_may_be_served_a_moment_after_on_tell
        typed::a_handler_that_broadcasts_to_its_own_lane_gets_a_cycle_at_once
        typed::a_node_s_own_messages_show_its_address_at_every_hop
        typed::a_handler_s_peer_flushes_and_ends_alike_for_the_node_itself
        typed::a_node_s_own_stuck_lane_is_reported
        typed::a_node_s_own_messages_are_in_its_statistics
        typed::subscriptions_do_not_count_against_max_streams
        typed::a_node_with_total_memory_serves_itself
        typed::a_gossip_topic_pushes_out_only_its_own_messages
        typed::beside_a_topic_a_full_inbox_gets_the_latest_gossip
        traffic::both_directions_share_one_association
        traffic::order_is_kept_per_target
        traffic::a_frame_of_the_largest_size_passes
        traffic::simultaneous_dials_lose_nothing
        traffic::what_comes_before_start_waits
        traffic::any_serde_gossip_passes
        traffic::any_serde_tell_passes
        traffic::flush_without_tells_is_done_at_once
        traffic::connecting_waits_for_the_association
        batches::calls_made_together_have_their_own_outcomes
        batches::a_cancellation_or_deadline_ends_only_its_own_handler
        batches::calls_made_together_are_not_repeated_after_a_lost_connection
        batches::unexpectedly_large_responses_arrive_although_nobody_polls_some
        shared_bytes::an_owner_is_dropped_under_no_lock
        shared_bytes::shared_fields_arrive_whole_at_any_length
        shared_bytes::a_shared_request_is_held_until_it_is_sent_and_no_longer
        batches::calls_that_are_dropped_in_their_first_poll_start_no_handler
        calls::a_call_gets_its_answer
        calls::each_failure_of_a_call_has_its_error
        calls::a_handler_ends_with_its_call
        calls::calls_run_at_the_same_time
        calls::more_calls_than_permitted_wait
        calls::a_call_that_is_given_up_keeps_no_place
        calls::calls_of_the_largest_size_pass_beside_small_ones
        calls::a_shutdown_lets_calls_end
        calls::handlers_of_tells_can_ask_the_sender
        unpolled::unpolled_large_calls_hold_no_capacity
        unpolled::unpolled_small_calls_hold_no_permits
        unpolled::unpolled_typed_own_and_nested_calls_hold_up_nobody
        unpolled::an_unpolled_call_ends_with_its_deadline_or_when_dropped
        unpolled::an_unpolled_open_stream_holds_no_permit
        streams::a_stream_carries_bytes_both_ways
        streams::each_end_of_a_stream_is_told_apart
        streams::a_reader_that_stands_still_stops_its_writer_alone
        streams::more_streams_than_permitted_wait
        streams::a_shutdown_lets_streams_end
        streams::a_stream_goes_on_after_its_handler
        streams::handlers_that_never_end_stop_neither_calls_nor_the_next_connection
        stream_handlers::busy_handlers_mean_backpressure_and_lose_no_stream
        stream_handlers::the_shutdown_of_a_refused_stream_fails
        stream_handlers::abandoned_streams_do_not_block_new_ones
        stream_handlers::a_handler_awaits_the_end_of_its_stream_and_of_its_node
        stream_handlers::a_shutdown_that_interrupts_a_stream_is_not_clean
        nesting::calls_around_a_ring_are_all_answered
        nesting::large_calls_around_a_ring_are_all_answered
        nesting::calls_from_a_handler_s_other_task_are_all_answered
        nesting::streams_around_a_ring_all_arrive
        nesting::a_call_that_is_nested_too_deep_fails_at_once
        nesting::a_chain_of_spawned_calls_has_no_depth
        calls::raw_responses_are_not_copied_before_they_have_capacity
        calls::failing_calls_and_streams_yield
        limits::a_peer_that_was_not_started_is_stuck
        limits::bad_calls_are_typed_errors
        limits::gossip_of_another_type_costs_that_message_alone
        limits::gossip_to_nobody_keeps_the_latest
        faults::tells_survive_any_number_of_cuts
        faults::a_restarted_peer_gets_only_what_was_never_sent
        faults::another_cluster_is_refused_on_both_sides
        faults::an_unreachable_peer_s_tells_expire
        faults::an_idle_association_is_released_and_comes_back
        faults::a_drain_delivers_everything
        faults::both_sides_drain
        faults::dropping_the_last_handle_says_goodbye
        faults::a_tell_whose_handler_panics_is_lost_to_its_sender
        faults::a_node_that_shuts_down_under_load_acknowledges_what_it_took
        faults::a_report_counts_every_loss_of_the_drain
        faults::after_a_shutdown_the_address_is_free_and_events_end
        faults::the_last_gossip_is_sent_before_goodbye
        faults::peers_that_are_not_needed_are_forgotten
        endings::dropping_the_last_handle_reports_what_is_pending
        losses::a_quarantined_peer_is_refused_until_it_restarts
        flush::an_earlier_loss_is_reported_once
        flush::the_first_of_many_tells_fails
        flush::concurrent_flushes_all_report_and_a_cancelled_one_does_not
        flush::a_loss_outlives_the_record_of_its_peer
        flush::a_shutdown_leaves_its_losses_to_the_next_flush
        typed_streams::upload_ends_with_response_or_error
        typed_streams::duplex_carries_items_and_errors
        typed_streams::slow_reader_stops_sender_and_cancelled_sends_stay_whole
        typed_streams::caller_and_deadline_cancel_handlers
        typed_streams::handler_reads_what_a_departed_caller_has_finished
        typed_streams::duplex_ends_with_handler_and_its_sender
        typed_streams::feed_ends_with_application_error
        typed_streams::shutdown_drains_typed_streams
        typed_streams::cancelled_send_has_sent_nothing
        typed_streams::accepted_item_leaves_by_itself
        typed_streams::panic_or_abort_is_no_clean_end
        typed_streams::idle_stream_can_end_with_either_node
        deadlines::expired_request_is_not_sent
        interceptors::replacement_also_judges_waiting_requests
        interceptors::unrelated_handler_does_not_repeat_the_interceptor
        interceptors::no_spelling_hides_a_handler
        interceptors::outgoing_interceptor_s_own_requests_get_too_deep
        interceptors::refused_message_has_its_reason
        interceptors::node_context_is_never_overtaken
        interceptors::node_context_ends_with_its_process_and_is_not_passed_on
        node_context::queued_messages_see_a_rotated_token
        interceptors::raw_tells_pass_a_topic_above_them
        services::context_reaches_every_handler
        services::nested_call_inherits_context_only_if_asked
        services::interceptor_guards_raw_handlers
        services::interceptor_sees_outcomes_and_can_time_out
        services::interceptor_outlives_request_and_delays_nothing
        services::deferred_node_loses_nothing
        services::every_handler_is_named_and_removable
    }
    real {
        steps::every_request_at_the_outgoing_hook
        steps::every_request_at_a_deferred_start
        steps::every_request_at_the_incoming_hook
        steps::every_request_in_its_handler
        interceptors::timeout_keeps_a_lane_s_order
        interceptors::new_interceptor_stops_a_run_of_tells
        services::interceptor_guards_tells_that_waited_for_their_handler
        services::interceptors_see_refuse_and_amend
        services::only_unhandled_tells_come_back
        typed::a_node_that_drains_refuses_its_own_new_calls_and_returns_its_lost_tells
        typed::tells_go_to_the_longest_prefix_and_the_rest_to_any_kind_of_handler
        calls::calls_do_not_wait_for_tells
        limits::a_full_lane_hands_the_tell_back
        limits::who_waits_for_room_is_not_overtaken
        limits::a_blocked_sink_delays_its_lane_alone
        limits::a_lane_that_stands_still_is_reported_once
        endings::a_drain_past_its_deadline_reports_the_exact_loss
        endings::two_shutdowns_at_once_end_at_the_earlier_deadline
        endings::no_handler_is_called_after_the_earlier_of_two_deadlines
        endings::a_shutdown_that_was_given_up_can_be_ended
        endings::a_shutdown_goes_on_without_its_caller
        endings::a_peer_that_is_away_lets_handlers_answer
        endings::what_lasts_too_long_does_not_end_handlers_early
        endings::gossip_before_a_shutdown_makes_a_connection
        endings::a_node_ends_with_its_runtime
        runtime::every_operation_fails_when_the_runtime_is_dropped
        losses::what_is_lost_in_a_drain_is_given_back
    }
}
