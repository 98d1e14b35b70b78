//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"maps"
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
	"towtank/agent/shell"
	"towtank/agent/state"
)

// A node whose agent is down looks like a node whose gossip a firewall drops: it is up, and its agent is silent. This
// file tells them apart, because only the first node refuses a connection to its gossip port.

const (
	gossipCheckInterval = 5 * time.Second
	gossipDialTimeout   = 2 * time.Second
	gossipBlockedReason = "GossipBlocked"
	// notReadyWithin is more than the time that Kubernetes needs to mark a dead node as not ready.
	notReadyWithin = 2 * time.Minute
)

// gossipWatchdog reports that this agent cannot gossip with agents that seem to run.
type gossipWatchdog struct {
	cfg *config.Config
	// isBlocked reports whether a firewall keeps this node from the given gossip port.
	isBlocked func(context.Context, netip.AddrPort) bool

	mu      sync.Mutex
	members boundary.MembersEvent
	// peers has the other nodes that should run an agent, by name.
	peers map[string]gossipPeer
}

type gossipPeer struct {
	address netip.Addr
	isReady bool
	// missingSince is when the watchdog first found the node ready but not alive, or else the zero time.
	missingSince time.Time
}

func newGossipWatchdog(cfg *config.Config) *gossipWatchdog {
	return &gossipWatchdog{cfg: cfg, isBlocked: isPortBlocked, peers: map[string]gossipPeer{}}
}

// observe must be called for each event of the agent's loop.
func (w *gossipWatchdog) observe(ev any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch e := ev.(type) {
	case boundary.MembersEvent:
		w.members = e
	case boundary.ObjectEvent:
		if e.Kind != boundary.KindNode || e.Key == w.cfg.NodeName {
			return
		}
		node, exists := e.Object.(*corev1.Node)
		if !exists || node.Labels[corev1.LabelOSStable] == string(corev1.Windows) {
			delete(w.peers, e.Key)
			return
		}
		peer := w.peers[e.Key]
		peer.address, _ = state.GossipAddress(node)
		peer.isReady = slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		w.peers[e.Key] = peer
	}
}

// missingPeers returns the gossip ports of the nodes that are up, but not among the members. A node is known to be up
// if it replies to pings, or if it has stayed ready for notReadyWithin. isComplete is false if it is too early to tell
// for some node.
func (w *gossipWatchdog) missingPeers() (missing map[string]netip.AddrPort, isComplete bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	missing = map[string]netip.AddrPort{}
	isComplete = w.members.Joined && len(w.members.Silent) == 0
	for name, peer := range w.peers {
		_, isAlive := slices.BinarySearch(w.members.Alive, name)
		_, repliesToPings := slices.BinarySearch(w.members.Unattended, name)
		switch {
		case isAlive || !peer.isReady:
			peer.missingSince = time.Time{}
		case peer.missingSince.IsZero():
			peer.missingSince = time.Now()
		}
		w.peers[name] = peer
		switch {
		case !peer.address.IsValid(), peer.missingSince.IsZero() && !repliesToPings:
		case repliesToPings || time.Since(peer.missingSince) >= notReadyWithin:
			missing[name] = netip.AddrPortFrom(peer.address, w.cfg.GossipPort)
		default:
			isComplete = false
		}
	}
	return missing, isComplete
}

// report records a Warning Event on the Node while the gossip is blocked. It tests one node at a time, so that its
// traffic does not grow with the cluster. It returns when ctx ends.
func (w *gossipWatchdog) report(ctx context.Context, lacks *shell.Lacks) {
	blocked := ""
	for sleep(ctx, gossipCheckInterval) {
		missing, isComplete := w.missingPeers()
		suspect := blocked
		if _, isMissing := missing[suspect]; !isMissing && len(missing) > 0 {
			suspect = slices.Collect(maps.Keys(missing))[rand.IntN(len(missing))]
		}
		blocked = ""
		if port, isMissing := missing[suspect]; isMissing && w.isBlocked(ctx, port) {
			blocked = suspect
			lacks.Say(gossipBlockedReason, w.message(suspect))
		} else if isComplete {
			lacks.Pass(gossipBlockedReason)
		}
	}
}

// isPortBlocked reports whether a firewall keeps this node from a gossip port. That is not so if the port accepts a
// connection, although its agent may hang, or if the other node refuses the connection.
func isPortBlocked(ctx context.Context, port netip.AddrPort) bool {
	dialer := net.Dialer{Timeout: gossipDialTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", port.String())
	if err == nil {
		_ = conn.Close()
		return false
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return ctx.Err() == nil
	}
	// This node's own firewall can refuse the connection too. It then also fails the sending of a datagram.
	if conn, err = dialer.DialContext(ctx, "udp", port.String()); err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	_, err = conn.Write(nil)
	return errors.Is(err, syscall.EPERM)
}

func (w *gossipWatchdog) message(node string) string {
	text := fmt.Sprintf("The agent cannot gossip with the agent on %s, although that node is up. Egress and "+
		"load-balancer IPs may not fail over. The firewalls of both nodes must accept TCP and UDP port %d in both "+
		"directions.", node, w.cfg.GossipPort)
	if w.cfg.UntrackedGossip {
		text += ` The likely cause is an nftables output or input chain that accepts only by "ct state", because ` +
			"gossip bypasses conntrack. Accept the port there as source and as destination, or set " +
			"untrackedGossip: false."
	}
	return text
}
