//! When a call to any member moves on, waits or ends.

use cluster_quic::errors::Side;
use cluster_quic::status::Code;
use cluster_quic::{CallContext, Duplex, Feed, Upload};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout};

use super::*;

#[tokio::test(start_paused = true)]
async fn moves_on_only_if_that_is_safe_and_can_help() {
    let cluster = Cluster::new(1, 3);
    for (id, (method, code, attempts)) in (0..).zip([
        (WORK.idempotent(), Code::NotFound, 1..=1),
        (WORK, Code::Unavailable, 1..=1),
        (WORK.idempotent(), Code::Unavailable, 3..=3),
    ]) {
        (0..3).for_each(|n| cluster.serve(n, WORK, move |_| (MS(0), Err(Status::new(code, "")))));
        let error = cluster.group.any(method, &id).await.unwrap_err();
        assert_eq!(Status::from(error).code, code);
        assert!(attempts.contains(&cluster.handlers_of(id).len()), "{:?}", cluster.handlers_of(id));
    }
    let (refusals, refused) = tokio::sync::mpsc::unbounded_channel();
    for member in &cluster.members {
        let refusals = refusals.clone();
        member.replace_incoming_interceptor(move |_| {
            refusals.send(()).unwrap();
            async { Err("bad token") }
        });
    }
    let error = cluster.group.any(WORK.idempotent(), &9).await.unwrap_err();
    assert!(error.is_unhandled() && !error.may_succeed_elsewhere() && refused.len() == 1);
}

