// The fast card: wraps and unwraps VXLAN past the host's stack (docs/decisions/fast-path.md). A daemon with --fast-card
// loads this file in place of forward.c.
//
//   container ─► from_container ─► pontoon_out ─► card          The lift, a veth pair, joins the daemon's namespace
//   container ◄─ pontoon_in ◄───── pontoon_card ◄─ card         and the host. Its ends have pontoon_in and pontoon_out.
//
// The first program of each direction decides, and ends with the daemon. The second program only follows the packet's
// mark, and outlives the daemon. So no packet is lost between the two. Each packet that the first program declines is
// unchanged, and takes the VXLAN device.

#define WITH_CARD
#include "forward.c"

#include <linux/errno.h>
#include <linux/udp.h>

#define NET32(number) __builtin_bswap32(number)
#define DATA(skb) ((void *)(long)(skb)->data)
#define END(skb) ((void *)(long)(skb)->data_end)

// Flags of adjust_room that older headers lack.
#define ENCAP_L2_ETH (1 << 6)
#define DECAP_L3_IPV6 (1 << 8)
#define DECAP_L4_UDP (1 << 10)

// The flag for a valid VNI (RFC 7348, section 5).
#define VXLAN_FLAGS NET32(0x08000000)
// Source ports of a VXLAN device: the default of net.ipv4.ip_local_port_range.
#define FIRST_SOURCE_PORT 32768
#define SOURCE_PORTS (60999 - FIRST_SOURCE_PORT)
// Lowest result of `tag` in node/rules/src/diagnosis/trace.rs.
#define FIRST_TAG 61024
// Both bits of ECN: congestion experienced (RFC 3168).
#define ECN_CE 3
// Place of the length of TCP's header.
#define TCP_OFFSET 12
// Bit in the mark of an unwrapped frame: the other bits name a VXLAN device, not the port of a container.
#define VIA_TUNNEL 0x80000000
#define DETOUR_SLOTS 1024
// Duration of a detour, in ticks of the kernel: at least one whole tick.
#define DETOUR_TICKS 2

static long (*adjust_room)(void *skb, __s32 bytes, __u32 mode, __u64 flags) = (void *)BPF_FUNC_skb_adjust_room;
static long (*checksum_level)(void *skb, __u64 change) = (void *)BPF_FUNC_csum_level;
static __u32 (*flow_hash)(void *skb) = (void *)BPF_FUNC_get_hash_recalc;
static __u32 (*random)(void) = (void *)BPF_FUNC_get_prandom_u32;
static __u64 (*ticks)(void) = (void *)BPF_FUNC_jiffies64;
static long (*redirect_neigh)(__u32 ifindex, void *hop, int length, __u64 flags) = (void *)BPF_FUNC_redirect_neigh;

// node/src/kernel/fast_path/card.rs has the same layouts and keys.
struct card {
    __u32 ifindex, mtu;
    // Ends of the lift.
    __u32 host_end, overlay_end;
    // Data address in network byte order, and the port of VXLAN.
    __u32 address, port;
    // The host's net.ipv4.ip_default_ttl.
    __u32 ttl;
};

struct detour {
    // Tick until which the flow takes the host's stack.
    __u64 until;
    // True if the kernel has refused to unwrap merged segments.
    __u64 merged;
};

enum direction { SENT, RECEIVED };

struct map CARD SEC("maps") = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(struct card), 1, 0};
// Next hop to each member whose route the daemon has checked, by data address.
struct map PEERS SEC("maps") = {BPF_MAP_TYPE_HASH, sizeof(__u32), sizeof(__u32), 16384, BPF_F_NO_PREALLOC};
// Plain VXLAN device of each network, by VNI.
struct map TUNNELS SEC("maps") = {BPF_MAP_TYPE_HASH, sizeof(__u32), sizeof(__u32), 16384, BPF_F_NO_PREALLOC};
// Data address of the host of each MAC.
struct map REMOTES SEC("maps") = {BPF_MAP_TYPE_HASH, sizeof(struct station), sizeof(__u32), 32768, BPF_F_NO_PREALLOC};
// Detours of the incoming flows, by their outer source port.
struct map DETOURS SEC("maps") = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(struct detour), DETOUR_SLOTS, 0};
struct map CARRIED SEC("maps") = {BPF_MAP_TYPE_PERCPU_ARRAY, sizeof(__u32), sizeof(__u64), 2, 0};

