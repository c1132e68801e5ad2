//! Compiles the `.proto` files with protox, so that no `protoc` is needed.

use std::error::Error;

use prost::Message;

/// Fields with enumerations, and their types. `-o json` prints names instead of numbers.
const ENUM_FIELDS: &[(&str, &str)] = &[
    ("pontoon.v1.WhyStep.kind", "StepKind"),
    ("pontoon.v1.WhyStep.level", "Level"),
    ("pontoon.v1.Cluster.underlay", "AddressFamily"),
    ("pontoon.v1.Cluster.encryption", "Encryption"),
    ("pontoon.v1.Switch.step", "SwitchStep"),
    ("pontoon.v1.Node.state", "NodeState"),
    ("pontoon.v1.Member.standing", "Standing"),
    ("pontoon.v1.Member.outage", "Outage"),
    ("pontoon.v1.HostPath.state", "PathState"),
    ("pontoon.v1.Verdict.level", "Level"),
    ("pontoon.v1.LeaseView.health", "Health"),
    ("pontoon.v1.Node.voting", "Voting"),
    ("pontoon.v1.SetNodeState.state", "NodeState"),
    ("pontoon.v1.SetVoting.voting", "Voting"),
    ("pontoon.v1.SetVotingRequest.voting", "Voting"),
    ("pontoon.v1.Endpoint.state", "EndpointState"),
    ("pontoon.v1.Endpoint.owner", "EndpointOwner"),
    ("pontoon.v1.Endpoint.runtime", "Runtime"),
    ("pontoon.v1.ContainerInterface.runtime", "Runtime"),
    ("pontoon.v1.Service.health", "Health"),
    ("pontoon.v1.Lease.state", "LeaseState"),
    ("pontoon.v1.TaskStatus.state", "TaskState"),
    ("pontoon.v1.Finding.check", "Check"),
    ("pontoon.v1.Finding.level", "Level"),
    ("pontoon.v1.Event.level", "Level"),
    ("pontoon.v1.ObjectKey.kind", "ObjectKind"),
    ("pontoon.v1.Token.role", "TokenRole"),
    ("pontoon.v1.CreateToken.role", "TokenRole"),
    ("pontoon.v1.CreateTokenRequest.role", "TokenRole"),
    ("pontoon.v1.Admin.role", "Role"),
    ("pontoon.v1.BackendView.state", "BackendState"),
    ("pontoon.v1.CreateAdmin.role", "Role"),
    ("pontoon.v1.CreateAdminRequest.role", "Role"),
    ("pontoon.v1.SetPolicyMode.mode", "PolicyMode"),
    ("pontoon.v1.SetPolicyModeRequest.mode", "PolicyMode"),
    ("pontoon.v1.PolicyView.mode", "PolicyMode"),
    ("pontoon.v1.PolicyView.egress_mode", "PolicyMode"),
    ("pontoon.v1.ListDropsResponse.mode", "PolicyMode"),
    ("pontoon.v1.ListDropsResponse.egress_mode", "PolicyMode"),
];

/// Fields with keys and hashes. `-o json` prints hexadecimal digits instead of a list of bytes.
const HEX_FIELDS: [&str; 8] = [
    "pontoon.v1.Node.public_key",
    "pontoon.v1.AdmitNode.public_key",
    "pontoon.v1.Admin.public_key",
    "pontoon.v1.Token.hash",
    "pontoon.v1.Tunnel.key",
    "pontoon.v1.Tunnel.next_key",
    "pontoon.v1.Tunnel.inner_key",
    "pontoon.v1.Tunnel.next_inner_key",
];

/// Files with the services that nodes call on each other.
const PEER_FILES: [&str; 3] = ["pontoon/v1/inquiry.proto", "pontoon/v1/peer.proto", "pontoon/v1/warnings.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    let mut files =
        std::fs::read_dir("pontoon/v1")?.map(|file| Ok(file?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    println!("cargo:rerun-if-changed=pontoon");
    let descriptors = protox::compile(files, ["."])?;
    let for_admins = descriptors.file.iter().filter(|file| !PEER_FILES.contains(&file.name()));
    let services = for_admins.flat_map(|file| &file.service).map(|service| format!("pontoon.v1.{}", service.name()));
    println!("cargo:rustc-env=ADMIN_SERVICES={}", services.collect::<Vec<_>>().join(" "));
    let mut config = tonic_prost_build::configure()
        // Maps keep their keys in order, so that encoding is deterministic.
        .btree_map(".")
        .type_attribute(".", "#[derive(serde::Serialize)]")
        .type_attribute(".", "#[serde(rename_all = \"snake_case\")]");
    // prost omits these traits around a repeated message, and the releases have promised them.
    for message in ["Way", "Sighting", "ProbeResult"] {
        config = config.type_attribute(format!("pontoon.v1.{message}"), "#[derive(Eq, Hash)]");
    }
    for (field, name) in ENUM_FIELDS {
        let attribute = format!("#[serde(serialize_with = \"crate::json::enumeration::<_, crate::v1::{name}>\")]");
        config = config.field_attribute(field, attribute);
    }
    for field in HEX_FIELDS {
        config = config.field_attribute(field, "#[serde(serialize_with = \"hex::serialize\")]");
    }
    // `-o json` omits these certificates: people inspect certificates with other programs.
    config = config.field_attribute("pontoon.v1.Cluster.authorities", "#[serde(skip)]");
    config = config.field_attribute("pontoon.v1.Cluster.crossed", "#[serde(skip)]");
    // `-o json` also omits the attempt, which only identifies the retries of an admission.
    config = config.field_attribute("pontoon.v1.Node.attempt", "#[serde(skip)]");
    // The reflection service does not need the comments.
    let mut described = descriptors.clone();
    described.file.iter_mut().for_each(|file| file.source_code_info = None);
    let path = std::path::Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(path, described.encode_to_vec())?;
    config.compile_fds(descriptors)?;
    Ok(())
}
