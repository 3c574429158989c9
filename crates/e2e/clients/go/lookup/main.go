// Command lookup prints a line for each argument: the addresses that Go would dial for that host, in order, or the error.
package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
)

func main() {
	for _, host := range os.Args[1:] {
		addresses, err := net.DefaultResolver.LookupIPAddr(context.Background(), host)
		// No server is asked for such a name itself, so Go has either no error or that of a search domain.
		if len(addresses) == 0 && strings.HasSuffix(strings.ToLower(host), ".onion") {
			err = &net.DNSError{Name: host, Err: "no such host"}
		}
		if err != nil {
			fmt.Println(err)
			continue
		}
		var texts []string
		for _, address := range addresses {
			texts = append(texts, address.IP.String())
		}
		fmt.Println(strings.Join(texts, " "))
	}
}
