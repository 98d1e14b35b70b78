//go:build linux

package incluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
	"towtank/agent/shell"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
)

const (
	settlePollInterval = 100 * time.Millisecond
	// minSettleTimeout is the least time that settle allows. A real cluster needs it to start containers, which the
	// simulator does instantly.
	minSettleTimeout = 90 * time.Second
	// quietPeriod is how long nothing may change before the cluster counts as settled. statusQuietPeriod replaces it if
	// there are Egresses or pools, because the controller and the agents update them one after the other.
	quietPeriod       = 250 * time.Millisecond
	statusQuietPeriod = 1500 * time.Millisecond
	// flowCacheDelay is how long Open vSwitch may keep forwarding by stale cached flows.
	flowCacheDelay = 500 * time.Millisecond
)

// settle waits until the cluster's controllers, kubelets and agents have processed the last change, and no object has
// changed for a short time (see quietPeriod). The timeout is the given duration or minSettleTimeout, whichever is
// longer, plus the time that a Pod needs to terminate.
func (t *tank) settle(within time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), max(within, minSettleTimeout)+t.longestTermination())
	defer cancel()
	timers := time.Now().Add(max(within, time.Second)) // wait for agent timers that fire before this
	var last string
	var since time.Time
	why := "nothing was heard of the cluster"
	for {
		if err := t.refusedError(); err != nil {
			return err
		}
		busy, state, err := t.pollOnce(ctx, timers)
		switch {
		case ctx.Err() != nil:
			return errors.New(why)
		case err != nil:
			return err
		case busy != "":
			why = busy
			last = ""
		case state != last:
			last, since = state, time.Now()
			why = "objects go on changing"
		case time.Since(since) >= t.quietPeriod():
			time.Sleep(flowCacheDelay)
			return nil
		}
		time.Sleep(settlePollInterval)
	}
}

// AwaitWork implements runner.Tank. A scenario cannot inject faults here, so only timers are left out.
func (t *tank) AwaitWork() error {
	ctx, cancel := context.WithTimeout(context.Background(), minSettleTimeout)
	defer cancel()
	for {
		work, _, err := t.pollOnce(ctx, time.Time{})
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%w after %s: %s", runner.ErrBusy, minSettleTimeout, work)
		case err != nil || work == "":
			return err
		}
		time.Sleep(settlePollInterval)
	}
}

// advance lets the given time pass. Meanwhile, Pods start, become ready and terminate, as they do during settle.
func (t *tank) advance(d time.Duration) error {
	end := time.Now().Add(d)
	ctx, cancel := context.WithTimeout(context.Background(), d+pushTimeout)
	defer cancel()
	for time.Now().Before(end) {
		if _, err := t.syncFromCluster(ctx, false); err != nil {
			return err
		}
		time.Sleep(min(settlePollInterval, time.Until(end)))
	}
	return nil
}

// longestTermination returns the longest time that one of the scenario's Pods needs to stop after its deletion.
func (t *tank) longestTermination() (longest time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.model.List(kube.KindPod) {
		longest = max(longest, kube.Lingers(p.(*corev1.Pod)))
	}
	return longest
}

// refusedError returns an error that lists the objects which the real API server rejected the last time that the
// scenario's changes were written (see push). It returns nil if none was rejected.
func (t *tank) refusedError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.refused) == 0 {
		return nil
	}
	return errors.New(strings.Join(t.refused, "\n"))
}

func (t *tank) quietPeriod() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, kind := range []kube.Kind{kube.KindEgress, kube.KindExternalIPPool, kube.KindIPPool} {
		if len(t.model.List(kind)) > 0 {
			return statusQuietPeriod
		}
	}
	return quietPeriod
}

