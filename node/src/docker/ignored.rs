//! Finds the settings in the engine that have no effect. The task inspects each running container once, beside the
//! scans, so that a warning never delays the start of a container.

use std::collections::BTreeMap;

use pontoon_rules::containers::ineffective::{ContainerSettings, engine_warnings};
use pontoon_rules::containers::seen::{Observation, SeenContainer};
use tracing::debug;

use super::engine::Engine;

/// Settings of the running containers.
#[derive(Debug, Default)]
pub(super) struct IgnoredSettings {
    /// Settings by the id of the container.
    settings: BTreeMap<String, ContainerSettings>,
    /// Each container at the time of its inspection, by its id.
    inspected: BTreeMap<String, SeenContainer>,
}

impl IgnoredSettings {
    /// Inspects the new and the changed containers of an observation, and returns all warnings.
    pub(super) async fn warnings(&mut self, engine: &Engine, observed: &Observation) -> Vec<String> {
        // Only the running containers move back into `self`, so the others are forgotten.
        let mut before = std::mem::take(self);

        for container in &observed.seen.containers {
            if container.idle {
                continue;
            }

            let settings = match before.take_unchanged(container) {
                Some(known) => Some(known),
                None => inspect(engine, &container.id).await,
            };

            if let Some(settings) = settings {
                self.settings.insert(container.id.clone(), settings);
                self.inspected.insert(container.id.clone(), container.clone());
            }
        }

        engine_warnings(observed, &self.settings)
    }

    /// Takes the known settings of a container, unless its name or its networks have changed since the inspection.
    fn take_unchanged(&mut self, container: &SeenContainer) -> Option<ContainerSettings> {
        let old = self.inspected.get(&container.id)?;
        let is_unchanged = old.name == container.name && old.attachments == container.attachments;

        let settings = self.settings.remove(&container.id)?;
        is_unchanged.then_some(settings)
    }
}

async fn inspect(engine: &Engine, container: &str) -> Option<ContainerSettings> {
    match engine.inspect(container).await {
        Ok(found) => Some(found?.settings()),
        Err(error) => {
            debug!(container, %error, "cannot check the settings of a container: trying again after the next look");
            None
        }
    }
}