#[tokio::test(start_paused = true)]
async fn unknown_name_reaches_few_members_and_fails_at_once() {
    let (cluster, begin) = (Cluster::new(1, 20), Instant::now());
    let error = cluster.group.any(WORK, &0).await.unwrap_err();
    assert_eq!(cause(&error), &CallError::NoHandler);
    let called: u64 = cluster.client.peers().iter().map(|peer| peer.calls.made).sum();
    assert!(called == 8 && begin.elapsed() < SECOND, "{called} in {:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn paused_member_fails_no_call_that_would_succeed_without_a_group() {
    for (size, method) in [(1, WORK), (3, WORK), (1, WORK.idempotent()), (3, WORK.idempotent())] {
        let cluster = Cluster::new(1, size);
        cluster.serve_all(MS(100)).await;
        (0..size).for_each(|n| cluster.simulation.pause(cluster.address(n), 3 * SECOND));
        cluster.group.any(method, &0).await.unwrap();
        assert!(cluster.handlers_of(0).len() <= size);
    }
}

#[tokio::test(start_paused = true)]
async fn waits_for_a_member_until_the_deadline_unless_it_fails_fast() {
    let mut cluster = Cluster::new(1, 2);
    cluster.serve_all(MS(0)).await;
    for member in &cluster.members {
        member.shutdown(SECOND).await;
    }
    let (group, begin) = (cluster.group.clone(), Instant::now());
    let error = group.any(WORK, &0).fail_fast().await.unwrap_err();
    assert!(error.is_unhandled() && begin.elapsed() < MS(10), "{error}");
    let begin = Instant::now();
    let context = CallContext::new().within(2 * SECOND);
    let error = group.with_context(&context).any(WORK, &0).await.unwrap_err();
    assert!(matches!(cause(&error), CallError::Unreachable { sent: false, .. }), "{error}");
    assert!((2 * SECOND..MS(2010)).contains(&begin.elapsed()));

    let restart = async {
        sleep(3 * SECOND).await;
        cluster.members[1] = start(&cluster.simulation, "n1");
        cluster.serve(1, WORK, |_| (MS(0), Ok(())));
    };
    assert_eq!(tokio::join!(group.any(WORK, &0), restart).0, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn request_that_crashes_members_stops_at_three_and_is_not_called_unhandled() {
    for size in [2, 6] {
        let cluster = Cluster::new(1, size);
        cluster.serve_all(MS(0)).await;
        for n in 0..size {
            let (simulation, own) = (cluster.simulation.clone(), cluster.address(n).clone());
            cluster.serve(n, WORK, move |_| {
                simulation.kill(&own);
                (MS(0), Ok(()))
            });
        }
        let error = cluster.group.any(WORK.idempotent(), &0).within(60 * SECOND).await.unwrap_err();
        assert!(!error.is_unhandled(), "{error}");
        assert_eq!(cluster.handlers_of(0).len(), size.min(3));
    }
}

#[tokio::test(start_paused = true)]
async fn hedge_cancels_the_loser_and_a_dropped_call_cancels_both() {
    const HEDGED: Method<bool, ()> = Method::new("hedged").idempotent().hedged();
    let (cluster, running) = (Cluster::new(1, 2), Arc::new(()));
    let first = Arc::new(Mutex::new(false));
    for member in &cluster.members {
        let state = (Arc::downgrade(&running), Arc::clone(&first));
        let handler = async |(running, first): (std::sync::Weak<()>, Arc<Mutex<_>>), _, hangs| {
            let _running = running.upgrade();
            let hangs = std::mem::take(&mut *first.lock().unwrap()) || hangs;
            sleep(if hangs { 100 * SECOND } else { MS(10) }).await;
            Ok(())
        };
        HEDGED.serve_with(member, state, handler).unwrap();
    }
    for _ in 0..50 {
        cluster.group.any(HEDGED, &false).await.unwrap();
    }
    *first.lock().unwrap() = true;
    timeout(MS(50), cluster.group.any(HEDGED, &false)).await.unwrap().unwrap();
    sleep(MS(20)).await;
    assert_eq!(Arc::strong_count(&running), 1);

    let mut call = cluster.group.any(HEDGED, &true);
    assert!(timeout(SECOND, &mut call).await.is_err());
    assert_eq!(Arc::strong_count(&running), 3);
    drop(call);
    sleep(MS(20)).await;
    assert_eq!(Arc::strong_count(&running), 1);
}

#[tokio::test(start_paused = true)]
async fn streams_open_at_a_member_that_takes_them_and_count_as_its_load() {
    const FEED: Feed<(), usize> = Feed::new("feed");
    const UPLOAD: Upload<(), u8, usize> = Upload::new("upload");
    const DUPLEX: Duplex<(), u8, usize> = Duplex::new("duplex");
    // One member is dead, one has left, and one serves nothing.
    let cluster = Cluster::new(1, 5);
    cluster.simulation.kill(cluster.address(2));
    cluster.members[3].shutdown(SECOND).await;
    for (n, member) in cluster.members[..2].iter().enumerate() {
        let items = move || stream::iter([n, n]).chain(stream::pending());
        FEED.serve(member, move |_, ()| async move { Ok(items()) }).unwrap();
        UPLOAD.serve(member, move |_, (), _| async move { Ok(n) }).unwrap();
        DUPLEX
            .serve(member, move |_, (), _, mut out| async move { Ok(out.send(&n).await?) })
            .unwrap();
    }
    let mut open = [Vec::new(), Vec::new()];
    for _ in 0..20 {
        assert!(cluster.group.any(UPLOAD, &()).await.unwrap().finish().await.unwrap() < 2);
        assert!(cluster.group.any(DUPLEX, &()).await.unwrap().1.recv().await.unwrap().unwrap() < 2);
        assert!(cluster.group.any(FEED, &()).await.unwrap().recv().await.unwrap().unwrap() < 2);
    }
    let pair = Group::new(&cluster.client, [cluster.address(0), cluster.address(1)]);
    for _ in 0..40 {
        let mut items = pair.any(FEED, &()).await.unwrap();
        open[items.recv().await.unwrap().unwrap()].push(items);
    }
    assert!(open[0].len().abs_diff(open[1].len()) <= 10, "{}", open[0].len());
    // The deadline of the opening does not end a stream.
    sleep(20 * SECOND).await;
    assert_eq!(open[0][0].recv().await, Some(Ok(0)));
    assert!(tokio::time::timeout(SECOND, open[0][0].recv()).await.is_err());
    open[0].clear();
    for _ in 0..5 {
        assert_eq!(pair.any(FEED, &()).await.unwrap().recv().await, Some(Ok(0)));
    }
}

#[tokio::test(start_paused = true)]
async fn ended_node_fails_at_once_and_says_so() {
    let cluster = Cluster::new(1, 2);
    cluster.serve_all(MS(0)).await;
    cluster.client.shutdown(SECOND).await;
    let error = timeout(MS(1), cluster.group.any(WORK, &0)).await.unwrap().unwrap_err();
    assert!(matches!(error, MethodError::Call { shutting_down: Some(Side::Us), .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn waits_for_the_only_member_that_serves_the_method() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed, 2);
        cluster.serve_all(MS(0)).await;
        cluster.members[0].remove_handler(WORK);
        cluster.members[1].shutdown(SECOND).await;
        let group = cluster.group.clone();
        let restart = async {
            sleep(MS(300)).await;
            cluster.members[1] = start(&cluster.simulation, "n1");
            cluster.serve(1, WORK, |_| (MS(0), Ok(())));
        };
        assert_eq!(tokio::join!(group.any(WORK, &0), restart).0, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn short_deadline_avoids_a_dead_member_that_was_never_connected() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, 5);
        cluster.serve_all(MS(10)).await;
        cluster.simulation.kill(cluster.address(0));
        let node = start(&cluster.simulation, "other");
        let group = Group::new(&node, cluster.group.members());
        node.peer(cluster.address(1)).unwrap().connect().await.unwrap();
        let mut failed = 0;
        for id in 0..100 {
            failed += usize::from(group.any(WORK, &id).within(MS(100)).await.is_err());
        }
        assert!(failed <= 1, "seed {seed}: {failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn spawned_call_stays_nested() {
    const HOP: Method<u8, ()> = Method::new("hop");
    let cluster = Cluster::new(1, 2);
    for n in 0..2 {
        let other = Group::new(&cluster.members[n], [cluster.address(1 - n)]);
        let hop = async |other: Group, _, left: u8| match left {
            0 => Ok(()),
            _ => Ok(tokio::spawn(other.any(HOP, &[0, 0, 1][usize::from(left)])).await.unwrap()?),
        };
        HOP.serve_with(&cluster.members[n], other, hop).unwrap();
    }
    let calls = (0..300).map(|_| HOP.call(&cluster.members[0], cluster.address(1), &2));
    futures_util::future::try_join_all(calls).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nearer_member_gets_no_more_streams() {
    const DUPLEX: Duplex<(), (), ()> = Duplex::new("duplex");
    let (cluster, mut open) = (Cluster::new(1, 2), Vec::new());
    cluster.simulation.set_link(
        cluster.client.address(),
        cluster.address(0),
        Link::new().delay(MS(20)),
    );
    for member in &cluster.members {
        DUPLEX.serve(member, async |_, (), _items, _out| std::future::pending().await).unwrap();
    }
    // Each takes 128.
    for _ in 0..240 {
        open.push(cluster.group.any(DUPLEX, &()).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn panics_are_not_repeated_and_leave_the_group_usable() {
    let cluster = Cluster::new(1, 3);
    (0..3).for_each(|n| cluster.serve(n, WORK, |id| (MS(10 / id), Ok(()))));
    let error = cluster.group.any(WORK.idempotent(), &0).await.unwrap_err();
    assert!(matches!(cause(&error), CallError::Failed(_)) && cluster.handlers_of(0).len() == 1);

    let (members, source) = tokio::sync::watch::channel(Vec::new());
    let panics = Mutex::new(true);
    let group = Group::watch(&cluster.client, source, move |members: &Vec<Address>| {
        let panics = std::mem::take(&mut *panics.lock().unwrap());
        assert!(!panics, "on purpose");
        members.clone()
    });
    members.send_replace(cluster.group.members());
    assert!(tokio::spawn(group.any(WORK, &1)).await.unwrap_err().is_panic());
    assert_eq!(group.all(WORK, &1).await.unwrap().len(), 3);
}
