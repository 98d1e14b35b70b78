//go:build linux

package netns

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"towtank/e2e/machine/link"
	"towtank/internal/peer"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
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
// The userspace datapath may lose a packet whenever a route changes. Routes have to change with another key, because
// each address that moves has a local route, and if the release's values lacked the settings that are now the default.
func TestRollingUpdate(t *testing.T) {
	dir := os.Getenv("TOWTANK_RELEASE")
	if dir == "" {
		t.Skip("part of make compat, which builds the releases")
	}
	current, err := ourPrograms()
	if err := errors.Join(err, Available()); err != nil {
		t.Fatal(err)
	}
	keys := func(key byte) string {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "1"), bytes.Repeat([]byte{key}, 32), 0o600); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	release := programsIn(dir)
	release.peer = current.peer
	secret := keys(1)
	with := func(p *programs, values, keys string) *programs {
		changed := *p
		changed.agentFlags = []string{"--gossip-keys", keys}
		changed.settings = storedSettings(t, values)
		return &changed
	}
	for _, values := range []string{recommendedValues, plainValues} {
		t.Run(filepath.Base(values), func(t *testing.T) {
			rollOutAndBack(t, with(release, values, secret), with(current, values, secret), true, values == plainValues)
		})
	}
	t.Run("with another key", func(t *testing.T) {
		rollOutAndBack(t, with(release, recommendedValues, secret), with(current, recommendedValues, keys(2)),
			false, true)
	})
}

// These are the Helm values of the last release, with and without its recommended settings.
const (
	recommendedValues = "testdata/values-recommended.yaml"
	plainValues       = "testdata/values-plain.yaml"
)

// storedSettings returns the agents' settings in a file of Helm values.
func storedSettings(t *testing.T, path string) map[string]any {
	var values struct{ Settings map[string]any }
	data, err := os.ReadFile(path)
	if err := errors.Join(err, yaml.Unmarshal(data, &values)); err != nil {
		t.Fatal(err)
	}
	return values.Settings
}

func rollOutAndBack(t *testing.T, release, current *programs, sameKeys, changesRoutes bool) {
	text := updateScenario()
	c := nodesWith(t, release, runner.Options{NoInvariants: true}, text)
	ctx, stop := context.WithCancel(t.Context())
	w := &updateWatch{t: t, ctx: ctx}
	defer w.all.Wait()
	defer stop()
	if changesRoutes {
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
			if err := c.machine(name).startAgent(); err != nil {
				t.Fatal(err)
			}
			// Sleep while both versions run, because the failures to detect appear only after timeouts.
			time.Sleep([]time.Duration{takeOverTime / 7, takeOverTime}[i%2])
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

// updateWatch runs background checks until its context ends. Each check fails the test and stops at its first error.
type updateWatch struct {
	t    *testing.T
	ctx  context.Context
	all  sync.WaitGroup
	mu   sync.Mutex
	step string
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
		if err != nil || r.Verdict != peer.OK || (source.IsValid() && r.Source != source) {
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
