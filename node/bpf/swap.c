// The swap: leads a container with one interface to the outside (docs/decisions/one-interface.md).
//
//   eth0 ── port ──┬─ to the gateway: `pontoon_swap_out` ── outer port ── gateway bridge of the host
//                  └─ all other frames: fast path, guard, overlay bridge
//
// The programs exchange the container's own MAC and address for those that the gateway bridge expects. They keep no state,
// and stay at their interfaces, so they need no daemon.
//
// `make bpf` compiles this file to swap.o. The programs call no GPL-only helper, so they can use the project's licence.

#include "transport.h"

// MAC of the gateway in each container, as in node/rules/src/dataplane/outer.rs.
#define GATEWAY_MAC ((struct mac){{NET16(0x1670), NET16(0x6f6e), NET16(0x746e)}})

// Places in a frame.
#define TO_MAC 0
#define FROM_MAC ETH_ALEN
// Places in a header of IPv6, of TCP and of ICMP.
#define IPV6_SOURCE 8
#define IPV6_DESTINATION 24
#define TCP_CHECKSUM 16
#define ICMP_CHECKSUM 2
#define ICMP_QUOTE 8
// Types of ICMP that quote a packet (RFC 792). In ICMPv6, all types below the first informational one do (RFC 4443).
#define UNREACHABLE 3
#define TIME_EXCEEDED 11
#define PARAMETER_PROBLEM 12
#define FIRST_INFORMATIONAL 128
// Operations of ARP (RFC 826).
#define ARP_REQUEST 1
#define ARP_REPLY 2
// Flags and an option of a neighbour advertisement (RFC 4861).
#define FROM_ROUTER 0x80
#define SOLICITED 0x40
#define OVERRIDE 0x20
#define TARGET_MAC_OPTION 2

static long (*mend_transport)(struct __sk_buff *skb, __u32 offset, __u64 from, __u64 to,
                              __u64 flags) = (void *)BPF_FUNC_l4_csum_replace;
static __s64 (*checksum_of)(void *from, __u32 from_size, void *to, __u32 to_size, __u32 seed) = (void *)BPF_FUNC_csum_diff;
static long (*redirect)(__u32 ifindex, __u64 flags) = (void *)BPF_FUNC_redirect;
static long (*redirect_peer)(__u32 ifindex, __u64 flags) = (void *)BPF_FUNC_redirect_peer;

struct mac {
    __u16 words[3];
};

// An address of IPv4 has only the first word.
struct address {
    __u32 words[4];
};

struct key {
    // Index of the container's port, or of the outer port.
    __u32 ifindex;
    __u32 is_ipv6;
};

// One family of one container.
struct swap {
    __u32 port, outer_port;
    // Before Linux 6.7, `redirect_peer` counts no received bytes. Frames up to this length therefore take `redirect`.
    __u32 counted_length;
    struct address own, outer, gateway;
    struct mac own_mac, outer_mac, bridge_mac;
    __u16 padding;
};

// Each swap has two keys. The two gateway bridges have 1,023 ports each.
struct map SWAPS SEC("maps") = {BPF_MAP_TYPE_HASH, sizeof(struct key), sizeof(struct swap), 8192, BPF_F_NO_PREALLOC};

struct __attribute__((packed)) arp {
    struct mac to, from;
    __u16 type, hardware, protocol, lengths, operation;
    struct mac sender_mac;
    __u32 sender;
    struct mac target_mac;
    __u32 target;
};

// A neighbour solicitation or advertisement with one option, from the source address on.
struct discovery {
    struct address source, destination;
    __u8 type, code;
    __u16 checksum;
    __u8 flags, reserved[3];
    struct address target;
    __u8 option, option_length;
    struct mac mac;
};

INLINE int is_same_mac(const struct mac *a, const struct mac *b) {
    return a->words[0] == b->words[0] && a->words[1] == b->words[1] && a->words[2] == b->words[2];
}

INLINE int is_same_address(const struct address *a, const struct address *b) {
    return a->words[0] == b->words[0] && a->words[1] == b->words[1] && a->words[2] == b->words[2] &&
           a->words[3] == b->words[3];
}

INLINE int has_ipv6_address(struct __sk_buff *skb, __u32 place, const struct address *wanted) {
    struct address found;
    return !load_bytes(skb, place, &found, sizeof(found)) && is_same_address(&found, wanted);
}

// Turns a sum of words into their checksum.
INLINE __u16 folded(__u32 sum) {
    sum = (sum & 0xffff) + (sum >> 16);
    return ~(sum + (sum >> 16));
}

// Returns the receiver of a frame, or 0 for a frame that is too short.
INLINE struct mac *receiver_of(struct __sk_buff *skb) {
    struct mac *to = (void *)(long)skb->data;
    return (void *)(to + 1) <= (void *)(long)skb->data_end ? to : 0;
}

