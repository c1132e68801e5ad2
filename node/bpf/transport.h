// The transport header of a frame, for the backstop, the interlock and the swap.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))
// Network byte order, on a little-endian processor.
#define NET16(number) __builtin_bswap16(number)

// Continues with the filters of other programs. `TC_ACT_OK` would also overwrite `tc_index`.
#define CONTINUE TC_ACT_UNSPEC
// Places in a frame with IPv6: the type of the next header, and that header.
#define NEXT_TYPE (ETH_HLEN + 6)
#define NEXT_HEADER (ETH_HLEN + 40)
// Place of the checksum in a header of UDP, and its place in the frame while it is hidden: within the receiver's MAC.
#define UDP_CHECKSUM 6
#define HIDDEN_CHECKSUM 1
// Maximum number of extension headers. RFC 8200 expects each of the five kinds once, and one of them twice.
#define MAX_EXTENSIONS 6
// Types of ICMPv6 (RFC 4861).
#define NEIGHBOUR_SOLICITATION 135
#define NEIGHBOUR_ADVERTISEMENT 136
// In the place of a protocol: the frame is no IP, or is a later fragment.
#define NO_TRANSPORT -1
// In the place of a protocol: the headers are cut off, or too many.
#define UNREADABLE -2

static void *(*map_lookup)(void *map, const void *key) = (void *)BPF_FUNC_map_lookup_elem;
static long (*load_bytes)(struct __sk_buff *skb, __u32 offset, void *to, __u32 length) = (void *)BPF_FUNC_skb_load_bytes;
static long (*store_bytes)(struct __sk_buff *skb, __u32 offset, const void *from, __u32 length,
                           __u64 flags) = (void *)BPF_FUNC_skb_store_bytes;
static long (*change_type)(struct __sk_buff *skb, __u32 type) = (void *)BPF_FUNC_skb_change_type;

struct map {
    __u32 type, key_size, value_size, max_entries, flags;
};

struct transport {
    int protocol;
    // Offset of the header in the frame.
    __u32 place;
};

INLINE struct transport transport_behind(const struct iphdr *ip) {
    int is_later_fragment = ip->frag_off & NET16(0x1fff);
    return (struct transport){is_later_fragment ? NO_TRANSPORT : ip->protocol, ETH_HLEN + 4 * ip->ihl};
}

INLINE struct transport transport_of_ipv4(struct __sk_buff *skb) {
    struct iphdr ip;
    if (load_bytes(skb, ETH_HLEN, &ip, sizeof(ip)))
        return (struct transport){UNREADABLE};
    return transport_behind(&ip);
}

INLINE struct transport transport_of_ipv6(struct __sk_buff *skb) {
    __u32 place = NEXT_HEADER;
    __u8 type;
    if (load_bytes(skb, NEXT_TYPE, &type, 1))
        return (struct transport){UNREADABLE};

    // The verifier of Linux 5.10 refuses this loop.
#pragma clang loop unroll(full)
    for (int passed = 0; passed <= MAX_EXTENSIONS; passed++) {
        if (type != IPPROTO_HOPOPTS && type != IPPROTO_DSTOPTS && type != IPPROTO_ROUTING && type != IPPROTO_FRAGMENT)
            return (struct transport){type, place};

        __u8 header[4];
        if (load_bytes(skb, place, header, sizeof(header)))
            break;
        if (type == IPPROTO_FRAGMENT && (header[2] || header[3] >> 3))
            return (struct transport){NO_TRANSPORT};
        place += type == IPPROTO_FRAGMENT ? 8 : 8 * (header[1] + 1);
        type = header[0];
    }
    return (struct transport){UNREADABLE};
}

INLINE struct transport transport_of(struct __sk_buff *skb) {
    if (skb->protocol == NET16(ETH_P_IP))
        return transport_of_ipv4(skb);
    return skb->protocol == NET16(ETH_P_IPV6) ? transport_of_ipv6(skb) : (struct transport){NO_TRANSPORT};
}

INLINE int is_neighbour_discovery(struct __sk_buff *skb) {
    __u8 next_header, type;
    if (skb->protocol != NET16(ETH_P_IPV6) || load_bytes(skb, NEXT_TYPE, &next_header, 1) ||
        load_bytes(skb, NEXT_HEADER, &type, 1))
        return 0;
    return next_header == IPPROTO_ICMPV6 && (type == NEIGHBOUR_SOLICITATION || type == NEIGHBOUR_ADVERTISEMENT);
}

// Makes a packet undeliverable until a table of nftables undoes the change. Returns the verdict for tc.
//
// The kernel forwards no packet of the type `broadcast`, and TCP ignores it. With `drop_unicast_in_l2_multicast`, so does
// all of IPv4. UDP over IPv6 ignores the type, but drops a datagram without a checksum. Connection tracking accepts both.
INLINE int park(struct __sk_buff *skb) {
    if (skb->protocol != NET16(ETH_P_ARP))
        change_type(skb, PACKET_BROADCAST);
    if (skb->protocol != NET16(ETH_P_IPV6))
        return CONTINUE;

    struct transport header = transport_of_ipv6(skb);
    if (header.protocol != IPPROTO_UDP)
        return header.protocol == UNREADABLE ? TC_ACT_SHOT : CONTINUE;

    __u16 checksum, none = 0;
    if (load_bytes(skb, header.place + UDP_CHECKSUM, &checksum, 2) || store_bytes(skb, HIDDEN_CHECKSUM, &checksum, 2, 0) ||
        store_bytes(skb, header.place + UDP_CHECKSUM, &none, 2, 0))
        return TC_ACT_SHOT;
    return CONTINUE;
}
