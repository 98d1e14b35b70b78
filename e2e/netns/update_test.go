//go:build linux

package netns

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"towtank/e2e/peer"
	"towtank/internal/e2e/link"
	"towtank/scenarios"
	"towtank/scenarios/lang"
)

// updated are the nodes of a rolling update. Each has a Pod with an Egress of its own.
var updated = []string{"n1", "n2", "n3", "n4"}

func egressIPOf(i int) netip.Addr { return netip.AddrFrom4([4]byte{172, 18, 0, byte(50 + i)}) }

// takeOverTime is long enough for agents to declare each other dead if they cannot communicate. It covers the initial
// join attempts, the member timeout of updateScenario, and a margin.
const takeOverTime = 14 * time.Second

func updateScenario() string {
	text := `option memberTimeout=10s
nodes n1 n2 n3 n4
external ext
for I in 1..4 {
  pod default/p$I node=n$I app=b egress=e$I
}
apply s.yaml
apply e.yaml
settle
` + service + `-- e.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {}}
`
	for i := range updated {
		text += fmt.Sprintf(`---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: e%d}
spec: {appliedTo: {podSelector: {matchLabels: {egress: e%[1]d}}}, externalIPPool: pool, egressIP: %s}
`, i+1, egressIPOf(i))
	}
	return text
}

// TestRollingUpdate sets up four nodes with the release in the directory TOWTANK_RELEASE. It then replaces the agents
// one by one and rolls them back, while Pods connect to a Service and to an external host. With the flags of the
// shipped manifests, or with the same gossip key, no connection may be lost or reset, and no Egress IP may ever be on
// two nodes. With another key the addresses have to move, and may be on two nodes for as long as a planned move takes.
//
// A release of format 1 cannot read the 13-bit marks of format 2. After a rollback to it, the agent renumbers the
// Egress IPs of its node, and a connection that begins meanwhile may leave with another one of them.
//
// The userspace datapath may lose a packet whenever a route changes. Routes have to change with a release of format 1,
// which has them in another table, and with another key, because each address that moves has a local route.
func TestRollingUpdate(t *testing.T) {
	dir := os.Getenv("TOWTANK_RELEASE")
	if dir == "" {
		t.Skip("part of make compat, which builds the releases")
	}
	current, err := ourPrograms()
	if err := errors.Join(err, Available()); err != nil {
		t.Fatal(err)
	}
	with := func(p *programs, flags ...string) *programs {
		return &programs{p.agent, p.controller, p.cni, current.peer, flags}
	}
	keys := func(key byte) string {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "1"), bytes.Repeat([]byte{key}, 32), 0o600); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	release := programsIn(dir)
	secret := keys(1)
	help, err := exec.Command(release.agent, "--help").Output()
	if err != nil {
		t.Fatal(err)
	}
	shipped := []string{"--gossip-keys", secret}
	keyed := []string{"--gossip-keys", secret}
	format1 := !bytes.Contains(help, []byte("--gossip-keys"))
	if format1 {
		shipped, keyed = nil, []string{"--gossip-key", filepath.Join(secret, "1")}
		t.Run("with --gossip-key", func(t *testing.T) {
			rollOutAndBack(t, with(release, keyed...), with(current, keyed...), true, format1)
		})
	}
	t.Run("as shipped", func(t *testing.T) {
		rollOutAndBack(t, with(release, shipped...), with(current, "--gossip-keys", secret), true, format1)
	})
	t.Run("with another key", func(t *testing.T) {
		rollOutAndBack(t, with(release, keyed...), with(current, "--gossip-keys", keys(2)), false, format1)
	})
}

func rollOutAndBack(t *testing.T, release, current *programs, sameKeys, format1 bool) {
	text := updateScenario()
	if exec.Command(release.agent, "--version").Run() != nil { // version 0.1, which has no policies either
		text = "option networkPolicy=off\n" + text
	}
	c := nodesWith(t, release, scenarios.Options{NoInvariants: true}, text)
	ctx, stop := context.WithCancel(t.Context())
	w := &updateWatch{t: t, ctx: ctx}
	defer w.all.Wait()
	defer stop()
	if format1 || !sameKeys {
		w.routes = &c.routes
	}
	for i := range updated {
		pod := podOf(t, c, fmt.Sprintf("default/p%d", i+1))
		outside := peer.Flow{Proto: "tcp", To: c.external("ext").addr(false), Port: defaultPort, Token: "u"}
		timeUntilReply(t, time.Minute, outside, pod)
		awaitHolder(t, c, egressIPOf(i))
		web := peer.Flow{Proto: "tcp", To: netip.MustParseAddr("10.96.0.99"), Port: 80, Token: "u"}
		w.watchTraffic(pod, web, netip.Addr{})
		if sameKeys {
			w.watchSingleHolder(c, egressIPOf(i), 0)
			w.watchTraffic(pod, outside, egressIPOf(i))
		} else {
			w.watchSingleHolder(c, egressIPOf(i), plannedMove)
		}
	}
	for round, to := range []*programs{current, release} {
		c.controller.kill()
		c.programs = to
		if err := c.controller.run(); err != nil {
			t.Fatal(err)
		}
		for i, name := range updated {
			w.setStep(fmt.Sprintf("%s of %s", []string{"the update", "the rollback"}[round], name))
			c.machine(name).killAgent()
			time.Sleep(2 * time.Second) // sleep for as long as a kubelet takes to start the next one
			if format1 && to == release {
				w.setRenumbered(egressIPsOn(c, name))
			}
			if err := c.machine(name).startAgent(); err != nil {
				t.Fatal(err)
			}
			// Sleep while both versions run, because the failures to detect appear only after timeouts.
			time.Sleep([]time.Duration{takeOverTime / 7, takeOverTime}[i%2])
			w.setRenumbered(nil)
		}
		if to == current { // an earlier release may lack some of the watches that settle waits for
			if err := c.settle(lang.DefaultSettle); err != nil {
				t.Error(err)
			}
		}
		for i := range updated {
			awaitHolder(t, c, egressIPOf(i))
		}
	}
	time.Sleep(time.Second) // sleep while the watchers see the last node's sources, too
}

