package check

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/addresses/addresshealth"
	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/egress/egressuse"
	"towtank/lib/cleanup"
)

// rowEgress starts the title of an Egress's row in the printed result table. The name of the Egress follows it.
const rowEgress = "Egress "

// maxEgresses limits the number of Egress IPs that are tested, because they are tested one after the other.
const maxEgresses = 4

// probeEgresses checks that Pods really leave the cluster with their Egress IPs, and returns the finished probes. For
// each IP, it creates a temporary Egress that selects the test Pods. It then connects to an external server from each
// test Pod on the Pod network. It tests at most maxEgresses IPs, and only IPs that are assigned to a node and are in
// the server's IP family.
//
// outsideProbe is an earlier probe of the external server, and supplies the server's address. The server must reply
// with the source address that it sees.
func (s *testNamespace) probeEgresses(
	ctx context.Context, clients []*client, f *clusterState, outsideProbe *probe,
) ([]*probe, error) {
	var out []*probe
	var done []netip.Addr
	for i := range f.egress {
		e := &f.egress[i]
		ip, ok := e.Status.IPOf(outsideProbe.flow.To.Is6())
		if !ok || len(e.Status.Holders()) == 0 || slices.Contains(done, ip) || len(done) == maxEgresses {
			continue
		}
		done = append(done, ip)
		var list []*probe
		for _, from := range clients {
			if from.inPodNetwork {
				list = append(list, &probe{
					row: rowEgress + e.Name, from: from, to: outsideProbe.to, node: e.Status.Holders()[0], times: 1,
					flow: outsideProbe.flow, wantSource: ip,
				})
			}
		}
		if err := s.createEgress(ctx, ip); err != nil {
			return out, fmt.Errorf("cannot test Egress %s: %w", e.Name, explainTimeout(ctx, err))
		}
		runProbes(ctx, list, s.timeouts.retry)
		recheck(ctx, list)
		out = append(out, list...)
		if ctx.Err() != nil {
			break // the temporary Egress is deleted with the Namespace
		}
		if err := s.CRD.Egresses().Delete(ctx, s.name, metav1.DeleteOptions{}); err != nil {
			return out, fmt.Errorf("cannot delete the temporary Egress: %w", explainTimeout(ctx, err))
		}
	}
	return out, nil
}

// egressChecks returns one Check for each Egress. The result depends on the Egress's status, and on whether the given
// probes reached the external server with the Egress IP as their source.
func (f *clusterState) egressChecks(probes []*probe) (out []Check) {
	for i := range f.egress {
		out = append(out, egressCheck(&f.egress[i], probes))
	}
	return out
}

func egressCheck(e *v1beta1.Egress, probes []*probe) Check {
	c := Check{What: "Egress", To: e.Name}
	health := addresshealth.Of(e)
	doubt := "" // a problem that only packets can confirm
	switch text := fmt.Sprintf("Egress %s: %s", e.Name, health); health.State {
	case addresshealth.Doubtful:
		doubt = text
	case addresshealth.Degraded, addresshealth.Down:
		c.Why = text
	}
	var sent, failed, outside, reported bool
	var source netip.Addr
	for _, t := range probes {
		if t.wantSource.IsValid() && slices.Contains(parseAddrs(e.IPs()), t.wantSource) {
			sent = true
			failed = failed || !t.ok
			source = t.wantSource
		} else if t.row == rowOutside {
			outside, reported = true, reported || t.observedSource() != ""
		}
	}
	ip := strings.Join(e.IPs(), " and ")
	node := strings.Join(e.Status.Holders(), " and ")
	status := fmt.Sprintf("%s has %s on %s according to its status", e.Name, ip, node)
	switch {
	case c.Why != "":
	case failed && doubt != "":
		c.Why = doubt
	case failed:
		c.Why = fmt.Sprintf("Egress %s: not every Pod leaves with its address %s", e.Name, source)
	case sent:
		c.OK, c.To = true, fmt.Sprintf("%s leaves %s as %s", e.Name, node, source)
	case !outside:
		c.OK = true
		c.Untested = true
		c.To = status + "; use --outside to send packets through it"
	case !reported:
		c.Why = fmt.Sprintf("Egress %s was not tested: the server of --outside does not answer /clientip with the "+
			"client's address", e.Name)
	default:
		c.OK = true
		c.Untested = true
		c.To = fmt.Sprintf("%s; only %d addresses in the family of --outside are tested", status, maxEgresses)
	}
	if c.Untested && doubt != "" {
		c.Advice = true
		c.To = doubt
	}
	return c
}

// unusedEgresses returns a line of advice for each Egress that selects no Pod, or that other Egresses override. That is
// no failure, because the Egress may be a standby, or belong to a Job.
func (c *cluster) unusedEgresses(ctx context.Context, f *clusterState, limit time.Duration) (out []Check) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	findings, err := egressuse.Find(ctx, c.Kube.CoreV1(), f.egress, f.settings.StrictEgress)
	if err != nil {
		text := fmt.Sprintf("cannot tell which are in use: %v", explainTimeout(ctx, err))
		return []Check{{What: "Egress", To: text, OK: true, Untested: true}}
	}
	for i := range f.egress {
		name := f.egress[i].Name
		if found := findings[name]; found.Reason != "" {
			text := fmt.Sprintf("Egress %s: %s: %s", name, found.Reason, found.Message)
			out = append(out, Check{What: "Advice", To: text, OK: true, Advice: true})
		}
	}
	return out
}

// createEgress creates a temporary Egress that makes the test Pods leave the cluster with the given source IP. The
// caller must choose an Egress IP that is already assigned to a node.
func (s *testNamespace) createEgress(ctx context.Context, ip netip.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.removed {
		return cleanup.ErrEnding
	}
	s.createdEgress = true
	ours := &metav1.LabelSelector{MatchLabels: map[string]string{"kubernetes.io/metadata.name": s.name}}
	_, err := s.CRD.Egresses().Create(ctx, &v1beta1.Egress{
		ObjectMeta: metav1.ObjectMeta{Name: s.name},
		Spec:       v1beta1.EgressSpec{AppliedTo: v1beta1.AppliedTo{NamespaceSelector: ours}, EgressIP: ip.String()},
	}, metav1.CreateOptions{})
	return err
}

// whyEgress returns the explanation for the failed Egress probe t. If the external server's reply had a body, the
// explanation reports the wrong source address that the server saw. If not, the explanation quotes errorText, which
// describes the connection error.
func whyEgress(t *probe, errorText string) string {
	name := strings.TrimPrefix(t.row, rowEgress)
	if t.result.Body != "" {
		return fmt.Sprintf("%s leaves the cluster as %s, not with the address %s of Egress %s",
			t.from.name, t.observedSource(), t.wantSource, name)
	}
	return fmt.Sprintf("%s does not reach %s with the address %s of Egress %s: %s",
		t.from.name, t.to, t.wantSource, name, errorText)
}
