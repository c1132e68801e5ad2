//! `pontoon ping`.

use pontoon_proto::v1::{Level, PingResponse};

use super::{block, name, or_none};

/// Formats the result of a ping: a verdict, and the way, the times and the sizes of the packets.
pub(crate) fn result(answer: &PingResponse) -> String {
    let (level, evidence) = verdict(answer);
    let mut lines = Vec::new();
    if !answer.sender.is_empty() {
        lines.push(("From", format!("container {} on this node", answer.sender)));
    }
    if !is_untested(answer) {
        let times = answer.round_trips_us.iter().map(|micros| format!("{:.2} ms", *micros as f64 / 1000.0));
        lines.extend([
            ("Way", way(answer)),
            ("Time", or_none(&times.collect::<Vec<_>>().join(", "))),
            ("Size", size(answer)),
        ]);
    }
    format!("{}: {evidence}\n{}", name::<Level>(level.into()), block(&lines))
}

/// Returns the severity of the result, and the observation.
pub(crate) fn verdict(answer: &PingResponse) -> (Level, String) {
    let PingResponse { node_name, container, sender, largest, full, .. } = answer;
    let endpoint = container.as_ref().and_then(|view| view.endpoint.as_ref());
    let container = endpoint.map(|endpoint| format!("container {}", endpoint.name));
    if is_untested(answer) {
        let Some(container) = container else { return (Level::Ok, format!("node {node_name} is this node")) };
        let reason = "no other container of this node is on its network";
        return (Level::Warning, format!("{container} runs on this node, but {reason}: nothing was tested"));
    }
    let target = match &container {
        Some(container) if !sender.is_empty() => format!("{container} on node {node_name}"),
        _ => format!("node {node_name}"),
    };
    if answer.round_trips_us.is_empty() {
        let cause = if answer.cause.is_empty() { String::new() } else { format!(": {}", answer.cause) };
        return (Level::Failure, format!("{target} does not answer{cause}"));
    }
    if *largest > 0 && largest < full {
        return (Level::Failure, format!("{target} answers, but packets of more than {largest} bytes are lost"));
    }
    match container {
        Some(container) if sender.is_empty() => {
            let reason = "no container of this node is on the same network";
            (Level::Warning, format!("{target} answers, but {container} was not tested: {reason}"))
        }
        _ => (Level::Ok, format!("{target} answers")),
    }
}

/// Returns whether the target is on this node, without a container that could test the way to the target.
fn is_untested(answer: &PingResponse) -> bool {
    is_local(answer) && answer.sender.is_empty()
}

/// Returns whether the target is on the asked node. Two homes can have the same address.
fn is_local(answer: &PingResponse) -> bool {
    answer.from == answer.to && !answer.other_node
}

fn way(answer: &PingResponse) -> String {
    let PingResponse { from, to, vni, port, sender, .. } = answer;
    if is_local(answer) {
        return "bridge of the network on this node".to_owned();
    }
    if *port == 0 {
        return format!("directly from {from} to {to}, without a tunnel");
    }
    let tunnel = match (sender.is_empty(), answer.encrypted) {
        (true, true) => "WireGuard".to_owned(),
        (true, false) => "VXLAN".to_owned(),
        (false, true) => format!("VXLAN {vni} inside WireGuard"),
        (false, false) => format!("VXLAN {vni}"),
    };
    if !answer.relay.is_empty() {
        return format!("{tunnel} through {}", answer.relay);
    }
    format!("{tunnel} from {from} to {to}, UDP port {port}")
}

fn size(answer: &PingResponse) -> String {
    let PingResponse { largest, full, sender, .. } = answer;
    let mtu = if sender.is_empty() { "MTU between the hosts" } else { "MTU of the network" };
    match largest {
        0 => or_none(""),
        largest if largest == full => format!("up to {full} bytes, the {mtu}"),
        largest => format!("up to {largest} bytes; the {mtu} is {full}"),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_proto::v1::{Endpoint, EndpointView};

    use super::super::tests::golden;
    use super::*;

    fn answer() -> PingResponse {
        let endpoint = Endpoint { name: "centos2".into(), ..Endpoint::default() };
        PingResponse {
            encrypted: false,
            relay: String::new(),
            other_node: false,
            cause: String::new(),
            node_name: "host2".into(),
            container: Some(EndpointView { endpoint: Some(endpoint), ..EndpointView::default() }),
            sender: "centos1".into(),
            from: "192.168.140.200".into(),
            to: "192.168.140.201".into(),
            vni: 65_536,
            port: 4789,
            round_trips_us: vec![523, 1310],
            largest: 1450,
            full: 1450,
        }
    }

    #[test]
    fn a_container_answers() {
        golden(
            &result(&answer()),
            "
ok: container centos2 on node host2 answers
From: container centos1 on this node
Way:  VXLAN 65536 from 192.168.140.200 to 192.168.140.201, UDP port 4789
Time: 0.52 ms, 1.31 ms
Size: up to 1450 bytes, the MTU of the network
",
        );
    }

    #[test]
    fn a_node_answers() {
        let node = PingResponse { container: None, sender: String::new(), vni: 0, largest: 0, ..answer() };
        golden(
            &result(&node),
            "
ok: node host2 answers
Way:  VXLAN from 192.168.140.200 to 192.168.140.201, UDP port 4789
Time: 0.52 ms, 1.31 ms
Size: -
",
        );
        let own = PingResponse { to: node.from.clone(), ..node };
        golden(&result(&own), "ok: node host2 is this node\n");
    }

    #[test]
    fn a_verdict_for_each_result() {
        let alone = PingResponse { sender: String::new(), ..answer() };
        let here = PingResponse { to: alone.from.clone(), ..alone.clone() };
        for (answer, level, evidence) in [
            (
                PingResponse { round_trips_us: vec![], largest: 0, ..answer() },
                Level::Failure,
                "container centos2 on node host2 does not answer",
            ),
            (
                PingResponse { round_trips_us: vec![], cause: "node host2 is down".into(), ..answer() },
                Level::Failure,
                "container centos2 on node host2 does not answer: node host2 is down",
            ),
            (
                PingResponse { largest: 1400, ..answer() },
                Level::Failure,
                "container centos2 on node host2 answers, but packets of more than 1400 bytes are lost",
            ),
            (
                alone,
                Level::Warning,
                "node host2 answers, but container centos2 was not tested: no container of this node is on the same \
                 network",
            ),
            (
                here,
                Level::Warning,
                "container centos2 runs on this node, but no other container of this node is on its network: nothing \
                 was tested",
            ),
        ] {
            assert_eq!(verdict(&answer), (level, evidence.to_owned()));
        }
    }
}
