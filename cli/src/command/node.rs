//! `pontoon node`.

use jiff::Timestamp;
use pontoon_proto::v1::{
    InspectNodeRequest, LabelNodeRequest, ListNodesRequest, Member, MoveRequest, ReadOptions, RemoveNodeRequest,
    RotateKeysRequest, SetVotingRequest, Voting,
};

use super::{each, line, takeover};
use crate::args::{Facts, LabelChange, ListOptions, NodeCommand, label_facts, lists};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(command: &NodeCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        NodeCommand::Ls { list: options, read } => list(options, (*read).into(), session, output).await,
        NodeCommand::Inspect { nodes, read } => {
            each(nodes, output, async |node| inspect(node, (*read).into(), session, output).await).await;
            Ok(())
        }
        NodeCommand::Rm { nodes, force } => {
            each(nodes, output, async |node| remove(node, *force, session, output).await).await;
            Ok(())
        }
        NodeCommand::Takeover { node, addresses } => takeover::run(node, addresses, session, output).await,
        NodeCommand::Label { node, changes, rm } => label(node, changes, rm, session, output).await,
        NodeCommand::Promote { nodes } => vote(nodes, Voting::Promoted, session, output).await,
        NodeCommand::Demote { nodes } => vote(nodes, Voting::Demoted, session, output).await,
        NodeCommand::Drain { nodes } => drain(nodes, session, output).await,
        NodeCommand::Move { advertise, data_addr } => {
            move_to(advertise.as_ref(), data_addr.as_ref(), session, output).await
        }
        NodeCommand::RotateKey { nodes, all, force, detach } => {
            let request = RotateKeysRequest { nodes: nodes.clone(), all: *all, force: force.clone(), detach: *detach };
            let answer = session.call(Kind::WORK, "rotating tunnel keys", session.nodes().rotate_keys(request)).await?;
            output.message(&answer, || answer.nodes.iter().map(|node| line(node)).collect())
        }
        NodeCommand::Auto { nodes } => vote(nodes, Voting::Auto, session, output).await,
    }
}

async fn vote(nodes: &[String], voting: Voting, session: &Session, output: &Output) -> Result<(), Failure> {
    each(nodes, output, async |node| {
        let request = SetVotingRequest { node: node.to_owned(), voting: voting.into() };
        let waiting = format!("changing the vote of node {node}");
        let answer = session.call(Kind::WORK, &waiting, session.nodes().set_voting(request)).await?;
        output.warnings(&answer.warnings);
        output.message(&answer, || line(answer.node.as_ref().map_or(node, |node| &node.name)))
    })
    .await;
    Ok(())
}

/// Demotes nodes. Unlike `demote`, the function fails if a node still votes, because the user wants to stop the host
/// next.
async fn drain(nodes: &[String], session: &Session, output: &Output) -> Result<(), Failure> {
    each(nodes, output, async |node| {
        let request = SetVotingRequest { node: node.to_owned(), voting: Voting::Demoted.into() };
        let waiting = format!("moving leadership and the vote away from node {node}");
        let answer = session.call(Kind::WORK, &waiting, session.nodes().set_voting(request)).await?;
        if let Some(pending) = answer.warnings.first() {
            return Err(Failure::local(
                "NOT_DRAINED",
                pending,
                "pontoon status --verbose lists the voters; run the command again",
            ));
        }
        output.message(&answer, || line(answer.node.as_ref().map_or(node, |node| &node.name)))
    })
    .await;
    Ok(())
}

async fn move_to(
    advertise: Option<&String>,
    data_addr: Option<&String>,
    session: &Session,
    output: &Output,
) -> Result<(), Failure> {
    let given = |address: Option<&String>| address.cloned().unwrap_or_default();
    let request = MoveRequest { advertise: given(advertise), data_addr: given(data_addr) };
    let answer =
        session.call(Kind::WORK, "changing the addresses of this node", session.cluster().r#move(request)).await?;
    output.warnings(&answer.warnings);
    output.message(&answer, || line(answer.node.as_ref().map_or("", |node| &node.name)))
}

async fn list(options: &ListOptions, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = ListNodesRequest { read: Some(read) };
    let mut answer = session.call(Kind::READ, "listing nodes", session.nodes().list_nodes(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.select(lists::NODES.sieve(options), &mut answer.nodes, facts);
    output.list(options, &answer, || render::node::list(&answer.nodes, Timestamp::now()))
}

fn facts(member: &Member) -> Facts {
    let Some(node) = &member.node else { return Vec::new() };
    let mut facts = label_facts(&node.labels);

    facts.extend([
        ("id", node.id.to_string()),
        ("name", node.name.clone()),
        ("role", member.role().to_owned()),
        ("state", render::node::state_name(member).replace(' ', "-")),
    ]);
    // The leader is a voter, too.
    facts.extend(member.voter.then(|| ("role", "voter".to_owned())));
    facts
}

async fn inspect(node: &str, read: ReadOptions, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = InspectNodeRequest { node: node.to_owned(), read: Some(read) };
    let waiting = format!("reading node {node}");
    let answer = session.call(Kind::READ, &waiting, session.nodes().inspect_node(request)).await?;
    output.freshness(answer.freshness.as_ref());
    output.message(&answer, || render::node::inspect(&answer, Timestamp::now()))
}

async fn remove(node: &str, force: bool, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RemoveNodeRequest { node: node.to_owned(), force };
    let waiting = format!("removing node {node}");
    let answer = session.call(Kind::WORK, &waiting, session.nodes().remove_node(request)).await?;
    output.warnings(&answer.warnings);
    output.message(&answer, || line(answer.node.as_ref().map_or(node, |node| &node.name)))
}

async fn label(
    node: &str,
    changes: &[LabelChange],
    rm: &[String],
    session: &Session,
    output: &Output,
) -> Result<(), Failure> {
    let (set, remove) = LabelChange::split(changes);
    let request = LabelNodeRequest { node: node.to_owned(), set, remove: [rm, &remove].concat() };
    let waiting = format!("changing the labels of node {node}");
    let answer = session.call(Kind::WRITE, &waiting, session.nodes().label_node(request)).await?;
    output.message(&answer, || line(answer.node.as_ref().map_or(node, |node| &node.name)))
}
