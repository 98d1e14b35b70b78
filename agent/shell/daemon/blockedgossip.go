//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/agent/internal/state"
	"towtank/agent/shell"
)

// A node whose agent is down looks like a node whose gossip a firewall drops: it replies to pings, and is silent
// otherwise. This file tells them apart, because only the first node refuses a connection to its gossip port.

const (
	gossipCheckInterval = 5 * time.Second
	gossipDialTimeout   = 2 * time.Second
	gossipBlockedReason = "GossipBlocked"
)

// gossipWatchdog reports that this agent cannot gossip with agents that seem to run.
type gossipWatchdog struct {
	port uint16
	// isUntracked is the setting untrackedGossip.
	isUntracked bool

	mu      sync.Mutex
	members boundary.MembersEvent
	// addressByNode has the address at which each node gossips.
	addressByNode map[string]netip.Addr
}

func newGossipWatchdog(cfg *config.Config) *gossipWatchdog {
	return &gossipWatchdog{port: cfg.GossipPort, isUntracked: cfg.UntrackedGossip, addressByNode: map[string]netip.Addr{}}
}

// observe must be called for each event of the agent's loop.
func (w *gossipWatchdog) observe(ev any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch e := ev.(type) {
	case boundary.MembersEvent:
		w.members = e
	case boundary.ObjectEvent:
		if node, isNode := e.Object.(*corev1.Node); isNode {
			w.addressByNode[e.Key], _ = state.GossipAddress(node)
		} else if e.Kind == boundary.KindNode {
			delete(w.addressByNode, e.Key)
		}
	}
}

// report records a Warning Event on the Node while the gossip is blocked. It tests one node at a time, so that its cost
// does not grow with the cluster. It returns when ctx ends.
func (w *gossipWatchdog) report(ctx context.Context, lacks *shell.Lacks) {
	suspect := ""
	for sleep(ctx, gossipCheckInterval) {
		w.mu.Lock()
		members := w.members
		w.mu.Unlock()
		missing := members.Unattended
		if len(missing) > 0 && !slices.Contains(missing, suspect) {
			suspect = missing[rand.IntN(len(missing))]
		}
		switch {
		case len(missing) > 0 && w.isBlocked(ctx, suspect):
			lacks.Say(gossipBlockedReason, w.message(suspect))
		case members.Joined && len(members.Silent) == 0: // otherwise it is too early to tell
			suspect = ""
			lacks.Pass(gossipBlockedReason)
		}
	}
}

// isBlocked reports whether something other than a stopped agent keeps this node from the named node's gossip.
func (w *gossipWatchdog) isBlocked(ctx context.Context, node string) bool {
	w.mu.Lock()
	addr := w.addressByNode[node]
	w.mu.Unlock()
	if !addr.IsValid() {
		return false
	}
	target := netip.AddrPortFrom(addr, w.port).String()
	dialer := net.Dialer{Timeout: gossipDialTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", target)
	if err == nil {
		_ = conn.Close()
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return ctx.Err() == nil
	}
	// This node's own firewall can refuse the connection too. It then also fails the sending of a datagram.
	if conn, err = dialer.DialContext(ctx, "udp", target); err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	_, err = conn.Write(nil)
	return errors.Is(err, syscall.EPERM)
}

func (w *gossipWatchdog) message(node string) string {
	text := fmt.Sprintf("The agent cannot gossip with the agent on %s, although that node replies to pings. Egress and "+
		"load-balancer IPs may not fail over. The firewalls of both nodes must accept TCP and UDP port %d in both "+
		"directions.", node, w.port)
	if w.isUntracked {
		text += ` The likely cause is an nftables output or input chain that accepts only by "ct state", because ` +
			"gossip bypasses conntrack. Accept the port there as source and as destination, or set " +
			"untrackedGossip: false."
	}
	return text
}
