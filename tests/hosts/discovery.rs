//! A group behind a name, with the system's resolver and a real name server.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use cluster_quic::group::Group;
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::hosts::{ipv4, ipv6};
use kit::site::{SEED_NAME, Site};

use crate::node::{PORT, config};

const PERIOD: Duration = Duration::from_millis(100);

/// Prints the hosts of the group's members once per period.
#[tokio::test]
#[ignore = "started by the test below"]
async fn client() {
    let Ok(certs) = std::env::var("CLIENT_CERTS") else { return };
    let host = ipv4(1).to_string();
    let identity = DevCa::load(certs).unwrap().unwrap().identity(&[&host]).unwrap();
    let config = Config::builder("test").bind(format!("[::]:{PORT}").parse().unwrap());
    let config = config.advertise_host(host).dial_timeout(Duration::from_secs(2)).build().unwrap();
    let node = ClusterTransport::bind(config, &identity).unwrap();
    let group = Group::discover(&node, [format!("{SEED_NAME}:{PORT}")]).await.unwrap();
    loop {
        let members = group.members();
        println!("\nmembers {}", Vec::from_iter(members.iter().map(|m| m.host())).join(" "));
        tokio::time::sleep(PERIOD).await;
    }
}

#[test]
fn each_pod_is_one_member_until_its_name_is_gone() {
    let Some(mut site) = Site::new(3) else { return };
    let ca = DevCa::load(site.certs()).unwrap().unwrap();
    let _pods = [2, 3].map(|n| {
        let (identity, runtime) = (
            ca.identity(&[ipv4(n).to_string()]).unwrap(),
            site.hosts[usize::from(n) - 1].1.runtime(),
        );
        let bind =
            async move { ClusterTransport::bind(config(ipv4(n)).build().unwrap(), &identity) };
        (runtime.block_on(runtime.spawn(bind)).unwrap().unwrap(), runtime)
    });
    // The pods listen only on IPv4.
    let records =
        [ipv4(2), ipv4(3), ipv6(2), ipv6(3)].map(|ip| format!("{ip} {SEED_NAME}\n")).concat();
    site.set_records(&records);
    let mut command = site.command("discovery::client");
    let mut client =
        site.hosts[0].1.spawn(command.env("CLIENT_CERTS", site.certs()).stdout(Stdio::piped()));
    let lines = BufReader::new(client.0.stdout.take().unwrap()).lines();
    let mut members =
        lines.filter_map(|line| Some(line.unwrap().strip_prefix("members ")?.to_owned()));
    let both = format!("{} {}", ipv4(2), ipv4(3));
    assert_eq!(members.next().as_ref(), Some(&both));

    site.set_records("");
    assert!(members.by_ref().take(300).any(|members| members.is_empty()));
    site.set_records(&records);
    assert!(members.by_ref().take(300).any(|members| members == both));
    site.stop_dns();
    assert!(members.take(70).all(|members| members == both));
}
