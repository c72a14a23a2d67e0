//! The kit's faults are real, and it leaves nothing behind.

use std::net::UdpSocket;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Duration;

use kit::hosts::{Lan, ipv4};

#[test]
fn firewall_and_mtu_drop_packets() {
    let Some(lan) = Lan::or_skip() else { return };
    let (a, b) = (lan.host(1), lan.host(2));
    let from = a.enter(|| UdpSocket::bind((ipv4(1), 7000))).unwrap();
    let to = b.enter(|| UdpSocket::bind((ipv4(2), 7000))).unwrap();
    to.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let first_to_arrive = |sizes: &[usize]| {
        for &size in sizes {
            from.send_to(&vec![0; size], (ipv4(2), 7000)).unwrap();
        }
        to.recv(&mut [0; 9000]).unwrap()
    };
    a.set_mtu(9000);
    assert_eq!(first_to_arrive(&[8000, 1]), 1);
    b.set_mtu(9000);
    assert_eq!(first_to_arrive(&[8000]), 8000);
    b.set_firewall(&["udp length > 100 drop"]);
    assert_eq!(first_to_arrive(&[200, 2]), 2);
    b.set_firewall(&[]);
    assert_eq!(first_to_arrive(&[200]), 200);
}

#[test]
fn panic_kills_child_process() {
    let Some(lan) = Lan::or_skip() else { return };
    let namespace = |of: &str| std::fs::read_link(format!("/proc/{of}/ns/net")).ok();
    let own = namespace("thread-self");
    let (mut process, mut made) = (String::new(), None);
    let _ = catch_unwind(AssertUnwindSafe(|| {
        let host = lan.host(1);
        let sleeper = host.spawn(Command::new("sleep").arg("60"));
        process = sleeper.0.id().to_string();
        made = namespace(&process);
        std::panic::resume_unwind(Box::new("the test fails"));
    }));
    assert!(made.is_some() && made != own);
    assert_eq!(namespace(&process), None);
    assert_eq!(namespace("thread-self"), own);
}
