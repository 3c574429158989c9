// Shared configuration: prints the settings under config/ at the start and after each change.
package main

import (
	"fmt"
	"maps"
	"slices"

	"kvorum/examples/internal/cluster"
)

func main() {
	cluster.Follow(cluster.Connect(), "config/", func(settings map[string]string) {
		var pairs []string
		for _, name := range slices.Sorted(maps.Keys(settings)) {
			pairs = append(pairs, name+"="+settings[name])
		}
		fmt.Println("config:", pairs)
	})
}
