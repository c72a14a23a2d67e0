//! One server, and many clients that reach it through one simulated link.

use std::time::Duration;

use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Peer};

pub struct Star {
    pub simulation: Simulation,
    pub server: ClusterTransport,
    pub clients: Vec<ClusterTransport>,
    link: [PipeId; 2],
}

impl Star {
    /// The link has an RTT of 2 ms, and buffers 50 ms. It needs a paused clock.
    pub fn new(
        seed: u64,
        megabits_per_second: f64,
        server: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> Self {
        let (delay, rate) = (Duration::from_millis(1), megabits_per_second * 125_000.0);
        let simulation = Simulation::new(seed, Link::new().delay(delay));
        let pipe = Pipe { rate: Some(rate), delay, queue: rate as u64 / 20, ..Pipe::default() };
        let link = [(); 2].map(|()| simulation.network().pipe(pipe.clone()));
        let config = server(Config::builder("star")).build().unwrap();
        let server = simulation.start(config, "server").unwrap();
        Self { simulation, server, clients: Vec::new(), link }
    }

    /// Connects a client through the link. Returns its handle for the server.
    pub async fn client(&mut self) -> Peer {
        self.connect(true).await
    }

    /// The same through a link of its own, which has the same RTT.
    pub async fn bystander(&mut self) -> Peer {
        self.connect(false).await
    }

    async fn connect(&mut self, shares_link: bool) -> Peer {
        let (config, host) = (Config::builder("star"), format!("client-{}", self.clients.len()));
        let client = self.simulation.start(config.build().unwrap(), &host).unwrap();
        if shares_link {
            self.simulation.route(&client, &self.server, self.link);
        }
        let peer = client.peer(self.server.address()).unwrap();
        self.clients.push(client);
        peer.connect().await.unwrap();
        peer
    }

    /// The node of the latest client.
    pub fn last(&self) -> ClusterTransport {
        self.clients.last().unwrap().clone()
    }
}
