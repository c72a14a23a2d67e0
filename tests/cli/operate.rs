//! `members`, `entities`, `ready`, `down` and `found` against real members.

use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Entity, Instance, Removal, ReplyTo};
use cluster_quic::{ClusterTransport, Config, DevCa};
use kit::Folder;
use serde_json::Value;
use tokio::time::timeout;

use crate::tool::run;

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn an_operator_founds_lists_and_downs_without_joining() {
    let (dir, runtime) = (Folder::new(), tokio::runtime::Runtime::new().unwrap());
    let _entered = runtime.enter();
    let identity =
        DevCa::load_or_create(dir.join("certs")).unwrap().identity(&["127.0.0.1"]).unwrap();
    let nodes = [(); 4].map(|()| {
        ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap()
    });
    let [a, b, silent, other] =
        nodes.each_ref().map(|node| format!("127.0.0.1:{}", node.address().port()));
    let token = cluster_quic::CallContext::new().with("token", "right").unwrap();
    // Two of the three seeds run no cluster, so the first cannot found one by itself.
    let join = |node: &ClusterTransport| {
        node.set_context(&token).unwrap();
        let system = runtime.block_on(ActorSystem::create("demo", Default::default())).unwrap();
        let builder = Cluster::builder(&system, node).roles(["backend"]);
        builder
            .admit(|peer| peer.context().get("token") == Some("right"))
            .join([&a, &silent, &other])
            .unwrap()
    };
    let as_operator = |args: &[&str]| run(&dir, &[args, &["-H", "token=right"]].concat());
    let first = join(&nodes[0]);
    run(&dir, &["ready", &a]).expect(1).says(&["joining"]);
    run(&dir, &["ready", &silent, "-t", "3s"]).expect(4).says(&["no_response"]);
    run(&dir, &["found", &a, "-t", "3s"]).expect(4).says(&["refused"]);
    as_operator(&["found", &a]).expect(0);
    runtime.block_on(first.joined_within(LIMIT)).unwrap();
    let second = join(&nodes[1]);
    runtime.block_on(second.joined_within(LIMIT)).unwrap();

    assert_eq!(run(&dir, &["ready", &b]).expect(0).out, "up\n");
    as_operator(&["found", &b]).expect(1).says(&["knows a cluster"]);
    as_operator(&["members", &b]).expect(0).says(&[&a, &b, "backend"]);
    let listed: Value =
        serde_json::from_str(&as_operator(&["members", &b, "--json"]).expect(0).out).unwrap();
    assert_eq!(listed["members"].as_array().unwrap().len(), 2);
    assert_eq!(listed["members"][0]["address"], nodes[0].address().to_string());

    run(&dir, &["down", &a, &b, "-H", "token=wrong", "-t", "3s"]).expect(4).says(&["refused"]);
    as_operator(&["down", &a, &silent]).expect(1).says(&["no member has this address"]);
    run(&dir, &["ready", &b, "--json"]).expect(0).says(&[r#""ok":true"#]);
    as_operator(&["down", &a, &b]).expect(0);
    assert_eq!(runtime.block_on(timeout(LIMIT, second.removed())), Ok(Removal::Downed));
}

#[test]
fn an_operator_counts_entities_and_finds_an_owner() {
    struct Here(String);
    impl Entity for Here {
        type Msg = ReplyTo<String>;
        async fn handle(&mut self, _: &Instance<Self>, reply: ReplyTo<String>) {
            reply.send(self.0.clone());
        }
    }
    let (dir, runtime) = (Folder::new(), tokio::runtime::Runtime::new().unwrap());
    let _entered = runtime.enter();
    let identity =
        DevCa::load_or_create(dir.join("certs")).unwrap().identity(&["127.0.0.1"]).unwrap();
    let nodes = [(); 2].map(|()| {
        ClusterTransport::bind(Config::builder("demo").build().unwrap(), &identity).unwrap()
    });
    let seed = format!("127.0.0.1:{}", nodes[0].address().port());
    let [(_first, carts), (second, _)] = nodes.each_ref().map(|node| {
        let system = runtime.block_on(ActorSystem::create("demo", Default::default())).unwrap();
        let cluster = Cluster::builder(&system, node).join([&seed]).unwrap();
        let address = node.address().to_string();
        let carts =
            cluster.entities("cart", move |_| std::future::ready(Ok(Here(address.clone()))));
        (cluster, carts.unwrap())
    });
    runtime.block_on(second.joined_within(LIMIT)).unwrap();
    let owners = || {
        Vec::from_iter((0..40).map(|key| {
            runtime.block_on(carts.get(key.to_string()).unwrap().ask(|reply| reply, LIMIT)).unwrap()
        }))
    };
    while !owners().contains(&nodes[1].address().to_string()) {}
    let owners = owners();

    let counted: Value =
        serde_json::from_str(&run(&dir, &["entities", &seed, "--json"]).expect(0).out).unwrap();
    for (node, member) in nodes.iter().zip(counted["members"].as_array().unwrap()) {
        let address = node.address().to_string();
        assert_eq!(member["address"], address);
        assert_eq!(member["entities"]["cart"], owners.iter().filter(|it| **it == address).count());
    }
    run(&dir, &["entities", &seed]).expect(0).says(&["cart: "]);
    run(&dir, &["entities", &seed, "cart", "7"]).expect(0).says(&[&owners[7]]);
    run(&dir, &["entities", &seed, "card", "7"]).expect(1).says(&["no member hosts"]);
}
