//! The test vectors of docs/wire.md.

use bytes::BytesMut;

use super::*;
use crate::adapters::atomr::cluster::protocol::acceptor::Ballot;
use crate::adapters::atomr::cluster::protocol::message::*;
use crate::wire::codec;

#[test]
fn specification_has_each_message() {
    let (own, other, secs) = (record(1, 0), ProcessId(2), Duration::from_secs);
    let view = View::founded_by(own.id, [own.clone()]);
    let (ballot, silences) = (
        Ballot { round: 3, proposer: own.id },
        Silences::from([(other, Silence { length: secs(4), is_suspicious: true })]),
    );
    let ping =
        |intent| Body::Ping(Ping { sent: secs(9), intent, condemned: Vec::new(), offer: None });
    let seeker =
        Seeker { record: own.clone(), is_seed: true, is_ready: false, backs: None, lowest: None };
    let report =
        Report { supports: true, awaits_view: false, reach: 2, silences: silences.clone() };
    let farewell = Farewell {
        has_left: true,
        view: view.clone(),
        acceptor: Acceptor::default(),
        silences: Silences::new(),
    };
    let handover = Handover { epoch: 2, running: [7].into(), is_flushed: true, cleared: [].into() };
    let vectors = [
        ("Ping, Seek", ping(Intent::Seek(Box::new(seeker)))),
        ("Ping, Stay", ping(Intent::Stay)),
        (
            "Ack, Member",
            Body::Ack(Ack { to: ProcessId(3), sent: secs(9), standing: Standing::Member(report) }),
        ),
        ("Fetch", Body::Fetch),
        ("View", Body::View(view.clone())),
        ("Prepare", Body::Paxos(Paxos::Prepare(ballot))),
        ("Promise", Body::Paxos(Paxos::Promise { ballot, accepted: None, silences })),
        ("Accept", Body::Paxos(Paxos::Accept(ballot, view.clone()))),
        ("Accepted", Body::Paxos(Paxos::Accepted(ballot))),
        ("Refusal", Body::Paxos(Paxos::Refusal(ballot))),
        ("Farewell", Body::Farewell(Box::new(farewell))),
        ("Handover", Body::Handover { handover, is_request: true }),
    ];
    let mut rows = String::new();
    for (name, body) in vectors {
        let (message, mut bytes) =
            (Message { from: own.id, position: Some(view.position()), body }, BytesMut::new());
        codec::encode(&message, &mut bytes).unwrap();
        assert_eq!(codec::decode(&bytes), Ok(message));
        let hex = Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(" ");
        rows += &format!("| {name} | `{hex}` |\n");
    }
    let specification = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/wire.md"));
    assert!(specification.replace("\r\n", "\n").contains(&rows), "{rows}");
}
