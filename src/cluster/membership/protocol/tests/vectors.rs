//! The test vectors of docs/wire-vectors.md, which shows them as JSON.

use bytes::BytesMut;

use super::*;
use crate::cluster::entities::Handover;
use crate::cluster::membership::protocol::acceptor::{Ballot, Proposal};
use crate::cluster::membership::protocol::message::*;
use crate::payload::cbor;

#[test]
fn specification_has_each_message() {
    let (own, other, secs) = (record(1, 0), ProcessId(2), Duration::from_secs);
    let view = View::founded_by(own.id, [own.clone()]);
    let (ballot, silences) = (
        Ballot { round: 3, proposer: own.id },
        Silences::from([(other, Silence { length: secs(4), is_suspicious: true })]),
    );
    let ping = |intent| {
        Body::Ping(Ping {
            sent: secs(9),
            intent,
            condemned: Vec::new(),
            offer: None,
            yielded_term: None,
        })
    };
    let joiner = Joiner {
        record: own.clone(),
        is_seed: true,
        is_ready: false,
        backs: None,
        lowest: None,
        past: Past::CutOff,
        last_votes: vec![LastVote {
            process: other,
            position: view.position(),
            accepted: Some(ballot),
        }],
        abstention: Some(Abstention { process: other, position: view.position() }),
    };
    let report = Report {
        supports: true,
        awaits_view: false,
        reach: 2,
        silences: silences.clone(),
        other_term: None,
    };
    let farewell = Farewell {
        has_left: true,
        view: view.clone(),
        acceptor: Acceptor::default(),
        silences: Silences::new(),
    };
    let mut handover = Handover {
        epoch: 2,
        running: Default::default(),
        is_flushed: true,
        cleared: [].into(),
        slowest_hook_secs: 0,
    };
    handover.running.listed.insert(7);
    let vectors = [
        ping(Intent::Discover(Box::new(joiner))),
        ping(Intent::Stay),
        Body::Ack(Ack { to: ProcessId(3), sent: secs(9), standing: Standing::Member(report) }),
        Body::Fetch,
        Body::View(view.clone()),
        Body::Paxos(Paxos::Prepare(ballot)),
        Body::Paxos(Paxos::Promise {
            ballot,
            accepted: None,
            silences,
            clock: Term::at(secs(1_800_000_000)),
        }),
        Body::Paxos(Paxos::Accept(Proposal { ballot, view: view.clone() })),
        Body::Paxos(Paxos::Accepted(ballot)),
        Body::Paxos(Paxos::Refusal(ballot)),
        Body::Farewell(Box::new(farewell)),
        Body::Handover { handover, is_request: true },
    ];
    let mut lines = String::new();
    for body in vectors {
        lines += &format!("{}\n", serde_json::to_string(&body).unwrap());
        let message = Message { from: own.id, position: Some(view.position()), body };
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&message, &mut bytes).unwrap();
        assert_eq!(cbor::decode(&bytes), Ok(message));
    }
    let specification = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/wire-vectors.md"));
    assert!(specification.replace("\r\n", "\n").contains(&lines), "{lines}");
}
