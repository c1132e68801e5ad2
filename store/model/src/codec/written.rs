//! Messages for the network settings that a user gave to a container engine.

use pontoon_proto::v1;

use crate::object::{Written, WrittenSubnet};

impl From<&Written> for v1::WrittenNetwork {
    fn from(written: &Written) -> Self {
        let subnet = |subnet: &WrittenSubnet| v1::WrittenSubnet {
            subnet: subnet.subnet.clone(),
            ip_range: subnet.ip_range.clone(),
            gateway: subnet.gateway.clone(),
            aux_addresses: subnet.aux_addresses.clone(),
        };
        Self {
            options: written.options.clone(),
            ipam_options: written.ipam_options.clone(),
            subnets: written.subnets.iter().map(subnet).collect(),
            attachable: written.attachable,
        }
    }
}

impl From<v1::WrittenNetwork> for Written {
    fn from(written: v1::WrittenNetwork) -> Self {
        let subnet = |subnet: v1::WrittenSubnet| WrittenSubnet {
            subnet: subnet.subnet,
            ip_range: subnet.ip_range,
            gateway: subnet.gateway,
            aux_addresses: subnet.aux_addresses,
        };
        Self {
            options: written.options,
            ipam_options: written.ipam_options,
            subnets: written.subnets.into_iter().map(subnet).collect(),
            attachable: written.attachable,
        }
    }
}
