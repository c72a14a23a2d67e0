use super::*;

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
