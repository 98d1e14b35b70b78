//go:build linux

// Command towtank-peer is a test client and server. The netns test backend runs it inside a network namespace to listen
// on ports and to open connections. It reads one request per line from standard input, and exits at the end of the
// input. The logic is in internal/peer.
package main

import (
	"fmt"
	"os"

	"towtank/internal/peer"
	"towtank/lib/version"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == "--version" {
		fmt.Println("towtank-peer version", version.String())
		return
	}
	if err := peer.Run(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "towtank-peer:", err)
		os.Exit(1)
	}
}
