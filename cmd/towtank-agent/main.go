//go:build linux

// Command towtank-agent configures the network of one node. A DaemonSet runs it. The command line is implemented in
// cmd/internal/agentcmd.
package main

import "towtank/cmd/internal/agentcmd"

func main() { agentcmd.Main(nil) }
