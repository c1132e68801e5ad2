//! The objects and rules in the kernel that every network needs.
//!
//! Overlay bridges are in the node's own network namespace, apart from the host's firewall, routes and `ip addr`. The
//! namespace outlives the daemon. It has a bridge and a VXLAN device for each network with a container on this node.
//! For each container of these networks on another node, the kernel has permanent neighbours (address → MAC) and one
//! forwarding entry (MAC → VTEP). The VXLAN device floods nothing, and answers ARP and neighbour discovery itself. No
//! frame takes a learned entry: a plain device has `learning` only to check the VTEP of each known MAC. With multicast,
//! the device instead floods group frames to each host of the network.
//!
//! An nftables table in that namespace, the *guard*, has the MAC and the addresses of each port, and every leased
//! address of the port's network. The guard drops frames that a container sends with another container's MAC or
//! address. The guard also enforces policies. Each node keeps its own refusals, and answers the inquiries of other
//! nodes about them.
//!
//! Most frames skip the guard and the bridge. Two tc programs on the ports, the *fast path*, check the sender and
//! forward a frame straight to its outgoing port. Their filters and map entries are objects of the plan. Each node also
//! probes the path MTU to the nodes that share its networks, and reports narrow paths to the state. On request, the
//! *fast card* also wraps and unwraps VXLAN in tc. It copies the desired objects of each pass, and a thread checks the
//! host's routes.
//!
//! A container has a second interface for traffic that leaves the overlay, unless the network is internal. Containers
//! of `pontoon attach` use the node's gateway bridge, with NAT in Pontoon's own nftables table. Docker's containers use
//! Docker's bridge `docker_gwbridge`, and the node's gateway bridge for IPv6 if `docker_gwbridge` has none. In a
//! container with `-p`, rules translate between that interface and the overlay address. The loop follows the IPv6
//! switch of an engine's container, and never turns it. The overlay's gateway address is reserved, and no host answers
//! for it. The node's gateway bridge and the host have permanent entries for each container's MAC and addresses, so
//! that no other container can take them.
//!
//! Each node that can run containers also has a bridge on the *probe network*, a VXLAN network without containers (VNI
//! 16777215). The nodes probe each other there, and `status` and `doctor` name the nodes that do not answer.
//!
//! A node accepts VXLAN packets only from the VTEPs of the cluster's nodes, which the loop keeps in an nftables set.
//! The rules cover every network that the host's engine has, so that the first container need not wait for them. The
//! host does not track VXLAN packets as connections. The same table drops forged packets: VXLAN packets from processes
//! or containers of the host, and VXLAN packets that arrive by another interface than the route to their source.
//!
//! - [`object`]: objects in a node's kernel
//! - [`desired`], [`observed`]: sets of objects that the kernel should have, and has
//! - [`naming`]: names of interfaces and tables
//! - `ip_protocol`: numbers of the protocols in the header of IP
//! - [`nft`]: tables, sets and elements of nftables
//! - [`firewall`]: rules in the host's namespace
//! - [`guard`]: source addresses that each container may use
//! - [`gateway`]: subnets and interfaces of the gateway bridge
//! - [`runtime_ports`]: ports of `-p` for podman and CNI
//! - `outer`: ports on a gateway bridge for the containers with one interface
//! - [`fast_path`]: forwarding past the bridges
//! - [`card`]: VXLAN past the host's stack
//! - [`wireguard`]: tunnels of the encrypted networks
//! - [`relay`]: relays, and the addresses of the paths inside the tunnels
//! - [`probe`]: network for probes between nodes
//! - [`path_mtu`]: largest packet size between two nodes

#[doc(hidden)]
pub mod backstop;
pub mod card;
pub mod desired;
pub mod fast_path;
pub mod firewall;
pub mod gateway;
pub mod guard;
pub(crate) mod ip_protocol;
pub mod naming;
pub mod nft;
pub mod object;
pub mod observed;
#[doc(hidden)]
pub mod outer;
pub mod path_mtu;
mod place;
pub mod probe;
pub mod relay;
#[doc(hidden)]
pub mod runtime_ports;
pub mod wireguard;

// The name of earlier releases.
#[doc(hidden)]
pub use self::gateway as egress;
