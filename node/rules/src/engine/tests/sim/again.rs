//! Networks of a previous cluster, and containers that are reconnected after the removal of their network.

use pontoon_model::id::NetworkId;

use super::{Container, Net, Place, Sim, pick};

impl Place {
    /// Creates the connection of a container that has not run yet.
    pub(super) fn on(network: &str, aliases: Vec<String>) -> Self {
        Self { network: network.to_owned(), network_id: None, running: None, aliases }
    }
}

impl Sim {
    /// Adds a network of a previous cluster, with this name and the id of a network of this cluster.
    pub(in super::super) fn left_behind(&mut self, at: usize, name: &str) {
        let (id, ids) = (self.id(), self.world.state.networks.keys().copied().collect::<Vec<_>>());
        if self.named(name).is_none() {
            let network = pick(&ids, at).unwrap_or(NetworkId(9));
            let pool = "10.0.0.0/24".parse().ok();
            self.networks.push(Net { id, name: name.to_owned(), ours: Some((network, true)), left: true, pool });
        }
    }

    /// Reconnects a container to a network that has the name of a removed network.
    pub(super) fn reconnect(&mut self, name: &str, container: &str) -> Result<(), String> {
        assert!(self.named(name).is_some_and(|net| net.ours.is_some()), "{name} is not ours");
        let at = self.containers.iter().position(|c| c.id == container).expect("a container of the engine");
        let place = self.containers[at].places.iter().position(|p| p.network == name).expect("a place of this name");
        let old = self.containers[at].places[place].network_id.clone().expect("it has run there");
        assert!(
            self.past.contains(&old) && self.networks.iter().all(|net| net.id != old),
            "{old} was not the cluster's, or is there"
        );
        assert!(!self.containers[at].runs, "a container that runs is cut off");
        self.containers[at].places[place].network_id = None;
        self.reconnected.insert((container.to_owned(), name.to_owned()));
        Ok(())
    }

    /// Returns the containers as expected after all reconnections.
    pub(super) fn with_reconnected(&self, mut containers: Vec<Container>) -> Vec<Container> {
        for (id, name) in &self.reconnected {
            let places = containers.iter_mut().filter(|c| c.id == *id).flat_map(|c| &mut c.places);
            places.filter(|place| place.network == *name).for_each(|place| place.network_id = None);
        }
        containers
    }
}
