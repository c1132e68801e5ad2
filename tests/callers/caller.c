// A client of the lab's far side, with the resolver of the C library: `caller MILLISECONDS TEXT CALL...`.
//
// A call has three arguments: the protocol with its family (tcp4, udp6, icmp4, ...), a name or an address, and a port.
// The client sends "TEXT from SOURCE" once, and waits for the echo. The output has a line for each call: "unknown" for
// a name that does not exist, or else the address with "answered", "refused", "silent" or another error.
// The protocol "tcp*" calls each IPv4 address of the name, and lists the other addresses too, between commas.

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/icmp6.h>
#include <netinet/ip_icmp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

static int timeout;
static const char *text;

// Returns an address as text, which is valid until the next call.
static const char *shown(const void *address, socklen_t size) {
    static char buffer[INET6_ADDRSTRLEN];
    return getnameinfo(address, size, buffer, sizeof buffer, NULL, 0, NI_NUMERICHOST) ? "?" : buffer;
}

// Returns 0, or the number of the error.
static int exchange(int client, const struct addrinfo *server, int is_ping) {
    if (connect(client, server->ai_addr, server->ai_addrlen) && errno != EINPROGRESS) return errno;
    if (!poll(&(struct pollfd){client, POLLOUT, 0}, 1, timeout)) return ETIMEDOUT;

    struct sockaddr_storage source;
    socklen_t source_size = sizeof source;
    if (getsockname(client, (struct sockaddr *)&source, &source_size)) return errno;

    // The kernel fills in the rest of a ping's header.
    char message[256] = {server->ai_family == AF_INET ? ICMP_ECHO : (char)ICMP6_ECHO_REQUEST};
    size_t size = is_ping ? sizeof(struct icmphdr) : 0;
    size += snprintf(message + size, sizeof message - size, "%.100s from %s", text, shown(&source, source_size));
    if (send(client, message, size, MSG_NOSIGNAL) < 0) return errno;

    if (!poll(&(struct pollfd){client, POLLIN, 0}, 1, timeout)) return ETIMEDOUT;
    return recv(client, message, sizeof message, 0) < 0 ? errno : 0;
}

static const char *outcome(int error) {
    if (error == ECONNREFUSED || error == EHOSTUNREACH || error == EACCES) return "refused";
    if (error == ETIMEDOUT) return "silent";
    return error ? strerror(error) : "answered";
}

static void call_each(const struct addrinfo *servers) {
    for (const struct addrinfo *server = servers; server; server = server->ai_next) {
        printf("%s", shown(server->ai_addr, server->ai_addrlen));
        if (server->ai_family == AF_INET) {
            int client = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
            printf(" %s", outcome(client < 0 ? errno : exchange(client, server, 0)));
            close(client);
        }
        putchar(server->ai_next ? ',' : '\n');
    }
}

static void call(const char *protocol, const char *host, const char *port) {
    int family = strchr(protocol, '6') ? AF_INET6 : AF_INET;
    int type = strstr(protocol, "tcp") ? SOCK_STREAM : SOCK_DGRAM;
    int is_ping = strstr(protocol, "icmp") != NULL;
    int icmp = family == AF_INET ? IPPROTO_ICMP : IPPROTO_ICMPV6;

    // As most programs do, the client asks for both families at once.
    struct addrinfo *servers;
    int failure = getaddrinfo(host, port, &(struct addrinfo){.ai_socktype = type}, &servers);
    if (failure) {
        puts(failure == EAI_NONAME ? "unknown" : gai_strerror(failure));
        return;
    }

    const struct addrinfo *server = servers;
    while (server && server->ai_family != family) server = server->ai_next;
    if (strchr(protocol, '*')) {
        call_each(servers);
    } else if (server) {
        int client = socket(family, type | SOCK_NONBLOCK, is_ping ? icmp : 0);
        int error = client < 0 ? errno : exchange(client, server, is_ping);
        printf("%s %s\n", shown(server->ai_addr, server->ai_addrlen), outcome(error));
        close(client);
    } else {
        puts("no address of the family");
    }
    freeaddrinfo(servers);
}

int main(int count, char **arguments) {
    if (count < 6 || count % 3) {
        fputs("usage: caller MILLISECONDS TEXT (PROTOCOL HOST PORT)...\n", stderr);
        return 2;
    }

    timeout = atoi(arguments[1]);
    text = arguments[2];
    for (char **next = arguments + 3; *next; next += 3) call(next[0], next[1], next[2]);
    return 0;
}
