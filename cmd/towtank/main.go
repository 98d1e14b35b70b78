// Command towtank runs scenarios in the simulator or on real nodes, checks manifests, and debugs clusters. A scenario
// lists what happens to a cluster, and what must then happen to its packets. The subcommands are implemented in
// cmd/towtank/cli.
//
//	towtank run scenarios/
package main

import (
	"os"

	"towtank/cmd/towtank/cli"
	"towtank/lib/cleanup"
)

func main() {
	status := cli.Main(os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	cleanup.Run()
	os.Exit(status)
}