INLINE struct swap *swap_of(struct __sk_buff *skb) {
    int is_ipv6 = skb->protocol == NET16(ETH_P_IPV6);
    if (skb->vlan_present || !(is_ipv6 || skb->protocol == NET16(ETH_P_IP) || skb->protocol == NET16(ETH_P_ARP)))
        return 0;

    struct key key = {skb->ifindex, is_ipv6};
    return map_lookup(&SWAPS, &key);
}

// Turns a request of ARP for an address into its reply. Returns false for any other frame.
INLINE int answer_arp(struct __sk_buff *skb, __u32 address, const struct mac *mac) {
    struct arp arp;
    if (load_bytes(skb, 0, &arp, sizeof(arp)) || arp.operation != NET16(ARP_REQUEST) || arp.target != address)
        return 0;

    arp.to = arp.from;
    arp.target_mac = arp.sender_mac;
    arp.target = arp.sender;
    arp.from = arp.sender_mac = *mac;
    arp.sender = address;
    arp.operation = NET16(ARP_REPLY);
    return !store_bytes(skb, 0, &arp, sizeof(arp), 0);
}

// Turns a neighbour solicitation for an address into its advertisement. Returns false for any other frame.
INLINE int answer_solicitation(struct __sk_buff *skb, const struct address *address, const struct mac *mac, __u8 flags) {
    struct discovery message;
    struct mac macs[2];
    if (skb->len != ETH_HLEN + IPV6_SOURCE + sizeof(message) || !is_neighbour_discovery(skb) ||
        load_bytes(skb, ETH_HLEN + IPV6_SOURCE, &message, sizeof(message)) || load_bytes(skb, FROM_MAC, macs, ETH_ALEN))
        return 0;
    // A search for a duplicate has no source.
    if (message.type != NEIGHBOUR_SOLICITATION || !is_same_address(&message.target, address) || !message.source.words[0])
        return 0;

    message.destination = message.source;
    message.source = *address;
    message.type = NEIGHBOUR_ADVERTISEMENT;
    message.checksum = 0;
    message.flags = flags | SOLICITED | OVERRIDE;
    message.option = TARGET_MAC_OPTION;
    message.option_length = 1;
    message.mac = macs[1] = *mac;

    // The pseudo-header also has the length and the protocol.
    __u32 seed = NET16(sizeof(message) - 2 * sizeof(struct address)) + NET16(IPPROTO_ICMPV6);
    message.checksum = folded(checksum_of(0, 0, &message, sizeof(message), seed));

    return !store_bytes(skb, 0, macs, sizeof(macs), 0) &&
           !store_bytes(skb, ETH_HLEN + IPV6_SOURCE, &message, sizeof(message), 0);
}

INLINE int answer(struct __sk_buff *skb, const struct address *address, const struct mac *mac, __u8 flags) {
    if (skb->protocol == NET16(ETH_P_ARP))
        return answer_arp(skb, address->words[0], mac);
    return skb->protocol == NET16(ETH_P_IPV6) && answer_solicitation(skb, address, mac, flags);
}

// Replaces the source or the destination in the header of IPv4 at `place`, which `ip` has. The sum of that header stays
// the same (RFC 1624). Returns false for a header with another address.
INLINE int replace_ipv4(struct __sk_buff *skb, __u32 place, struct iphdr *ip, int is_source, __u32 old, __u32 new) {
    __u32 *address = is_source ? &ip->saddr : &ip->daddr;
    if (*address != old)
        return 0;

    *address = new;
    ip->check = folded((__u16)~ip->check + (~old >> 16) + (~old & 0xffff) + (new >> 16) + (new & 0xffff));
    return !store_bytes(skb, place, ip, sizeof(*ip), 0);
}

// Translates the container's address, which is the source or the destination. Returns false for another address.
INLINE int translate_ipv4(struct __sk_buff *skb, int is_source, const struct address *from, const struct address *to) {
    __u32 old = from->words[0], new = to->words[0];
    struct iphdr ip;
    if (load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)) || !replace_ipv4(skb, ETH_HLEN, &ip, is_source, old, new))
        return 0;

    struct transport header = transport_behind(&ip);
    if (header.protocol == IPPROTO_TCP)
        return !mend_transport(skb, header.place + TCP_CHECKSUM, old, new, BPF_F_PSEUDO_HDR | sizeof(new));
    if (header.protocol == IPPROTO_UDP)
        return !mend_transport(skb, header.place + UDP_CHECKSUM, old, new,
                               BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0 | sizeof(new));

    __u8 type;
    if (header.protocol != IPPROTO_ICMP || load_bytes(skb, header.place, &type, 1) ||
        (type != UNREACHABLE && type != TIME_EXCEEDED && type != PARAMETER_PROBLEM))
        return 1;

    // An error quotes a packet of the other direction.
    __u32 quote = header.place + ICMP_QUOTE;
    if (!load_bytes(skb, quote, &ip, sizeof(ip)))
        replace_ipv4(skb, quote, &ip, !is_source, old, new);
    return 1;
}