func egressIPsOn(c *cluster, node string) (ips []netip.Addr) {
	for i := range updated {
		if slices.Contains(c.Holders(egressIPOf(i)), node) {
			ips = append(ips, egressIPOf(i))
		}
	}
	return ips
}

// updateWatch runs background checks until its context ends. Each check fails the test and stops at its first error.
type updateWatch struct {
	t    *testing.T
	ctx  context.Context
	all  sync.WaitGroup
	mu   sync.Mutex
	step string
	// renumbered are the Egress IPs whose marks an agent of format 1 is reassigning.
	renumbered []netip.Addr
	// routes is set if changed routes may excuse a delayed connection. retries counts those connections.
	routes  *link.Changes
	retries int
}

// maxRetries limits what changed routes can excuse. A gap at every start of this version's agent could stay below it,
// but it would fail the updates from the later releases with the same key, which get no retries.
const maxRetries = 6

// mayRetry reports whether a route has changed since a connection began, and counts the retry.
func (w *updateWatch) mayRetry(began time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.routes == nil || !w.routes.MayHaveDropped(began, time.Now()) {
		return false
	}
	w.retries++
	return w.retries <= maxRetries
}

func (w *updateWatch) setRenumbered(ips []netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.renumbered = ips
}

// isRightSource reports whether got is an acceptable source address. Any address is acceptable if want is invalid.
func (w *updateWatch) isRightSource(got, want netip.Addr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	bothRenumbered := slices.Contains(w.renumbered, got) && slices.Contains(w.renumbered, want)
	return !want.IsValid() || got == want || bothRenumbered
}

func (w *updateWatch) setStep(step string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.step = step
}

func (w *updateWatch) repeat(look func() error) {
	w.all.Go(func() {
		// Sleep between checks, to leave CPU time for the agents.
		for ; w.ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			if err := look(); err != nil {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.t.Errorf("during %s: %v", w.step, err)
				return
			}
		}
	})
}

// plannedMove is how long the old holder may take to learn that the next holder has an address, and to release it.
const plannedMove = 3 * time.Second

func (w *updateWatch) watchSingleHolder(c *cluster, ip netip.Addr, overlap time.Duration) {
	single := time.Now()
	w.repeat(func() error {
		if holders := c.Holders(ip); len(holders) <= 1 {
			single = time.Now()
		} else if time.Since(single) > overlap {
			return fmt.Errorf("%s is on %s", ip, strings.Join(holders, " and "))
		}
		return nil
	})
}

// watchTraffic keeps opening new connections on flow f, and keeps sending on one open connection. If source is valid,
// the server must see it as the source address.
func (w *updateWatch) watchTraffic(from *source, f peer.Flow, source netip.Addr) {
	judge := func(what string, r peer.Result, err error) error {
		if err != nil || r.Verdict != peer.OK || !w.isRightSource(r.Source, source) {
			return fmt.Errorf("%s from %s to %s: %+v, error %v", what, from.addr(false), f.To, r, err)
		}
		return nil
	}
	conn, r, err := from.space.Peer.Open(f)
	if err := judge("the first connection", r, err); err != nil {
		w.t.Fatal(err)
	}
	w.repeat(func() error {
		began := time.Now()
		r, err := from.space.Peer.Dial(f)
		// Dial gives up before TCP retransmits a SYN.
		if err == nil && r.Verdict == peer.Drop && w.mayRetry(began) {
			w.t.Logf("a new connection from %s to %s was delayed while routes changed", from.addr(false), f.To)
			r, err = from.space.Peer.Dial(f)
		}
		return judge("a new connection", r, err)
	})
	w.repeat(func() error {
		r, err := from.space.Peer.Send(conn, f)
		return judge("the open connection", r, err)
	})
}
