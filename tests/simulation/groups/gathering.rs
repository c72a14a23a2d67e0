//! Calls to all members, and quorums.

use cluster_quic::status::Code;
use tokio::time::{Instant, timeout};

use super::*;

/// Member `n` takes `times[n]` ms. It fails if that is odd.
async fn cluster(times: &[u64]) -> Cluster {
    let cluster = Cluster::new(1, times.len());
    cluster.serve_all(MS(0)).await;
    for (n, &time) in times.iter().enumerate() {
        let result =
            move || if time % 2 == 0 { Ok(()) } else { Err(Status::new(Code::Aborted, "odd")) };
        cluster.serve(n, WORK, move |_| (MS(time), result()));
    }
    cluster
}

fn numbers(responses: &[(Address, usize)]) -> Vec<usize> {
    let number = |(member, n): &(Address, usize)| {
        assert_eq!(member.host(), format!("n{n}"));
        *n
    };
    responses.iter().map(number).collect()
}

#[tokio::test(start_paused = true)]
async fn deadline_leaves_a_partial_result_that_says_who_is_missing() {
    let cluster = cluster(&[200, 100, 51, 5000]).await;
    let partial = cluster.group.all(WORK, &0).within(SECOND).await.unwrap_err();
    assert_eq!(numbers(&partial.responses), [1, 0]);
    let missing = partial.missing.iter().map(|(member, e)| (member, Status::from(e.clone()).code));
    let expected =
        [(cluster.address(2), Code::Aborted), (cluster.address(3), Code::DeadlineExceeded)];
    assert!(missing.eq(expected), "{partial:?}");
    assert_eq!(
        partial.to_string(),
        "`work`: got 2 of 4 responses; 2 failed, first akka.quic://test@n2:1: Aborted at akka.quic://test@n2:1: odd"
    );
    assert_eq!(Status::from(partial).node.as_deref(), Some(cluster.address(2)));
    let good = cluster.group.filter(|member| member.host() != "n2");
    assert_eq!(numbers(&good.all(WORK, &1).await.unwrap()), [1, 0, 3]);
}

#[tokio::test(start_paused = true)]
async fn results_arrive_as_they_come() {
    let (cluster, mut arrivals) = (cluster(&[300, 101, 200]).await, Vec::new());
    let (mut results, begin) = (cluster.group.each(WORK, &0).await.unwrap(), Instant::now());
    while let Some((member, result)) = results.recv().await {
        arrivals.push((
            member.host().to_owned(),
            result.is_ok(),
            begin.elapsed().as_millis() / 100,
        ));
    }
    assert_eq!(arrivals, [("n1".into(), false, 1), ("n2".into(), true, 2), ("n0".into(), true, 3)]);
}

#[tokio::test(start_paused = true)]
async fn quorum_returns_when_it_is_decided_and_the_other_calls_finish() {
    let cluster = cluster(&[100, 201, 300, 401, 0]).await;
    let (finished, mut finishes) = tokio::sync::mpsc::unbounded_channel();
    cluster.members[4].remove_handler(WORK);
    let slow = async |finished: tokio::sync::mpsc::UnboundedSender<u64>, _, id| {
        sleep(2 * SECOND).await;
        finished.send(id).unwrap();
        Ok(4)
    };
    WORK.serve_with(&cluster.members[4], finished, slow).unwrap();

    let reached = timeout(MS(320), cluster.group.quorum(2, WORK, &1)).await.unwrap();
    assert_eq!(numbers(&reached.unwrap()), [0, 2]);
    let failed = timeout(MS(420), cluster.group.quorum(4, WORK, &2)).await.unwrap().unwrap_err();
    assert_eq!((numbers(&failed.responses), failed.missing.len()), (vec![0, 2], 2));
    assert_eq!(failed.pending, [cluster.address(4).clone()]);
    assert_eq!(cluster.group.quorum(0, WORK, &3).await, Ok(Vec::new()));
    // A quorum that is dropped, or that has too few members, is not completed.
    assert!(timeout(MS(50), cluster.group.quorum(2, WORK, &4)).await.is_err());
    let error = cluster.group.quorum(6, WORK, &5).await.unwrap_err();
    assert_eq!(error.to_string(), "`work`: the quorum is 6, but the group has only 5");
    sleep(5 * SECOND).await;
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| finishes.try_recv().ok())), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn dead_member_is_missing_without_a_wait_once_that_is_known() {
    let cluster = cluster(&[10, 10, 10]).await;
    cluster.simulation.kill(cluster.address(1));
    let first = timeout(SECOND, cluster.group.all(WORK, &0).fail_fast()).await.unwrap();
    let second = timeout(MS(20), cluster.group.all(WORK, &1)).await.unwrap();
    for (partial, is_unhandled) in [(first.unwrap_err(), false), (second.unwrap_err(), true)] {
        let [(member, error)] = &partial.missing[..] else { panic!("{partial:?}") };
        assert_eq!((member, error.is_unhandled()), (cluster.address(1), is_unhandled));
    }
}

#[tokio::test(start_paused = true)]
async fn empty_group_is_an_error() {
    let (cluster, begin) = (cluster(&[0]).await, Instant::now());
    for group in [cluster.group.filter(|_| false), cluster.group.owners("key", 0)] {
        assert_eq!(cause(&group.any(WORK, &0).await.unwrap_err()), &CallError::NoMembers);
        assert_eq!(cause(&group.each(WORK, &0).await.unwrap_err()), &CallError::NoMembers);
        for call in [group.all(WORK, &0), group.quorum(0, WORK, &0), group.quorum(1, WORK, &0)] {
            let status = Status::from(call.await.unwrap_err());
            assert_eq!(status, Status::new(Code::Unavailable, "`work`: the group has no members"));
        }
    }
    assert!(begin.elapsed() < MS(100));
}
