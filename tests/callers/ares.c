// Gives caller.c the resolver of c-ares, through the linker's option `--wrap`. All lookups of a process share one channel,
// as in a server, so the channel remembers the cookies of its name servers.

#include <ares.h>
#include <netdb.h>
#include <stdlib.h>

struct lookup {
    int status;
    struct ares_addrinfo *found;
};

static void finish(void *lookup, int status, int timeouts, struct ares_addrinfo *found) {
    *(struct lookup *)lookup = (struct lookup){status, found};
}

int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **servers) {
    static ares_channel_t *channel;
    struct ares_options options = {.evsys = ARES_EVSYS_DEFAULT};
    if (!channel && ares_init_options(&channel, &options, ARES_OPT_EVENT_THREAD)) return EAI_FAIL;

    struct lookup lookup;
    struct ares_addrinfo_hints wanted = {.ai_flags = ARES_AI_NUMERICSERV, .ai_socktype = hints->ai_socktype};
    ares_getaddrinfo(channel, host, port, &wanted, finish, &lookup);
    ares_queue_wait_empty(channel, -1);
    if (lookup.status) return lookup.status == ARES_ENOTFOUND || lookup.status == ARES_ENODATA ? EAI_NONAME : EAI_AGAIN;

    *servers = NULL;
    for (struct ares_addrinfo_node *node = lookup.found->nodes; node; node = node->ai_next) {
        struct addrinfo *server = malloc(sizeof *server);
        if (!server) return EAI_MEMORY;

        *server = (struct addrinfo){
            .ai_family = node->ai_family, .ai_addr = node->ai_addr, .ai_addrlen = node->ai_addrlen, .ai_next = *servers};
        *servers = server;
    }
    return 0;
}

// The process ends after a few lookups.
void __wrap_freeaddrinfo(struct addrinfo *servers) {}