// Headers between the outer and the inner Ethernet header.
struct wrapping {
    struct iphdr ip;
    struct udphdr udp;
    __u32 flags, vni;
};

#define OVERHEAD (int)(sizeof(struct wrapping) + ETH_HLEN)

INLINE void *find(struct map *map, __u32 key) { return map_lookup(map, &key); }

INLINE void count_carried(enum direction direction) {
    __u64 *packets = find(&CARRIED, direction);
    if (packets)
        *packets += 1;
}

// Returns the checksum of a header without options (RFC 1071): 0 if the header has its correct checksum.
INLINE __u16 checksum(const struct iphdr *ip) {
    typedef __u32 __attribute__((may_alias)) word;
    const word *words = (const word *)ip;
    __u64 sum = (__u64)words[0] + words[1] + words[2] + words[3] + words[4];
    sum = (sum & 0xffff) + (sum >> 16);
    sum = (sum & 0xffff) + (sum >> 16);
    return ~(sum + (sum >> 16));
}

INLINE int is_ipv4(const struct ethernet *frame) { return frame->type == NET16(ETH_P_IP); }

INLINE __u32 ip_bytes(const struct ethernet *frame) {
    return is_ipv4(frame) ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);
}

INLINE __u8 ecn(const struct ethernet *frame) {
    __u8 second = ((const __u8 *)(frame + 1))[1];
    return (is_ipv4(frame) ? second : second >> 4) & ECN_CE;
}

// Returns the kind of a frame's packet. The probes of a trace must pass the hooks of netfilter, and only the kernel can
// wrap or unwrap a batch of datagrams.
INLINE enum packet classify(const struct __sk_buff *skb, const struct ethernet *frame, const void *end) {
    struct flow flow = {};
    enum packet packet = read_flow(frame, end, &flow);
    if (NET16(flow.from_port) >= FIRST_TAG || NET16(flow.to_port) >= FIRST_TAG)
        return UNUSUAL;
    return packet == DATAGRAM && skb->gso_size ? UNUSUAL : packet;
}

// Returns whether a frame, or each of its segments, fits into the MTU with its wrapping.
INLINE int fits(const struct __sk_buff *skb, const struct ethernet *frame, const void *end, __u32 mtu) {
    __u32 total = skb->len + sizeof(struct wrapping);
    if (!skb->gso_size)
        return total <= mtu;

    const __u8 *tcp = (const __u8 *)(frame + 1) + ip_bytes(frame);
    if ((const void *)tcp + TCP_OFFSET + 1 > end || total > 0xffff)
        return 0;
    return OVERHEAD + ip_bytes(frame) + (tcp[TCP_OFFSET] >> 4) * 4 + skb->gso_size <= mtu;
}

