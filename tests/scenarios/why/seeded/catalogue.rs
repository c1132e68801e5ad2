//! Ordinary faults of two hosts with Docker. `web` runs on h1 and `db` on h2, with `-p 8080:80`. 198.51.100.10 is a server
//! on the internet, and 203.0.113.10 is the name server.

mod hidden;

use super::planted::Fault;

/// Returns all faults.
pub(super) fn all() -> Vec<Fault> {
    [
        of_containers(),
        of_names(),
        of_services(),
        of_egress_rules(),
        of_firewalls(),
        of_routes(),
        of_hosts(),
        of_vpns(),
        of_daemons(),
        of_nat(),
        of_clients(),
        of_addresses(),
        hidden::all(),
    ]
    .concat()
}

fn fault(name: &'static str, question: &'static str, cause: &'static str, plant: &'static str) -> Fault {
    Fault { name, question, cause, plant, ..Fault::default() }
}

impl Fault {
    fn by_hand(self, words: &'static str, script: &'static str) -> Self {
        Self { by_hand: (words, script), ..self }
    }

    fn undo(self, undo: &'static str) -> Self {
        Self { undo, ..self }
    }

    fn client(self, client: usize) -> Self {
        Self { client, ..self }
    }

    fn asked(self, host: usize) -> Self {
        Self { asked: Some(host), ..self }
    }

    fn doctor(self, doctor: &'static str) -> Self {
        Self { doctor, ..self }
    }

    fn status(self, status: &'static str) -> Self {
        Self { status, ..self }
    }
}

fn of_containers() -> Vec<Fault> {
    vec![
        fault("the host's port of -p", "web db:8080", "nothing listens on 8080", ""),
        fault("a misspelt name", "web dbb:80", "is called \"dbb\"", ""),
        fault(
            "a server on the default bridge",
            "web SRV:80",
            "on no network of Pontoon",
            "h2# docker run -d --name SRV SERVER",
        ),
        fault(
            "a server on another network",
            "CLI SRV:80",
            "is on network NET",
            "h1# pontoon network create NET --wait
             h1# docker run -d --name CLI --net app IMAGE
             h2# docker run -d --name SRV --net NET SERVER",
        ),
        fault(
            "a stopped server",
            "web SRV:80",
            "SRV on h2 does not run",
            "h2# docker run -d --name SRV --net app SERVER
             h2# docker stop SRV",
        ),
        fault("a paused server", "web db:80", "is paused", "h2# docker pause db"),
        fault(
            "a server on loopback",
            "web SRV:80",
            "listens only on 127.0.0.1:80",
            "h2# docker run -d --name SRV --net app IMAGE httpd -f -p 127.0.0.1:80",
        )
        .by_hand(
            "listen address to 0.0.0.0",
            "h2# docker rm -f SRV
             h2# docker run -d --name SRV --net app SERVER",
        ),
        fault(
            "a firewall in the server",
            "web db:80",
            "chain inet planted c of container db",
            "h2/db# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 80 drop; }; }'",
        )
        .undo("h2/db# nft delete table inet planted"),
    ]
}

fn of_names() -> Vec<Fault> {
    vec![
        fault(
            "a mounted resolv.conf",
            "CLI db:80",
            "/etc/resolv.conf of CLI",
            "h1# echo nameserver 203.0.113.10 >/tmp/resolv.conf
             h1# docker run -d --name CLI --net app -v /tmp/resolv.conf:/etc/resolv.conf IMAGE",
        )
        .by_hand(
            "remove its volume",
            "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net app IMAGE",
        ),
        fault(
            "an outdated extra host",
            "CLI db:80",
            "/etc/hosts of CLI",
            "h1# docker run -d --name CLI --net app --add-host db:10.9.0.250 IMAGE",
        )
        .by_hand(
            "--add-host",
            "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net app IMAGE",
        ),
        fault(
            "a dead server in dns:",
            "CLI pay.example.com:80",
            "the name server 192.168.140.99",
            "h1# docker run -d --name CLI --net app --dns 192.168.140.99 IMAGE",
        )
        .by_hand(
            "machine at that address",
            "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net app IMAGE",
        ),
        fault(
            "a firewall against DNS",
            "web pay.example.com:80",
            "chain inet planted c of host h1",
            "h1# nft 'table inet planted { chain c { type filter hook postrouting priority 0; udp dport 53 drop; }; }'",
        )
        .undo("h1# nft delete table inet planted"),
    ]
}

