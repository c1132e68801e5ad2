// Redirects a container's DNS queries from Docker's resolver to the daemon's sockets (docs/decisions/names.md).
//
// The program is attached to the container's network namespace. It runs when the kernel looks up the socket of a
// datagram or of a new connection. It changes no packet. The program outlives the daemon: queries then get no answer,
// until the program of the standby resolver or of the next daemon selects a socket.
//
// `make bpf` compiles this file to steer.o. `make bpf-check` checks that steer.o matches this file.
// The program calls no GPL-only helper, so it can use the project's licence.

#include <linux/bpf.h>
#include <linux/in.h>

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))

#define AF_INET 2
// IPv4 addresses in network byte order, read as little-endian integers.
#define DOCKER 0x0b00007f   // 127.0.0.11: Docker's resolver
#define ONWARD 0x0c00007f   // 127.0.0.12: source address of queries that the daemon forwards to Docker's resolver
// Docker's resolver has random ports. A lower port belongs to a program of the container.
#define FIRST_RANDOM_PORT 1024

static void *(*map_lookup)(void *map, const void *key) = (void *)BPF_FUNC_map_lookup_elem;
static long (*assign)(struct bpf_sk_lookup *ctx, void *sk, __u64 flags) = (void *)BPF_FUNC_sk_assign;
static long (*release)(void *sk) = (void *)BPF_FUNC_sk_release;

struct map {
    __u32 type, key_size, value_size, max_entries, flags;
};

enum { UDP, TCP, SINK };

// The daemon's sockets in this namespace, and a socket that nobody reads. The kernel removes a closed socket.
struct map SOCKETS SEC("maps") = {BPF_MAP_TYPE_SOCKMAP, sizeof(__u32), sizeof(__u32), 3, 0};

// Ports of Docker's resolver in this namespace, for UDP and TCP. The daemon sets them before attaching the program.
struct map PORTS SEC("maps") = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(__u32), 2, 0};

// 1 while `seal` is in force.
struct map SEALED SEC("maps") = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(__u32), 1, 0};

INLINE int is_sealed(void) {
    __u32 key = 0;
    __u32 *value = map_lookup(&SEALED, &key);
    return value && *value;
}

// Selects a socket, also if the program of the previous daemon has selected one. Returns 0 without the socket.
INLINE int select_socket(struct bpf_sk_lookup *ctx, __u32 key) {
    void *socket = map_lookup(&SOCKETS, &key);
    if (!socket)
        return 0;
    assign(ctx, socket, key == SINK ? 0 : BPF_SK_LOOKUP_F_REPLACE);
    release(socket);
    return 1;
}

SEC("sk_lookup") int steer(struct bpf_sk_lookup *ctx) {
    __u32 key = ctx->protocol == IPPROTO_TCP ? TCP : UDP;
    if (ctx->family != AF_INET || ctx->local_ip4 != DOCKER)
        return SK_PASS;
    __u32 *port = map_lookup(&PORTS, &key);
    if (ctx->remote_ip4 == ONWARD || !port || (*port != ctx->local_port && ctx->local_port < FIRST_RANDOM_PORT))
        return SK_PASS;
    // A restarted engine has a resolver on new ports, which must not answer before the daemon has found it.
    if (*port == ctx->local_port && select_socket(ctx, key))
        return SK_PASS;
    // The kernel reports a dropped datagram to the client, and the client would give up at once. The sink is silent.
    return key == UDP && select_socket(ctx, SINK) ? SK_PASS : SK_DROP;
}

// Closes Docker's resolver for a container under enforced egress rules: on each port, and for each source. The daemon
// loads this program with maps of its own. A socket that `steer` selects wins over the sink and over a drop.
SEC("sk_lookup") int seal(struct bpf_sk_lookup *ctx) {
    if (ctx->family != AF_INET || ctx->local_ip4 != DOCKER || !is_sealed())
        return SK_PASS;
    return ctx->protocol == IPPROTO_UDP && select_socket(ctx, SINK) ? SK_PASS : SK_DROP;
}

char LICENCE[] SEC("license") = "MIT";
