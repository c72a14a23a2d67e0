use super::*;
use crate::wire::address::SCHEME;

#[test]
fn addresses_convert_both_ways() {
    for text in ["akka.quic://sys@node-a:4000", "akka.quic://sys@127.0.0.1:4000"] {
        let ours: Address = text.parse().unwrap();
        let theirs = AtomrAddress::from(&ours);
        assert_eq!(theirs.to_string(), text);
        // A daemon prints addresses into its gossip, and parses those that it receives.
        assert_eq!(AtomrAddress::parse(text).as_ref(), Some(&theirs));
        assert_eq!(Address::try_from(&theirs), Ok(ours));
    }
}

#[test]
fn other_addresses_are_refused() {
    let of = |address: AtomrAddress| Address::try_from(address).unwrap_err();
    assert!(matches!(of(AtomrAddress::local("sys")), AddressError::Local { .. }));
    let tcp = AtomrAddress::remote("akka.tcp", "sys", "h", 1);
    assert!(matches!(of(tcp), AddressError::Scheme { .. }));
    let port_zero = AtomrAddress::remote(SCHEME, "sys", "h", 0);
    assert!(matches!(of(port_zero), AddressError::PortZero));
}

#[test]
fn numeric_ipv6_converts_but_atomr_cannot_read_it() {
    let ours: Address = "akka.quic://sys@[::1]:4000".parse().unwrap();
    let theirs = AtomrAddress::from(&ours);
    assert_eq!(Address::try_from(&theirs), Ok(ours));
    // This is a limit of atomr. When this assertion fails, the warnings about IPv6 in docs/ can go.
    assert_eq!(AtomrAddress::parse(&theirs.to_string()), None);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_leaves_before_it_is_listed_has_its_incarnation_named() {
    use atomr_cluster::{Member, MemberStatus, MembershipState};

    use crate::raw::gossip_inbox;
    use crate::{Config, InProcessNetwork};

    let (network, config) = (InProcessNetwork::new(), Config::builder("sys").build().unwrap());
    let [leaver, member] = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    let (inbox, mut received) = gossip_inbox::<GossipPdu>(8);
    member.on_gossip(inbox).unwrap();
    let address = AtomrAddress::from(leaver.address());
    let exiting = Member::new(address.clone(), vec![]).copy_with_status(MemberStatus::Exiting);
    leaver.send_gossip(member.address(), &notices::own_entry(exiting.clone())).unwrap();
    received.recv().await.unwrap();

    let state = MembershipState { members: vec![exiting], ..MembershipState::new() };
    let mut list = GossipPdu::Envelope { from: String::new(), version: Default::default(), state };
    filter::on_send(&member, &address, &mut list);
    let GossipPdu::Envelope { state, .. } = &mut list else { unreachable!() };
    assert_eq!(notices::take_incarnations(state).get(&address), Some(&leaver.incarnation()));
}
