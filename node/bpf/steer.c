// Redirects a container's DNS queries from Docker's resolver to the daemon's sockets (docs/decisions/names.md).
//
// The program is attached to the container's network namespace. It runs when the kernel looks up a packet's socket.
// It selects a socket and changes no packet. When the daemon exits, the program is detached, and queries reach
// Docker's resolver again.
//
// `make bpf` compiles this file to steer.o. `make bpf-check` checks that steer.o matches this file.
// The program calls no GPL-only helper, so it can use the project's licence.

#include <linux/bpf.h>
#include <linux/in.h>

#define SEC(name) __attribute__((section(name), used))

// IPv4 addresses in network byte order, read as little-endian integers.
#define DOCKER 0x0b00007f   // 127.0.0.11: Docker's resolver
#define ONWARD 0x0c00007f   // 127.0.0.12: source address of queries that the daemon forwards to Docker's resolver

static void *(*map_lookup)(void *map, const void *key) = (void *)BPF_FUNC_map_lookup_elem;
static long (*assign)(struct bpf_sk_lookup *ctx, void *sk, __u64 flags) = (void *)BPF_FUNC_sk_assign;
static long (*release)(void *sk) = (void *)BPF_FUNC_sk_release;

struct map {
    __u32 type, key_size, value_size, max_entries, flags;
};

// The daemon's sockets in this namespace. Key 0 is UDP, key 1 is TCP.
struct map SOCKETS SEC("maps") = {BPF_MAP_TYPE_SOCKMAP, sizeof(__u32), sizeof(__u32), 2, 0};

// Ports of Docker's resolver in this namespace, with the same keys. The daemon sets them before attaching the program.
struct map PORTS SEC("maps") = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(__u32), 2, 0};

SEC("sk_lookup") int steer(struct bpf_sk_lookup *ctx) {
    if (ctx->family != 2 /* AF_INET */ || ctx->local_ip4 != DOCKER || ctx->remote_ip4 == ONWARD)
        return SK_PASS;
    __u32 key = ctx->protocol == IPPROTO_TCP;
    __u32 *port = map_lookup(&PORTS, &key);
    if (!port || *port != ctx->local_port)
        return SK_PASS;
    void *socket = map_lookup(&SOCKETS, &key);
    if (socket) {
        assign(ctx, socket, 0);
        release(socket);
    }
    return SK_PASS;
}

char LICENCE[] SEC("license") = "MIT";
