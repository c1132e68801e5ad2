//! Health and ports of a container.

use pontoon_proto::v1;

use crate::service::{Health, Protocol, Service};

use super::error::{CodecError, invalid};

/// Encodes a service. An empty service is absent, so that daemons of earlier versions compute the same hash.
pub(super) fn encode_service(service: &Service) -> Option<v1::Service> {
    let ports = |of| {
        service
            .ports
            .iter()
            .filter(|(protocol, _)| *protocol == of)
            .map(|(_, port)| (*port).into())
            .collect::<Vec<u32>>()
    };
    let health = match service.health {
        None => v1::Health::Unspecified,
        Some(Health::Healthy) => v1::Health::Healthy,
        Some(Health::Starting) => v1::Health::Starting,
        Some(Health::Unhealthy) => v1::Health::Unhealthy,
    };
    let (tcp_ports, udp_ports) = (ports(Protocol::Tcp), ports(Protocol::Udp));
    (!service.is_empty()).then(|| v1::Service { health: health.into(), tcp_ports, udp_ports })
}

pub(super) fn decode_service(service: Option<v1::Service>) -> Result<Service, CodecError> {
    let service = service.unwrap_or_default();
    let health = match service.health() {
        v1::Health::Unspecified => None,
        v1::Health::Healthy => Some(Health::Healthy),
        v1::Health::Starting => Some(Health::Starting),
        v1::Health::Unhealthy => Some(Health::Unhealthy),
    };
    let mut decoded = Service { health, ..Service::default() };
    for (protocol, numbers) in [(Protocol::Tcp, service.tcp_ports), (Protocol::Udp, service.udp_ports)] {
        for number in numbers {
            let port = number.try_into().map_err(|_| invalid("service", "ports", &number.to_string(), "a port"))?;
            decoded.ports.insert((protocol, port));
        }
    }
    Ok(decoded)
}