INLINE int translate_ipv6(struct __sk_buff *skb, int is_source, const struct address *from, const struct address *to) {
    __u32 place = ETH_HLEN + (is_source ? IPV6_SOURCE : IPV6_DESTINATION);
    struct address old = *from, new = *to;
    struct transport header = transport_of_ipv6(skb);
    // IPv6 has no checksum that makes up for the new address, so the sum that a card has reported changes.
    if (header.protocol == UNREADABLE || !has_ipv6_address(skb, place, from) ||
        store_bytes(skb, place, &new, sizeof(new), BPF_F_RECOMPUTE_CSUM))
        return 0;

    __u32 difference = checksum_of(&old, sizeof(old), &new, sizeof(new), 0);
    if (header.protocol == IPPROTO_TCP)
        return !mend_transport(skb, header.place + TCP_CHECKSUM, 0, difference, BPF_F_PSEUDO_HDR);
    if (header.protocol == IPPROTO_UDP)
        return !mend_transport(skb, header.place + UDP_CHECKSUM, 0, difference, BPF_F_PSEUDO_HDR | BPF_F_MARK_MANGLED_0);
    if (header.protocol != IPPROTO_ICMPV6)
        return 1;

    __u8 type;
    if (load_bytes(skb, header.place, &type, 1) ||
        mend_transport(skb, header.place + ICMP_CHECKSUM, 0, difference, BPF_F_PSEUDO_HDR))
        return 0;

    __u32 quoted = header.place + ICMP_QUOTE + (is_source ? IPV6_DESTINATION : IPV6_SOURCE);
    if (type >= FIRST_INFORMATIONAL || !has_ipv6_address(skb, quoted, from))
        return 1;
    return !store_bytes(skb, quoted, &new, sizeof(new), 0) &&
           !mend_transport(skb, header.place + ICMP_CHECKSUM, 0, difference, 0);
}

INLINE int translate(struct __sk_buff *skb, int is_source, const struct address *from, const struct address *to) {
    if (skb->protocol == NET16(ETH_P_IP))
        return translate_ipv4(skb, is_source, from, to);
    return skb->protocol == NET16(ETH_P_IPV6) && translate_ipv6(skb, is_source, from, to);
}

// Ingress of the container's port, before the fast path. No frame to the gateway enters the overlay.
SEC("classifier") int pontoon_swap_out(struct __sk_buff *skb) {
    struct mac *to = receiver_of(skb);
    if (!to)
        return CONTINUE;

    struct mac gateway = GATEWAY_MAC;
    int is_to_gateway = is_same_mac(to, &gateway);
    int is_to_group = to->words[0] & NET16(0x0100);
    if (!is_to_gateway && !is_to_group)
        return CONTINUE;

    struct swap *swap = swap_of(skb);
    if (swap && answer(skb, &swap->gateway, &gateway, FROM_ROUTER))
        return redirect(skb->ifindex, 0);
    if (!is_to_gateway)
        return CONTINUE;
    if (!swap || !translate(skb, 1, &swap->own, &swap->outer))
        return TC_ACT_SHOT;

    struct mac macs[2] = {swap->bridge_mac, swap->outer_mac};
    return store_bytes(skb, TO_MAC, macs, sizeof(macs), 0) ? TC_ACT_SHOT : redirect_peer(swap->outer_port, 0);
}

// Ingress of the outer port. No frame continues: the namespace has the sockets of the encrypted networks.
SEC("classifier") int pontoon_swap_in(struct __sk_buff *skb) {
    struct swap *swap = swap_of(skb);
    if (!swap)
        return TC_ACT_SHOT;

    struct mac outer = swap->outer_mac;
    if (answer(skb, &swap->outer, &outer, 0))
        return redirect(skb->ifindex, 0);

    // The bridge also floods the frames of other containers.
    struct mac *to = receiver_of(skb);
    if (!to || !is_same_mac(to, &outer) || !translate(skb, 0, &swap->outer, &swap->own))
        return TC_ACT_SHOT;

    struct mac macs[2] = {swap->own_mac, GATEWAY_MAC};
    if (store_bytes(skb, TO_MAC, macs, sizeof(macs), 0))
        return TC_ACT_SHOT;
    if (skb->len <= swap->counted_length || (swap->counted_length && skb->gso_size))
        return redirect(swap->port, 0);

    // This way has no test of the MTU, which is smaller in the container than on the gateway bridge.
    change_type(skb, PACKET_HOST);
    return redirect_peer(swap->port, 0);
}

char LICENCE[] SEC("license") = "MIT";