// Sends a frame that may leave through the port `out`. Returns TC_ACT_UNSPEC if the frame must take that port.
INLINE int wrap(struct __sk_buff *skb, const struct station *receiver, __u32 out) {
    const __u32 *tunnel = find(&TUNNELS, receiver->vni);
    const __u32 *peer = tunnel && *tunnel == out ? map_lookup(&REMOTES, receiver) : 0;
    const __u32 *hop = peer ? map_lookup(&PEERS, peer) : 0;
    if (!hop)
        return TC_ACT_UNSPEC;

    const struct card *card = find(&CARD, 0);
    struct ethernet *frame = DATA(skb);
    const struct iphdr *ip = (const void *)(frame + 1);
    if (!card || (const void *)(ip + 1) > END(skb))
        return TC_ACT_UNSPEC;
    enum packet packet = classify(skb, frame, END(skb));
    if (packet == UNUSUAL || ecn(frame) == ECN_CE || !fits(skb, frame, END(skb), card->mtu))
        return TC_ACT_UNSPEC;

    // A flow has the same source port as on the VXLAN device, and so the same way through the LAN.
    __u32 hash = flow_hash(skb);
    __u16 source = FIRST_SOURCE_PORT + ((__u64)(hash ^ hash << 16) * SOURCE_PORTS >> 32);
    // Routers may fragment the packet, so it needs an id. The receiver merges only segments with consecutive ids.
    __u16 id = packet == SEGMENT && is_ipv4(frame) ? NET16(ip->id) + hash : random();
    __u16 length = skb->len + sizeof(struct wrapping);
    __u8 tos = ecn(frame);
    struct ethernet inner = *frame;

    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 | BPF_F_ADJ_ROOM_ENCAP_L4_UDP | ENCAP_L2_ETH |
                  BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN);
    if (adjust_room(skb, OVERHEAD, BPF_ADJ_ROOM_MAC, flags))
        return TC_ACT_UNSPEC;
    frame = DATA(skb);
    struct wrapping *outer = (void *)(frame + 1);
    if ((void *)outer + OVERHEAD > END(skb))
        return TC_ACT_SHOT;

    frame->type = NET16(ETH_P_IP);
    outer->ip = (struct iphdr){.version = 4, .ihl = 5, .tos = tos, .tot_len = NET16(length), .id = NET16(id),
                               .ttl = card->ttl, .protocol = IPPROTO_UDP};
    outer->ip.saddr = card->address;
    outer->ip.daddr = *peer;
    outer->ip.check = checksum(&outer->ip);
    outer->udp = (struct udphdr){NET16(source), NET16(card->port), NET16(length - sizeof(struct iphdr)), 0};
    outer->flags = VXLAN_FLAGS;
    outer->vni = NET32(receiver->vni << 8);
    *(struct ethernet *)(outer + 1) = inner;

    count_carried(SENT);
    skb->mark = *hop;
    return redirect_peer(card->overlay_end, 0);
}

// The filter at the host's end of the lift. The mark is the next hop. A veth pair clears the mark of each frame that a
// process sends through it.
SEC("classifier") int pontoon_out(struct __sk_buff *skb) {
    const struct card *card = find(&CARD, 0);
    struct bpf_redir_neigh hop = {.nh_family = 2 /* AF_INET */, .ipv6_nh = {skb->mark}};
    if (!card || !skb->mark)
        return TC_ACT_SHOT;
    skb->mark = 0;
    return redirect_neigh(card->ifindex, &hop, sizeof(hop), 0);
}

// Returns whether the host's stack would hand the inner frame to the VXLAN device as it is. A program cannot verify the
// checksum of UDP, so the packet must have none.
INLINE int is_sound(const struct __sk_buff *skb, const struct wrapping *outer, const struct ethernet *inner) {
    __u32 length = skb->len - ETH_HLEN;
    return NET16(outer->ip.tot_len) == length && !checksum(&outer->ip) && (outer->ip.tos & ECN_CE) == ecn(inner) &&
           NET16(outer->udp.len) == length - sizeof(struct iphdr) && !outer->udp.check &&
           outer->flags == VXLAN_FLAGS && !(outer->vni & NET32(0xff));
}

// Returns the mark for a frame from another host, or 0 if no container of this host can get the frame directly.
INLINE __u32 find_receiver(__u32 vni, const struct ethernet *frame, const void *end) {
    const __u32 *tunnel = find(&TUNNELS, vni);
    const struct port *port = tunnel ? map_lookup(&PORTS, tunnel) : 0;
    const void *packet = frame + 1;
    if (!port || !(is_ipv4(frame) ? is_plain4(packet, end, 0) : is_plain6(packet, end, 0)))
        return 0;

    struct station receiver = {vni, {frame->to[0], frame->to[1], frame->to[2]}, 0};
    const struct shortcut *shortcut = map_lookup(&SHORTCUTS, &receiver);
    if (!shortcut || !shortcut->local)
        return 0;
    // A policy checks the frame at the VXLAN device, as it checks each other frame.
    return port->policy == OFF ? shortcut->ifindex : *tunnel | VIA_TUNNEL;
}