fn of_services() -> Vec<Fault> {
    vec![
        fault("a wrong target in pontoon.publish", "outside h2:8090", "nothing listens on 81", "h2# docker run -d --name SRV --net app -l pontoon.service=SRV -l pontoon.publish=8090:81 SERVER").by_hand("publish 8090:80", "h2# docker rm -f SRV
             h2# docker run -d --name SRV --net app -l pontoon.service=SRV -l pontoon.publish=8090:80 SERVER"),
        fault("-p on loopback", "outside h2:8091", "to 127.0.0.1, not to", "h2# docker run -d --name SRV --net app -p 127.0.0.1:8091:80 SERVER").by_hand("without an address", "h2# docker rm -f SRV
             h2# docker run -d --name SRV --net app -p 8091:80 SERVER"),
        fault("a firewall behind -p", "outside h2:8080", "chain inet planted c of container db", "h2/db# nft 'table inet planted { chain c { type filter hook input priority 0; iifname eth1 drop; }; }'").undo("h2/db# nft delete table inet planted"),
        fault("a wrong target behind Docker's proxy", "web 192.168.140.200:8092", "nothing listens on 81", "h1# docker run -d --name SRV --net app -p 8092:81 SERVER").by_hand("-p 8092:80", "h1# docker rm -f SRV
             h1# docker run -d --name SRV --net app -p 8092:80 SERVER"),
        fault("a health check without its program", "web SRV-api:80", "curl: not found", "h2# docker run -d --name SRV --net app -l pontoon.service=SRV-api --health-interval 1s --health-retries 1 --health-cmd 'curl localhost || exit 1' SERVER").by_hand("correct the healthcheck", "h2# docker rm -f SRV
             h2# docker run -d --name SRV --net app -l pontoon.service=SRV-api --health-interval 1s --health-retries 1 --health-cmd true SERVER"),
        fault("a drained backend", "web SRV-api:80", "drain", "h2# docker run -d --name SRV --net app -l pontoon.service=SRV-api SERVER
             h1# until pontoon service drain SRV-api SRV"),
        fault("a mistyped client in pontoon.allow", "CLI SRV:80", "the label pontoon.allow of SRV is \"name=wbe:80\"", "h1# pontoon network create NET --label pontoon.policy=enforce --wait
             h1# docker run -d --name CLI --net NET IMAGE
             h2# docker run -d --name SRV --net NET -l pontoon.allow=name=wbe:80 SERVER"),
    ]
}

fn of_egress_rules() -> Vec<Fault> {
    vec![
        fault("an egress rule with the wrong port", "CLI pay.example.com:80", "allows 80/tcp from CLI", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# docker run -d --name CLI --net NET -l pontoon.allow-out=pay.example.com:443 IMAGE"),
        fault("a malformed egress rule", "CLI pay.example.com:80", "the label pontoon.allow-out of CLI is malformed", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# docker run -d --name CLI --net NET -l pontoon.allow-out=pay.example.com:eighty IMAGE"),
        fault("an egress rule whose name leads to the host", "CLI own.example.com:9100", "allows own.example.com, but", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# docker run -d --name SRV --net host IMAGE httpd -f -p 9100 -h /etc
             h1# docker run -d --name CLI --net NET -l pontoon.allow-out=own.example.com:9100 IMAGE"),
        fault("a mounted resolv.conf under egress rules", "CLI pay.example.com:80", "/etc/resolv.conf of CLI", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# echo nameserver 203.0.113.10 >/tmp/resolv.conf
             h1# docker run -d --name CLI --net NET -v /tmp/resolv.conf:/etc/resolv.conf -l pontoon.allow-out='pay.example.com:80; 203.0.113.10:53/udp' IMAGE").by_hand("dns:", "h1# docker rm -f CLI
             h1# docker run -d --name CLI --net NET --dns 203.0.113.10 -l pontoon.allow-out=pay.example.com:80 IMAGE"),
        fault("a firewall behind an egress rule", "CLI pay.example.com:80", "chain inet planted c of host h1", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# docker run -d --name CLI --net NET -l pontoon.allow-out=pay.example.com:80 IMAGE
             h1# nft 'table inet planted { chain c { type filter hook forward priority 0; tcp dport 80 drop; }; }'").undo("h1# nft delete table inet planted"),
        fault("an early priority beside egress rules", "web 198.51.100.10:80", "", "h1# pontoon network create NET --label pontoon.egress=enforce --wait
             h1# docker run -d --name CLI --net NET -l pontoon.allow-out=pay.example.com:80 IMAGE
             h1# nft 'table inet planted { chain c { type filter hook prerouting priority -300; meta priority set 0xa0010010; }; }'").undo("h1# nft delete table inet planted"),
    ]
}

fn of_firewalls() -> Vec<Fault> {
    vec![
        fault("VXLAN only for new connections", "web db:80", "chain inet planted c of host h2", "h2# nft 'table inet planted { chain c { type filter hook input priority 0; udp dport 4789 ct state != new drop; }; }'").undo("h2# nft delete table inet planted").status("planted"),
        fault("a drop in DOCKER-USER", "web 198.51.100.10:80", "chain ip filter DOCKER-USER of host h1", "h1# iptables -I DOCKER-USER -d 198.51.100.0/24 -j DROP").undo("h1# iptables -D DOCKER-USER -d 198.51.100.0/24 -j DROP"),
        fault("a forward chain that drops by default", "web 198.51.100.10:80", "(policy drop)", "h1# nft 'table inet planted { chain c { type filter hook forward priority 0; policy drop; }; }'").undo("h1# nft delete table inet planted").doctor("inet planted c"),
        fault("a redirection to a stopped proxy", "web 198.51.100.10:80", "chain inet planted c (", "h1# nft 'table inet planted { chain c { type nat hook prerouting priority -110; tcp dport 80 redirect to 3128; }; }'").by_hand("remove the rule", "h1# nft delete table inet planted"),
        fault("a firewall against the other host", "web db:80", "chain inet planted c of host h1", "h1# nft 'table inet planted { chain c { type filter hook output priority 0; ip daddr 192.168.140.201 drop; }; }'").undo("h1# nft delete table inet planted").asked(0),
        fault("a firewall behind one interface", "CLI 198.51.100.10:80", "chain inet planted c of host h1", "h1# pontoon network create NET --one-interface --wait
             h1# docker run -d --name CLI --net NET IMAGE
             h1# nft 'table inet planted { chain c { type filter hook forward priority 0; tcp dport 80 drop; }; }'").undo("h1# nft delete table inet planted"),
    ]
}

fn of_routes() -> Vec<Fault> {
    vec![
        fault(
            "a kill switch",
            "web 198.51.100.10:80",
            "a routing rule refuses 198.51.100.10",
            "h1# ip rule add iif docker_gwbridge blackhole",
        )
        .undo("h1# ip rule del iif docker_gwbridge; ip rule del to 198.51.100.10 || true"),
        fault(
            "a black hole",
            "web 198.51.100.10:80",
            "the route \"blackhole 198.51.100.0/24\"",
            "h1# ip route add blackhole 198.51.100.0/24",
        ),
        fault(
            "a black hole for the other host",
            "web db:80",
            "the route \"blackhole 192.168.140.201/32\"",
            "h1# ip route add blackhole 192.168.140.201",
        )
        .asked(0),
        fault(
            "a dead gateway",
            "web 198.51.100.10:80",
            "the gateway 192.168.140.99",
            "h1# ip route add 198.51.100.0/24 via 192.168.140.99",
        ),
        fault(
            "a host without its default route",
            "web 198.51.100.10:80",
            "no route leads to 198.51.100.10",
            "h1# ip route del default",
        )
        .by_hand("default route", "h1# ip route add default via 192.168.140.1"),
        fault(
            "a lost route to the gateway's subnet",
            "web 198.51.100.10:80",
            "through docker_gwbridge is missing",
            "h1# ip route flush dev docker_gwbridge",
        )
        .status("is missing"),
    ]
}

fn of_hosts() -> Vec<Fault> {
    vec![
        fault(
            "ip_forward=0",
            "web 198.51.100.10:80",
            "net.ipv4.ip_forward is 0",
            "h1# sysctl -w net.ipv4.ip_forward=0",
        )
        .doctor("net.ipv4.ip_forward is 0")
        .status("net.ipv4.ip_forward is 0"),
        fault(
            "no forwarding on the card",
            "web 198.51.100.10:80",
            "forwarding is off on ens33",
            "h1# sysctl -w net.ipv4.conf.ens33.forwarding=0",
        )
        .doctor("forwarding is off on ens33"),
        fault(
            "a gateway bridge that is down",
            "web 198.51.100.10:80",
            "docker_gwbridge, which has",
            "h1# ip link set docker_gwbridge down",
        )
        .doctor("is down")
        .status("is down"),
        fault(
            "such a bridge behind one interface",
            "CLI 198.51.100.10:80",
            "docker_gwbridge, which has",
            "h1# pontoon network create NET --one-interface --wait
             h1# docker run -d --name CLI --net NET IMAGE
             h1# ip link set docker_gwbridge down",
        ),
        fault(
            "such a bridge behind -p",
            "outside h2:8080",
            "docker_gwbridge, which has",
            "h2# ip link set docker_gwbridge down",
        ),
    ]
}

fn of_vpns() -> Vec<Fault> {
    vec![
        fault(
            "a VPN with the gateway's subnet",
            "web 198.51.100.10:80",
            "through vpn0 hides",
            "h1# ip link add vpn0 type veth peer vpn1 && ip link set vpn0 arp off up && ip link set vpn1 up
             h1# ip route add 172.18.0.0/17 dev vpn0",
        )
        .undo("h1# ip link del vpn0")
        .doctor("through vpn0 hides")
        .status("through vpn0 hides"),
        fault(
            "such a VPN under rp_filter",
            "web 198.51.100.10:80",
            "rp_filter refuses",
            "h1# ip link add vpn0 type veth peer vpn1 && ip link set vpn0 arp off up && ip link set vpn1 up
             h1# ip route add 172.18.0.0/17 dev vpn0
             h1# sysctl -w net.ipv4.conf.docker_gwbridge.rp_filter=1",
        )
        .undo(
            "h1# ip link del vpn0
             h1# sysctl -w net.ipv4.conf.docker_gwbridge.rp_filter=0",
        ),
        fault(
            "a routing rule that leads UDP into a VPN",
            "web db:80",
            "a routing rule leads 192.168.140.201 to vpn0",
            "h1# ip link add vpn0 type veth peer vpn1 && ip link set vpn0 arp off up && ip link set vpn1 up
             h1# ip route add default dev vpn0 table 7 && ip rule add ipproto udp lookup 7",
        )
        .undo(
            "h1# ip link del vpn0
             h1# ip rule del lookup 7; ip rule del to 192.168.140.0/24 || true",
        )
        .status("a routing rule leads"),
        fault(
            "a dead VPN for the server's subnet",
            "web 198.51.100.10:80",
            "leads 198.51.100.10 to vpn0",
            "h1# ip link add vpn0 type veth peer vpn1 && ip link set vpn0 arp off up && ip link set vpn1 up
             h1# ip route add 198.51.100.0/24 dev vpn0",
        )
        .undo("h1# ip link del vpn0"),
    ]
}

fn of_daemons() -> Vec<Fault> {
    vec![
        fault(
            "a stopped pontoond on the client's host",
            "web db:80",
            "pontoond does not run",
            "h1# systemctl stop pontoond",
        )
        .asked(1),
        fault(
            "a stopped Docker on the server's host",
            "web SRV:80",
            "Docker does not answer",
            "h2# docker run -d --name SRV --net app SERVER
             h1# until pontoon why web SRV:80
             h2# systemctl stop docker",
        )
        .status("Docker does not answer"),
        fault(
            "only the host of the serving database boots",
            "CLI SRV:80",
            "SRV on h2 waits",
            "h2# docker run -d --restart always --name CLI --net app IMAGE
             h2# docker run -d --restart always --name SRV --net app -l pontoon.single=true SERVER
             h1# until pontoon why web SRV:80
             h1# docker run -d --restart always --name SRV --net app -l pontoon.single=true SERVER
             h2# until pontoon status | grep 'SRV on h1 waits'
             h1# poweroff
             h2# poweroff
             h2# boot",
        )
        .undo("h1# boot")
        .client(1)
        .asked(1),
    ]
}

fn of_nat() -> Vec<Fault> {
    vec![
        fault("flushed NAT rules", "web 198.51.100.10:80", "no NAT rule translates", "h1# iptables -t nat -F").doctor("no NAT rule translates").status("no NAT rule translates"),
        fault("a NAT rule with an outdated source", "web 198.51.100.10:80", "has set the source 192.168.140.99", "h1# nft 'table inet planted { chain c { type nat hook postrouting priority 90; tcp dport 80 snat ip to 192.168.140.99; }; }'").by_hand("correct the rule", "h1# nft delete table inet planted"),
        fault("a NAT rule with an outdated target", "web 198.51.100.10:80", "has set that destination", "h1# nft 'table inet planted { chain c { type nat hook prerouting priority -110; tcp dport 80 dnat ip to 192.168.140.99; }; }'").by_hand("NAT rule is outdated", "h1# nft delete table inet planted"),
    ]
}

fn of_clients() -> Vec<Fault> {
    vec![
        fault(
            "a queue in the client",
            "CLI 10.9.0.77:80",
            "the queue tbf of eth0",
            "h1# docker run -d --name CLI --net app IMAGE
             h2# docker run -d --name SRV --net app --ip 10.9.0.77 SERVER
             h1/CLI# tc qdisc add dev eth0 root tbf rate 1kbit burst 60 limit 1",
        ),
        fault(
            "a client without its default route",
            "CLI 198.51.100.10:80",
            "has no route to 198.51.100.10",
            "h1# docker run -d --name CLI --net app IMAGE
             h1/CLI# ip route del default",
        ),
        fault(
            "a refusing route in the client",
            "CLI 198.51.100.10:80",
            "the route \"prohibit 198.51.100.0/24\"",
            "h1# docker run -d --name CLI --net app IMAGE
             h1/CLI# ip route add prohibit 198.51.100.0/24",
        ),
        fault(
            "an internal network",
            "CLI pay.example.com:80",
            "its networks are internal",
            "h1# pontoon network create NET --internal --wait
             h1# docker run -d --name CLI --net NET IMAGE",
        )
        .by_hand("not internal", "h1# docker network connect app CLI"),
    ]
}

fn of_addresses() -> Vec<Fault> {
    vec![
        fault(
            "a firewall before the gateway of one interface",
            "CLI 10.9.8.1:8090",
            "chain inet planted c",
            "h1# pontoon network create NET --one-interface --subnet 10.9.8.0/24 --wait
             h1# docker run -d --name SRV --net host IMAGE httpd -f -p 8090 -h /etc
             h1# docker run -d --name CLI --net NET IMAGE
             h1# nft 'table inet planted { chain c { type filter hook input priority 0; tcp dport 8090 drop; }; }'",
        )
        .undo("h1# nft delete table inet planted"),
        fault(
            "an outdated rule before that of -p",
            "outside h1:8089",
            "has set that destination",
            "h1# docker run -d --name SRV --net app -p 8089:80 SERVER
             h1# iptables -t nat -I DOCKER ! -i docker_gwbridge -p tcp --dport 8089 -j DNAT --to-destination 172.18.0.77:80",
        )
        .by_hand("remove or correct that NAT rule", "h1# iptables -t nat -D DOCKER 1"),
        fault("-p for the other protocol", "outside h1:8088", "has only 8088/udp", "h1# docker run -d --name SRV --net app -p 8088:80/udp SERVER")
            .by_hand("-p 8088:80/tcp", "h1# docker rm -f SRV\nh1# docker run -d --name SRV --net app -p 8088:80/tcp SERVER"),
        fault(
            "a gateway bridge without its address",
            "web 198.51.100.10:80",
            "docker_gwbridge has no IPv4 address",
            "h1# docker exec web ping -c 1 172.18.0.1
             h1# ip address del 172.18.0.1/16 dev docker_gwbridge",
        ),
    ]
}