// pollOnce checks once whether the cluster has settled. It first copies the real cluster's state into the scenario's
// simulated Kubernetes. It then checks that the agent on each of the scenario's nodes is up to date and idle, and has
// no retry scheduled before the time retryHorizon. If that time is zero, no timer counts as work, not even the preStop
// hook of a terminating Pod.
//
// The result pendingWork describes the first unfinished work. If there is no such work, pendingWork is "", and the
// fingerprint is a string that changes whenever a relevant object changes.
func (t *tank) pollOnce(ctx context.Context, retryHorizon time.Time) (pendingWork, fingerprint string, err error) {
	if pendingWork, err = t.syncFromCluster(ctx, !retryHorizon.IsZero()); pendingWork != "" || err != nil {
		return pendingWork, "", err
	}
	kinds, err := t.expectedKinds(ctx)
	if err != nil {
		return "", "", err
	}
	for i, name := range t.names {
		n := t.Site.nodes[i]
		var r shell.Report
		if err := n.agent.query("status", &r); err != nil {
			return "", "", fmt.Errorf("the agent of node %s: %w", n.name, err)
		}
		for _, kind := range slices.Sorted(maps.Keys(kinds)) {
			applied, watched := r.Kinds[kind]
			optional := kind == boundary.KindNetworkPolicy || kind == boundary.KindClusterNetworkPolicy
			if want := kinds[kind]; applied != want && (watched || !optional) {
				const format = "the agent of %s was told of %s %s, the API has %s"
				return fmt.Sprintf(format, name, kind, applied, want), "", nil
			}
		}
		if why := t.Site.missingMember(n, r); why != "" {
			return why, "", nil
		}
		if !r.Settled {
			return fmt.Sprintf("the agent of %s has work: dirty %v, pending %v", name, r.Dirty, r.Pending), "", nil
		}
		if len(r.Due) > 0 && r.Due[0].Before(retryHorizon) {
			return fmt.Sprintf("the agent of %s tries something again at %s", name,
				r.Due[0].Format(time.TimeOnly)), "", nil
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return "", fmt.Sprint(t.model.Version(), kinds), nil
}

// expectedKinds returns the object count and highest resourceVersion that an up-to-date agent reports, by kind. It
// covers Services, EndpointSlices, Namespaces, Egresses, ExternalIPPools and network policies. Pods are left out: an
// agent watches only the Pods of its node, and syncPod already waits for the kubelet.
func (t *tank) expectedKinds(ctx context.Context) (map[string]shell.Known, error) {
	out := map[string]shell.Known{}
	for _, kind := range []string{
		boundary.KindService, boundary.KindEndpointSlice, boundary.KindNamespace, boundary.KindEgress,
		boundary.KindExternalIPPool, boundary.KindNetworkPolicy, boundary.KindClusterNetworkPolicy,
	} {
		if !t.serves(kube.Kind(kind)) {
			continue
		}
		var watched metav1.ListOptions
		if kind == boundary.KindEndpointSlice {
			watched.LabelSelector = "!" + corev1.IsHeadlessService
		}
		list, err := t.Metadata.Resource(t.resourceOf(kube.Kind(kind))).List(ctx, watched)
		if err != nil {
			return nil, err
		}
		k := shell.Known{Objects: len(list.Items)}
		for i := range list.Items {
			v, err := strconv.ParseUint(list.Items[i].ResourceVersion, 10, 64)
			if err != nil {
				return nil, err
			}
			k.Version = max(k.Version, v)
		}
		out[kind] = k
	}
	return out, nil
}

// holdAddressScript is the format string of a shell script that adds a temporary address to a node. Its arguments are
// the node's IP, which identifies the interface, and the address to add. The script removes the address when its
// standard input closes.
//
// If the container image lacks the ip command, the script uses the node's copy. The script keeps standard error open,
// because containerd would otherwise close standard input too.
const holdAddressScript = `command -v ip >/dev/null || ip() { chroot ` + nodeRoot + ` ip "$@"; }
set -- $(ip -o addr show to %s)
ip addr add %[2]s dev "$2" 2>&1 && echo added && cat && ip addr del %[2]s dev "$2"`

// changeAddress adds an IP address to node n, as an administrator would. If op is "del", it removes an address that it
// added earlier. The parameter prefix is the address in CIDR notation. A helper process on the node holds each added
// address, so the address also disappears if this program is killed.
func (t *tank) changeAddress(op, prefix string, n *node) error {
	key := n.name + " " + prefix
	t.mu.Lock()
	old := t.helpers[key]
	delete(t.helpers, key)
	t.mu.Unlock()
	switch {
	case op == "del" && old == nil:
		return fmt.Errorf("%s: the scenario has not added %s", n.name, prefix)
	case op == "del":
		return old.Close()
	case old != nil:
		return fmt.Errorf("%s: %s is there already", n.name, prefix)
	}
	in, out, err := t.reach.Exec(t.Site.run, n.name, "sh", "-c", fmt.Sprintf(holdAddressScript, n.ip, prefix))
	if err != nil {
		return err
	}
	if line, err := out.ReadString('\n'); strings.TrimSpace(line) != "added" {
		return fmt.Errorf("%s: ip addr add %s: %s", n.name, prefix, cmp.Or(strings.TrimSpace(line), fmt.Sprint(err)))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.helpers[key] = &heldAddress{in, out}
	return nil
}
