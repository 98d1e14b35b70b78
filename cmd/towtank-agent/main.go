//go:build linux

// Command towtank-agent is the agent of a node, as a DaemonSet runs it.
package main

import "towtank/cmd/internal/agentcmd"

func main() { agentcmd.Main(nil) }
