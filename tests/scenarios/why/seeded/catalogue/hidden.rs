//! Faults that the first packet of a connection does not show, or that no dropping rule explains.

use super::fault;
use crate::why::seeded::planted::Fault;

/// A client that sends large packets to the internet, and gets them back.
const ECHO: &str = "test $(head -c 9000 /dev/zero | nc 198.51.100.10 80 | head -c 9000 | wc -c) = 9000";
/// A client whose request to `db` needs a large packet.
const LONG: &str = "wget -qO- --header \"Padding: $(seq -s x 300)\" http://db/hostname";

pub(super) fn all() -> Vec<Fault> {
    [
        of_sizes(),
        of_other_clients(),
        of_programs(),
        of_ports(),
        of_kernels(),
        of_sites(),
        of_changes(),
        of_near_misses(),
    ]
    .concat()
}

impl Fault {
    fn doubt(self) -> Self {
        Self { is_doubt: true, ..self }
    }

    fn fetch(self, fetch: &'static str) -> Self {
        Self { fetch, ..self }
    }
}

fn of_sizes() -> Vec<Fault> {
    vec![
        fault("a narrow path without ICMP", "CLI 198.51.100.10:80", "TCP packets of 1280 bytes arrive", "h1# docker run -d --name CLI --net app IMAGE
             router# nft 'table inet planted { chain c { type filter hook output priority 0; icmp type destination-unreachable drop; }; }'
             router# ip route replace 198.51.100.0/24 via 203.0.113.10 mtu lock 1300
             router# ip route add 192.168.140.200 dev ens33 mtu lock 1300")
        .fetch(ECHO)
        .undo("h1# nft delete table inet mss || true
             router# nft delete table inet planted; ip route del 192.168.140.200
             router# ip route replace 198.51.100.0/24 via 203.0.113.10"),
        fault("a narrow way back without ICMP", "CLI 198.51.100.10:80", "large downloads can stall", "h1# docker run -d --name CLI --net app IMAGE
             router# nft 'table inet planted { chain c { type filter hook output priority 0; icmp type destination-unreachable drop; }; }'
             router# ip route add 192.168.140.200 dev ens33 mtu lock 1300")
        .fetch(ECHO)
        .doubt()
        .undo("h1# nft delete table inet mss || true
             router# nft delete table inet planted; ip route del 192.168.140.200"),
        fault("a rule against large packets in the server", "web db:80", "chain inet planted c of container db", "h2/db# nft 'table inet planted { chain c { type filter hook input priority 0; meta length > 900 drop; }; }'")
        .fetch(LONG)
        .by_hand("own firewall", "h2/db# nft delete table inet planted"),
        fault("a queue that is too short for large packets", "CLI db:80", "the queue tbf of eth0", "h1# docker run -d --name CLI --net app IMAGE
             h1/CLI# tc qdisc add dev eth0 root tbf rate 10mbit burst 600 limit 10000")
        .fetch(LONG),
        fault("a rule against data", "web db:80", "can drop its later packets", "h2/db# nft 'table inet planted { chain c { type filter hook output priority 0; tcp flags & psh != 0 drop; }; }'")
        .doubt()
        .by_hand("remove that rule", "h2/db# nft delete table inet planted"),
        fault("a reset after the handshake", "web db:80", "chain inet planted c of container db", "h2/db# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 80 tcp flags & (syn | rst) == 0 reject with tcp reset; }; }'")
        .undo("h2/db# nft delete table inet planted"),
    ]
}

fn of_other_clients() -> Vec<Fault> {
    vec![
        fault("a ban of fail2ban", "outside h2:8080", "with 203.0.113.10", "h2# nft 'table inet planted { set banned { type ipv4_addr; elements = { 203.0.113.10 }; }; }'
             h2# nft 'table inet planted { chain c { type filter hook forward priority 0; tcp dport 80 ip saddr @banned reject; }; }'")
        .doubt()
        .by_hand("lift its ban", "h2# nft flush set inet planted banned")
        .undo("h2# nft delete table inet planted"),
        fault("a ban in DOCKER-USER", "outside h2:8080", "ip saddr 203.0.113.0/24", "h2# iptables -I DOCKER-USER -s 203.0.113.0/24 -j DROP")
        .doubt()
        .by_hand("lift its ban", "h2# iptables -D DOCKER-USER 1"),
        fault("a ban by a route", "outside h2:8080", "refuse the answers to 203.0.113.10", "h2# ip route add unreachable 203.0.113.10")
        .doubt()
        .by_hand("lift its ban", "h2# ip route del unreachable 203.0.113.10"),
        fault("a port only for the LAN", "outside h2:8080", "lets the node pass because of its address", "h2# nft 'table inet planted { chain c { type filter hook forward priority 0; ip saddr 192.168.140.0/24 accept; tcp dport 80 drop; }; }'")
        .doubt()
        .by_hand("allow the address", "h2# nft delete table inet planted"),
        fault("a called host without its default route", "outside h2:8080", "it has no default route", "h2# ip route del default")
        .doubt()
        .by_hand("default route", "h2# ip route add default via 192.168.140.1"),
    ]
}

fn of_programs() -> Vec<Fault> {
    vec![
        fault(
            "a stopped process",
            "web SRV:80",
            "a signal has stopped its process",
            "h2# docker run -d --name SRV --net app SERVER
             h1# until docker exec web wget -qO- SRV/hostname
             h2# docker kill --signal STOP SRV",
        ),
        fault(
            "a stopped process behind -p",
            "outside h2:8080",
            "a signal has stopped its process",
            "h2# docker kill --signal STOP db",
        )
        .undo("h2# docker kill --signal CONT db"),
        fault(
            "a shared alias",
            "web SRV-api:80",
            "several containers share the name SRV-api",
            "h1# docker run -d --name CLI --net app --network-alias SRV-api IMAGE
             h2# docker run -d --name SRV --net app --network-alias SRV-api SERVER
             h1# until docker exec web wget -qO- SRV/hostname",
        )
        .fetch(
            "for ip in $(nslookup -type=a SRV-api | grep -o '10[.]9[.0-9]*'); do wget -qO- $ip/hostname || exit; done",
        )
        .by_hand("take the alias", "h1# docker rm -f CLI"),
        fault(
            "a dead proxy in the environment",
            "CLI db:80",
            "call the proxy db:3128",
            "h1# docker run -d --name CLI --net app -e http_proxy=http://me:secret@db:3128 IMAGE",
        )
        .doubt()
        .by_hand(
            "no_proxy",
            "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net app IMAGE",
        ),
        fault(
            "a server that ignores pings",
            "web SRV",
            "icmp_echo_ignore_all",
            "h2# docker run -d --name SRV --net app --sysctl net.ipv4.icmp_echo_ignore_all=1 IMAGE",
        )
        .fetch("ping -c 1 SRV")
        .by_hand("remove that setting", "h2/SRV# sysctl -w net.ipv4.icmp_echo_ignore_all=0"),
        fault(
            "a TTL of 1",
            "CLI 198.51.100.10:80",
            "an expired TTL",
            "h1# docker run -d --name CLI --net app IMAGE
             h1/CLI# sysctl -w net.ipv4.ip_default_ttl=1",
        )
        .by_hand("ip_default_ttl", "h1/CLI# sysctl -w net.ipv4.ip_default_ttl=64"),
    ]
}

fn of_ports() -> Vec<Fault> {
    vec![
        fault("a port that has left its bridge", "CLI 198.51.100.10:80", "has left its bridge docker_gwbridge", "h1# docker run -d --name CLI --net app IMAGE
             h1# ip link set VETH nomaster"),
        fault("a port that is down", "CLI 198.51.100.10:80", "of container CLI on h1 is down", "h1# docker run -d --name CLI --net app IMAGE
             h1# ip link set VETH down"),
        fault("a port behind -p that has left its bridge", "outside h1:8087", "has left its bridge docker_gwbridge", "h1# docker run -d --name CLI --net app -p 8087:80 SERVER
             h1# ip link set VETH nomaster"),
        fault("a full queue on a port", "CLI 198.51.100.10:80", "the queue pfifo of the port", "h1# docker run -d --name CLI --net app IMAGE
             h1# docker exec CLI ping -c 1 198.51.100.10
             h1# tc qdisc add dev VETH root pfifo limit 0"),
        fault("a filter of tc in the client", "CLI 198.51.100.10:80", "a filter of tc on eth1", "h1# docker run -d --name CLI --net app IMAGE
             h1# docker exec CLI ping -c 1 198.51.100.10
             h1/CLI# tc qdisc add dev eth1 clsact && tc filter add dev eth1 ingress protocol ip bpf da bytecode '1,6 0 0 2'")
        .by_hand("that filter", "h1/CLI# tc filter del dev eth1 ingress"),
        fault("a rule on the gateway bridge", "web 198.51.100.10:80", "chain bridge planted c of host h1", "h1# nft 'table bridge planted { chain c { type filter hook input priority 0; tcp dport 80 drop; }; }'")
        .undo("h1# nft delete table bridge planted"),
        fault("an outdated MAC for the gateway", "CLI 198.51.100.10:80", "a static ARP entry leads 172.18.0.1", "h1# docker run -d --name CLI --net app IMAGE
             h1/CLI# ip neigh replace 172.18.0.1 dev eth1 lladdr 02:00:00:00:00:07"),
    ]
}

fn of_kernels() -> Vec<Fault> {
    vec![
        fault("a rule against connection tracking", "web 198.51.100.10:80", "keeps the packets from NAT", "h1# nft 'table inet planted { chain c { type filter hook prerouting priority -300; iifname docker_gwbridge notrack; }; }'")
        .undo("h1# nft delete table inet planted"),
        fault("an exemption from NAT", "web 198.51.100.10:80", "keeps the packets from NAT", "h1# iptables -t nat -I POSTROUTING -d 198.51.100.0/24 -j ACCEPT"),
        fault("a mark that a routing rule refuses", "web 198.51.100.10:80", "marks the packets", "h1# nft 'table inet planted { chain c { type filter hook prerouting priority 0; tcp dport 80 meta mark set 7; }; }'
             h1# ip rule add fwmark 7 blackhole")
        .undo("h1# ip rule del fwmark 7
             h1# nft delete table inet planted"),
        fault("answers on a strict second card", "web 198.51.100.10:80", "rp_filter refuses packets from 198.51.100.10 on ens34", "router# ip link add lan2 type veth peer name ens34 netns HOST_NAMESPACE && ip link set lan2 up
             h1# ip address add 192.168.141.2/24 dev ens34 && ip link set ens34 up
             h1# sysctl -w net.ipv4.conf.ens34.rp_filter=1
             router# ip address add 192.168.141.1/24 dev lan2 && ip route add 192.168.140.200 via 192.168.141.2")
        .undo("router# ip link del lan2"),
        fault("ARP on a strict second card", "web 198.51.100.10:80", "rp_filter refuses packets from 192.168.140.1 on ens34", "router# ip link add lan2 type veth peer name ens34 netns HOST_NAMESPACE && ip link set lan2 up
             h1# ip address add 192.168.141.2/24 dev ens34 && ip link set ens34 up
             h1# sysctl -w net.ipv4.conf.ens34.rp_filter=1
             router# ip route add 192.168.140.200 dev lan2")
        .undo("router# ip link del lan2"),
    ]
}

fn of_sites() -> Vec<Fault> {
    vec![
        fault("an allow-list without the client's host", "web 198.51.100.10:80", "host h2 reaches the server, and host h1 does not", "router# nft 'table inet planted { chain c { type filter hook forward priority 0; ip saddr 192.168.140.200 tcp dport 80 drop; }; }'")
        .by_hand("lacks the address of h1", "router# nft delete table inet planted"),
        fault("the host's name of Docker Desktop", "CLI host.docker.internal:8088", "defines that name only on request", "h1# docker run -d --name CLI --net app IMAGE
             h1# docker run -d --name SRV --net host IMAGE httpd -f -p 8088 -h /etc")
        .by_hand("--add-host host.docker.internal:host-gateway", "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net app --add-host host.docker.internal:host-gateway IMAGE"),
        fault("a closed port of the own host", "web h1:8088", "chain inet planted c of host h1", "h1# docker run -d --name SRV --net host IMAGE httpd -f -p 8088 -h /etc
             h1# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 8088 drop; }; }'")
        .fetch("wget -qO- 192.168.140.200:8088/hostname")
        .undo("h1# nft delete table inet planted"),
        fault("a closed port of a host for the outside", "outside h2:8088", "chain inet planted c of host h2", "h2# docker run -d --name SRV --net host IMAGE httpd -f -p 8088 -h /etc
             h2# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 8088 drop; }; }'")
        .undo("h2# nft delete table inet planted"),
        fault("one of two servers on another port", "web SRV-api:80", "another container of the name listens there", "h1# docker run -d --name CLI --net app --network-alias SRV-api IMAGE httpd -f -p 8000
             h2# docker run -d --name SRV --net app --network-alias SRV-api SERVER")
        .fetch("wget -qO- CLI/hostname || ! nslookup -type=a CLI | grep -q '10[.]9[.]'")
        .by_hand("or remove it", "h1# docker rm -f CLI"),
        fault("a ban in iptables-legacy", "outside h2:8080", "FORWARD of iptables-legacy", "h2# iptables-legacy -I FORWARD -s 203.0.113.0/24 -j DROP")
        .doubt()
        .by_hand("lift its ban", "h2# iptables-legacy -D FORWARD 1"),
    ]
}

/// Faults that follow a change elsewhere, while the client or the server goes on as before.
fn of_changes() -> Vec<Fault> {
    vec![
        fault("a provider's firewall without the tunnel's port", "web db:80", "do not reach host h2", "lan# nft 'table bridge planted { chain c { type filter hook forward priority 0; udp dport 4789 drop; }; }'")
        .by_hand("4789/udp does not pass", "lan# nft delete table bridge planted"),
        fault("a host with a new address", "web db:80", "192.168.140.201 is on no interface", "h2# ip address del 192.168.140.201/24 dev ens33 && ip address add 192.168.140.211/24 dev ens33")
        .by_hand("pontoon node move --advertise 192.168.140.211", "h2# ip address del 192.168.140.211/24 dev ens33 && ip address add 192.168.140.201/24 dev ens33
             h2# ip route add default via 192.168.140.1")
        .asked(1),
        fault("a restarted owner of a shared network", "web SRV:80", "has taken the network from CLI", "h2# docker run -d --name SRV --net app IMAGE
             h2# docker run -d --stop-timeout 0 --name CLI --net container:SRV SERVER
             h1# until docker exec web wget -qO- SRV/hostname
             h2# docker restart -t 0 SRV"),
        fault("a name server inside the network's subnet", "CLI pay.example.com:80", "is in the subnet 10.9.0.0/24 of network app", "h1# docker run -d --name CLI --net app --dns 10.9.0.200 IMAGE")
        .by_hand("another subnet", "h1# docker rm -f CLI
             h1# docker network create -d pontoon --ipam-driver pontoon --subnet 10.8.0.0/24 NET
             h1# docker run -d --name CLI --net NET IMAGE")
        .undo("h1# docker rm -f CLI && docker network rm NET"),
        fault("a server inside the subnet of another network", "web 198.51.100.10:80", "", "h1# pontoon network create NET --subnet 198.51.100.0/24 --wait")
        .undo("h1# pontoon network rm NET"),
        fault("a new server behind a closed port of pontoond", "web SRV:80", "not on the port of pontoond", "h1# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 7300 drop; tcp sport 7300 drop; }; }'
             h1# until pontoon status | grep 'not on the port'
             h2# docker run -d --name SRV --net app SERVER")
        .by_hand("if the container belongs on h2", "h1# nft delete table inet planted")
        .asked(0),
        fault("a default route on a container's port", "CLI 198.51.100.10:80", "a default route without a gateway", "h1# docker run -d --name CLI --net app IMAGE
             h1# ip route prepend default dev VETH scope link"),
        fault("a redirection to a live server", "web 198.51.100.10:80", "has changed the destination of the call", "h1# docker run -d --name SRV --net host IMAGE httpd -f -p 8088 -h /tmp
             h1# iptables -t nat -A PREROUTING -p tcp --dport 80 -j REDIRECT --to-ports 8088")
        .fetch("wget -qO- 198.51.100.10/hostname")
        .doubt()
        .by_hand("limit that NAT rule", "h1# iptables -t nat -D PREROUTING -p tcp --dport 80 -j REDIRECT --to-ports 8088"),
        fault("an allow-list with the port before NAT", "outside h2:8080", "chain ip filter DOCKER-USER", "h2# docker run -d --name SRV --net app -p 8081:80 SERVER
             h2# iptables -I DOCKER-USER -i ens33 -m conntrack --ctstate NEW -j DROP
             h2# iptables -I DOCKER-USER -i ens33 -p tcp --dport 8080 -j RETURN")
        .undo("h1# ! docker run --rm --net host IMAGE timeout 2 wget -qO- 192.168.140.201:8081/hostname
             h2# iptables -F DOCKER-USER"),
    ]
}

/// Faults in which the user means a server that exists, but under a slightly other name or place.
fn of_near_misses() -> Vec<Fault> {
    vec![
        fault("-p on the other host", "outside h1:8080", "opens it only on h2", ""),
        fault("the container's port in place of the host's", "outside h2:80", "has 0.0.0.0:8080->80/tcp", ""),
        fault(
            "a lost alias",
            "web SRV:80",
            "is called \"SRV\"",
            "h2# docker run -d --name shop-SRV-1 --net app SERVER",
        )
        .undo("h2# docker rm -f shop-SRV-1"),
        fault(
            "a local network with the cluster's name",
            "CLI SRV:80",
            "is on a local network NET",
            "h2# docker network create NET
             h1# docker network create -d pontoon --ipam-driver pontoon NET
             h1# docker run -d --name CLI --net NET IMAGE
             h2# docker run -d --name SRV --net NET SERVER",
        )
        .by_hand(
            "remove the containers of the local network",
            "h2# docker rm -f SRV && docker network rm NET
             h2# until docker network inspect NET
             h2# docker run -d --name SRV --net NET SERVER",
        ),
    ]
}
