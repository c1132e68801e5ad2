// The client of caller.c with Go's own resolver, for TCP and UDP.
package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
)

func exchange(protocol, server, text string, timeout time.Duration) error {
	client, err := net.DialTimeout(protocol, server, timeout)
	if err != nil {
		return err
	}
	defer client.Close()

	source, _, _ := net.SplitHostPort(client.LocalAddr().String())
	if _, err := fmt.Fprintf(client, "%s from %s", text, source); err != nil {
		return err
	}

	client.SetReadDeadline(time.Now().Add(timeout))
	_, err = client.Read(make([]byte, 256))
	return err
}

func outcome(err error) string {
	var lookup *net.DNSError
	switch {
	case err == nil:
		return "answered"
	case errors.As(err, &lookup) && lookup.IsNotFound:
		return "unknown"
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.EACCES):
		return "refused"
	case os.IsTimeout(err):
		return "silent"
	}
	return err.Error()
}

func call(protocol, host, port, text string, timeout time.Duration) string {
	addresses, err := net.LookupHost(host)
	if err != nil {
		return outcome(err)
	}

	if protocol == "tcp*" {
		for index, address := range addresses {
			if !strings.Contains(address, ":") {
				addresses[index] += " " + outcome(exchange("tcp4", net.JoinHostPort(address, port), text, timeout))
			}
		}
		return strings.Join(addresses, ",")
	}

	for _, address := range addresses {
		if strings.Contains(address, ":") == strings.HasSuffix(protocol, "6") {
			return address + " " + outcome(exchange(protocol, net.JoinHostPort(address, port), text, timeout))
		}
	}
	return "no address of the family"
}

func main() {
	timeout, err := time.ParseDuration(os.Args[1] + "ms")
	if err != nil {
		panic(err)
	}

	for words := range slices.Chunk(os.Args[3:], 3) {
		fmt.Println(call(words[0], words[1], words[2], os.Args[2], timeout))
	}
}
