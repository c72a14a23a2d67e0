//! The failure detector, with counters and a clock that the tests set.

use super::*;

const MS: Duration = Duration::from_millis(1);
const IDLE: Duration = Duration::from_secs(10);

struct Connection {
    health: Health,
    echo: Echo,
    now: Instant,
}

impl Connection {
    fn with_rtt(rtt: Duration) -> Self {
        let mut this =
            Self { health: Health::new(IDLE, true), echo: Echo::default(), now: Instant::now() };
        this.ack(rtt);
        this
    }

    fn check(&mut self) -> Option<Probe> {
        self.now += INTERVAL;
        self.health.check(self.now, self.echo, false)
    }

    fn ack(&mut self, rtt: Duration) {
        let Echo { acks, heard, .. } = self.echo;
        self.echo = Echo { acks: acks + 1, heard: heard + 1, latest_rtt: Some(rtt), ..self.echo };
        self.echo.outstanding = false;
        assert_eq!((self.check(), self.health.verdict()), (None, Verdict::Healthy));
    }

    /// Sends a packet, and checks until the verdict changes.
    fn next_verdict(&mut self) -> Verdict {
        self.echo.outstanding = true;
        let before = std::mem::discriminant(&self.health.verdict());
        while std::mem::discriminant(&self.health.verdict()) == before {
            self.check();
        }
        self.health.verdict()
    }
}

#[test]
fn limit_follows_rtt() {
    assert_eq!(Connection::with_rtt(MS).next_verdict(), Verdict::Silent(500 * MS));
    assert_eq!(Connection::with_rtt(600 * MS).next_verdict(), Verdict::Silent(2125 * MS));
}

#[test]
fn a_full_buffer_is_not_soon_taken_for_a_small_mtu() {
    for (rtt, checks) in [(MS, 8), (80 * MS, 64)] {
        let mut connection = Connection::with_rtt(MS);
        let blamed_after = (1..100).find(|_| {
            let Echo { acks, latest_rtt, sizes, .. } = &mut connection.echo;
            (*acks, *latest_rtt) = (*acks + 1, Some(rtt));
            sizes.acked[0] += 1;
            sizes.lost_packets += 1;
            sizes.lost_bytes += 1200;
            sizes.dropped_bytes += 1200;
            connection.check();
            connection.health.verdict() == Verdict::SmallMtu
        });
        assert_eq!(blamed_after, Some(checks));
    }
}

#[test]
fn probes_alternate_ports() {
    let mut connection = Connection::with_rtt(MS);
    assert!((0..100).all(|_| connection.check().is_none()), "an idle connection");
    connection.echo.outstanding = true;
    let (same, other) = (Some(Probe::SamePort), Some(Probe::OtherPort));
    assert_eq!([(); 5].map(|()| connection.check()), [None, same, other, same, other]);
}

#[test]
fn probes_are_plain_after_a_long_round_trip_unless_the_peer_dials() {
    let [plain, same, other] = [Probe::Plain, Probe::SamePort, Probe::OtherPort].map(Some);
    let (mild, usual) = ([plain, plain, plain, plain, same], [same, other, same, other, same]);
    for (later, handshakes, probes) in [(0, 0, mild), (3000, 0, usual), (0, 1, usual)] {
        let mut connection = Connection::with_rtt(MS);
        [300 * MS, MS].into_iter().for_each(|rtt| connection.ack(rtt));
        connection.now += later * MS;
        (connection.echo.outstanding, connection.echo.handshakes) = (true, handshakes);
        connection.check();
        assert_eq!([(); 5].map(|()| connection.check()), probes);
    }
}

#[test]
fn probes_thin_out_until_the_last_second() {
    let mut connection = Connection::with_rtt(MS);
    connection.echo.outstanding = true;
    connection.check();
    let second = |()| (0..8).filter_map(|_| connection.check()).count();
    let probes = [(); 10].map(second);
    assert_eq!((probes[0], probes[7], probes[9]), (8, 2, 8));
}

#[test]
fn handshake_prompts_probe() {
    let mut connection = Connection::with_rtt(MS);
    connection.echo.handshakes += 1;
    assert_eq!(connection.check(), Some(Probe::SamePort));
    assert!(connection.health.is_busy());
}

#[test]
fn awaited_connection_is_probed() {
    let Connection { mut health, echo, now } = Connection::with_rtt(MS);
    assert_eq!(health.check(now + INTERVAL, echo, true), None);
    assert_eq!(health.check(now + QUIET, echo, true), Some(Probe::SamePort));
}

#[test]
fn local_stall_is_one_check() {
    let mut connection = Connection::with_rtt(MS);
    connection.echo.outstanding = true;
    connection.check();
    connection.now += 6 * IDLE;
    connection.check();
    assert_eq!(connection.health.verdict(), Verdict::Healthy);
}

#[test]
fn local_overload_raises_limit() {
    for (lag, limit) in [(10, 500), (100, 1000), (5000, 1125)] {
        let mut connection = Connection::with_rtt(MS);
        connection.echo.outstanding = true;
        connection.check();
        connection.now += lag * MS;
        assert_eq!(connection.next_verdict(), Verdict::Silent(limit * MS));
    }
}

#[test]
fn pause_leaves_limit() {
    for pause in [300, 450, 3000, 9000].map(|ms| ms * MS) {
        let mut connection = Connection::with_rtt(MS);
        connection.now += pause;
        // The peer works through what has waited.
        (0..2).for_each(|_| connection.ack(pause));
        assert_eq!(connection.next_verdict(), Verdict::Silent(500 * MS), "{pause:?}");
    }
}

#[test]
fn longer_route_raises_limit() {
    let mut connection = Connection::with_rtt(MS);
    for _ in 0..2 {
        connection.now += 600 * MS;
        connection.ack(600 * MS);
    }
    assert_eq!(connection.next_verdict(), Verdict::Silent(2125 * MS));
}

#[test]
fn dead_after_idle_timeout() {
    use AssociationError::{TimedOut, Unheard};
    for (heard_for, reason) in [(0, TimedOut), (2, TimedOut), (70, Unheard)] {
        let mut connection = Connection::with_rtt(MS);
        let begin = connection.now + INTERVAL;
        connection.next_verdict();
        for _ in 0..heard_for {
            connection.echo.heard += 1;
            connection.check();
        }
        assert_eq!(connection.next_verdict(), Verdict::Dead(reason));
        assert_eq!(connection.now - begin, IDLE);
    }
}

#[test]
fn outlived_only_by_a_responsive_connection() {
    let mut connection = Connection::with_rtt(MS);
    connection.next_verdict();
    assert!((0..50).all(|_| !connection.health.compare(Echo::default(), true)));
    for acks in (0..50).rev() {
        connection.health.compare(Echo { acks, heard: 10, sent: 100, ..Echo::default() }, true);
    }
    for acks in 1..=u64::from(OUTLIVED_AS_DIALLER) {
        assert!(!connection.health.is_outlived());
        connection.health.compare(Echo { acks, ..Echo::default() }, true);
    }
    assert!(connection.health.is_outlived());
    connection.ack(MS);
    assert!(!connection.health.is_outlived());
}
