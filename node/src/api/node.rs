//! Nodes of the cluster in the admin API.

use std::sync::Arc;

use pontoon_proto::v1;
use pontoon_proto::v1::node_service_server::NodeService;
use pontoon_store::model::command::{Command, Outcome};
use tonic::{Request, Response, Status};

use crate::api::access::origin;
use crate::api::{encryption, members, token, voting};
use crate::daemon::Daemon;
use crate::error::{DaemonError, ErrorKind};
use crate::lifecycle;
use crate::member::monitors::tunnels;
use crate::member::objects;
use crate::member::read::ReadExtent;
use crate::member::vote::VotingEnd;

/// Node service of the admin API.
#[derive(Debug)]
pub struct Nodes(pub Arc<Daemon>);

#[tonic::async_trait]
impl NodeService for Nodes {
    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let member = self.0.member()?;
        let basis = member.read_own(request.into_inner().read).await;
        let has_read = basis.of(&member.store().state()).linearizable;
        Ok(Response::new(member.with_reach(&member.heard_leader(has_read), |reach, status| {
            let state = reach.place.state;
            let nodes = members::describe(&member, reach, status, state.nodes.values());
            v1::ListNodesResponse { nodes, freshness: Some(basis.of(state)) }
        })))
    }

    async fn inspect_node(
        &self,
        request: Request<v1::InspectNodeRequest>,
    ) -> Result<Response<v1::InspectNodeResponse>, Status> {
        let request = request.into_inner();
        let member = self.0.member()?;
        let freshness = member.read(request.read, ReadExtent::Endpoints).await;
        // The task board reports a test that fails.
        let look =
            tunnels::test(&member, &self.0.config.names()).await.unwrap_or_else(|_| member.monitors.tunnels.latest());
        let node = objects::find_node(&freshness.look(&member), &request.node)?.clone();
        let has_read = freshness.of(&freshness.look(&member)).linearizable;
        let contact = member.heard_leader(has_read);
        let shown =
            member.with_reach(&contact, |reach, status| members::describe(&member, reach, status, [&node]).pop());
        let state = freshness.look(&member);
        let endpoints = objects::endpoints(&state, state.containers_of_node(node.id));
        let endpoints = objects::with_dead_hosts(&member, endpoints);
        let mut tunnels = encryption::tunnels(&state, member.node(), &look);
        tunnels.retain(|tunnel| node.id == member.node() || tunnel.node == node.name);
        let freshness = Some(freshness.of(&state));
        Ok(Response::new(v1::InspectNodeResponse { tunnels, node: shown, endpoints, freshness }))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let (origin, request) = (origin(&request), request.into_inner());
        let member = self.0.member()?;
        let write = async |end| {
            let node = objects::find_node(&member.store().state(), &request.node)?.id;
            if node == member.node() {
                return Err(DaemonError::new(
                    ErrorKind::NodeIsSelf,
                    format!("{:?} is this node", request.node),
                    "use pontoon leave to remove this node from the cluster and to clean up its host",
                ));
            }
            member.spare(node, VotingEnd::Removed).await?;
            member.propose_until(end, Command::RemoveNode { node, force: request.force }, origin.as_ref()).await
        };
        match member.write_named(&request.node, write).await? {
            Outcome::Node(node) => {
                let voting = member.expel(node.raft_id).await.map_err(|error| lifecycle::still_voting(&error)).err();
                let tokens = if request.force { token::warning(&member, &node.name) } else { None };
                let warnings = voting.into_iter().chain(tokens);
                Ok(Response::new(v1::RemoveNodeResponse { node: Some((&node).into()), warnings: warnings.collect() }))
            }
            other => Err(DaemonError::unexpected(&other).into()),
        }
    }

    async fn label_node(
        &self,
        request: Request<v1::LabelNodeRequest>,
    ) -> Result<Response<v1::LabelNodeResponse>, Status> {
        let (origin, request) = (origin(&request), request.into_inner());
        let member = self.0.member()?;
        let write = async |end| {
            let node = objects::find_node(&member.store().state(), &request.node)?.id;
            let (set, remove) = (request.set.clone(), request.remove.clone());
            member.propose_until(end, Command::LabelNode { node, set, remove }, origin.as_ref()).await
        };
        match member.write_named(&request.node, write).await? {
            Outcome::Node(node) => {
                // The store's answer lacks the labels. During a change of this node's role, the state lacks the write.
                let mut node = v1::Node::from(member.store().state().nodes.get(&node.id).unwrap_or(&node));
                request.remove.iter().for_each(|key| drop(node.labels.remove(key)));
                node.labels.extend(request.set);
                Ok(Response::new(v1::LabelNodeResponse { node: Some(node) }))
            }
            other => Err(DaemonError::unexpected(&other).into()),
        }
    }

    async fn rotate_keys(
        &self,
        request: Request<v1::RotateKeysRequest>,
    ) -> Result<Response<v1::RotateKeysResponse>, Status> {
        let (member, origin) = (self.0.member()?, origin(&request));
        Ok(Response::new(encryption::rotate(&member, request.into_inner(), origin.as_ref()).await?))
    }

    async fn set_voting(
        &self,
        request: Request<v1::SetVotingRequest>,
    ) -> Result<Response<v1::SetVotingResponse>, Status> {
        let origin = origin(&request);
        Ok(Response::new(voting::set(&self.0, request.into_inner(), origin.as_ref()).await?))
    }
}