// Leaves a packet to the host's stack. The stack has a queue, so the next packets of the flow follow, and do not overtake.
INLINE int begin_detour(struct detour *detour) {
    detour->until = ticks() + DETOUR_TICKS;
    return TC_ACT_UNSPEC;
}

// Takes a VXLAN packet of a member. Returns TC_ACT_UNSPEC if the packet must take the host's stack.
INLINE int unwrap(struct __sk_buff *skb, const struct card *card, struct detour *detour) {
    // Some network cards leave the inner headers in pages, which a program cannot read.
    __u32 headers = ETH_HLEN + OVERHEAD + sizeof(struct ipv6hdr) + TCP_FLAGS + 1;
    if (DATA(skb) + headers > END(skb))
        pull_data(skb, skb->len < headers ? skb->len : headers);

    const struct wrapping *outer = DATA(skb) + ETH_HLEN;
    struct ethernet *frame = (void *)(outer + 1);
    if ((void *)(frame + 1) + sizeof(struct iphdr) > END(skb))
        return TC_ACT_UNSPEC;
    if (!is_sound(skb, outer, frame) || classify(skb, frame, END(skb)) == UNUSUAL || (skb->gso_size && detour->merged))
        return begin_detour(detour);
    __u32 mark = find_receiver(NET32(outer->vni) >> 8, frame, END(skb));
    if (!mark || ticks() < detour->until)
        return TC_ACT_UNSPEC;

    // Without DECAP_L4_UDP, merged segments would still count as a tunnel's, and a container could not forward them.
    // Older kernels refuse that flag.
    struct ethernet inner = *frame;
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_NO_CSUM_RESET | (is_ipv4(frame) ? 0 : DECAP_L3_IPV6);
    long error = adjust_room(skb, -OVERHEAD, BPF_ADJ_ROOM_MAC, flags | (skb->gso_size ? DECAP_L4_UDP : 0));
    if (error) {
        detour->merged = error == -EINVAL;
        return begin_detour(detour);
    }
    // The first checksum that the card has verified is the outer one.
    checksum_level(skb, BPF_CSUM_LEVEL_DEC);
    frame = DATA(skb);
    if ((void *)(frame + 1) > END(skb))
        return TC_ACT_SHOT;
    *frame = inner;

    if (!(mark & VIA_TUNNEL))
        count(FORWARDED);
    count_carried(RECEIVED);
    skb->mark = mark;
    return redirect_peer(card->host_end, 0);
}

// The program at the ingress of the card.
SEC("classifier") int pontoon_card(struct __sk_buff *skb) {
    const struct iphdr *ip = DATA(skb) + ETH_HLEN;
    const struct udphdr *udp = (const void *)(ip + 1);
    if (skb->protocol != NET16(ETH_P_IP) || (const void *)(udp + 1) > END(skb) || ip->protocol != IPPROTO_UDP)
        return TC_ACT_UNSPEC;

    const struct card *card = find(&CARD, 0);
    if (!card || NET16(udp->dest) != card->port || ip->daddr != card->address)
        return TC_ACT_UNSPEC;
    if (ip->version != 4 || ip->ihl != 5 || ip->frag_off & NET16(0x3fff))
        return TC_ACT_UNSPEC;
    struct detour *detour = find(&DETOURS, NET16(udp->source) % DETOUR_SLOTS);
    if (!detour || skb->vlan_present || skb->pkt_type != PACKET_HOST || !find(&PEERS, ip->saddr))
        return TC_ACT_UNSPEC;
    return unwrap(skb, card, detour);
}

// The filter at the daemon's end of the lift. The mark is the result of find_receiver.
SEC("classifier") int pontoon_in(struct __sk_buff *skb) {
    __u32 mark = skb->mark;
    if (!mark)
        return TC_ACT_SHOT;
    skb->mark = 0;
    return mark & VIA_TUNNEL ? redirect(mark & ~VIA_TUNNEL, BPF_F_INGRESS) : redirect_peer(mark, 0);
}
