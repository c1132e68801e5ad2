//! Findings and outages as messages of the API.

use pontoon_proto::v1;

use crate::cluster::hosts::Outage;
use crate::diagnosis::doctor::{Check, Finding, Severity};

impl From<Finding> for v1::Finding {
    fn from(finding: Finding) -> Self {
        let check = match finding.check {
            Check::Cluster => v1::Check::Cluster,
            Check::Quorum => v1::Check::Quorum,
            Check::Engine => v1::Check::Engine,
            Check::Driver => v1::Check::Driver,
            Check::Kernel => v1::Check::Kernel,
            Check::Ports => v1::Check::Ports,
            Check::Peers => v1::Check::Peers,
            Check::Mtu => v1::Check::Mtu,
            Check::Forwarding => v1::Check::Forwarding,
            Check::Routes => v1::Check::Routes,
            Check::Clock => v1::Check::Clock,
            Check::Reconcile => v1::Check::Reconcile,
            Check::Tasks => v1::Check::Tasks,
            Check::Copy => v1::Check::Copy,
            Check::Vxlan => v1::Check::Vxlan,
            Check::Speed => v1::Check::Speed,
            Check::Encryption => v1::Check::Encryption,
            Check::Status => v1::Check::Status,
        };
        let level = match finding.level {
            Severity::Ok => v1::Level::Ok,
            Severity::Warning => v1::Level::Warning,
            Severity::Failure => v1::Level::Failure,
        };
        Self {
            check: check.into(),
            level: level.into(),
            subject: finding.subject,
            evidence: finding.evidence,
            cure: finding.cure,
        }
    }
}

impl From<Outage> for v1::Outage {
    fn from(outage: Outage) -> Self {
        match outage {
            Outage::HostDown => Self::HostDown,
            Outage::DaemonDown => Self::DaemonDown,
            Outage::DaemonHung => Self::DaemonHung,
            Outage::PortBlocked => Self::PortBlocked,
            Outage::DataLost => Self::DataLost,
            Outage::OtherNode | Outage::Recovered => Self::OtherNode,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_finding_has_all_fields() {
        let message = v1::Finding::from(Finding::warning(Check::Clock, "late", "use NTP").about("node2"));

        assert_eq!((message.check(), message.level()), (v1::Check::Clock, v1::Level::Warning));
        assert_eq!([message.subject, message.evidence, message.cure], ["node2", "late", "use NTP"]);
    }

    #[test]
    fn the_api_shows_a_recovered_host_as_another_node() {
        assert_eq!(v1::Outage::from(Outage::Recovered), v1::Outage::OtherNode);
    }
}
