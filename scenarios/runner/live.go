package runner

import (
	"net/netip"
	"slices"
	"time"

	"towtank/scenarios/judge/explain"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Do runs the step in the given line as if it were the next line of the scenario file, and reports the result to the
// run's Observer. The step can also refer to the given manifests. Do returns an error if the step is invalid or the
// backend fails.
func (l *Live) Do(line lang.Line, manifests ...lang.Manifest) error {
	f := &lang.File{Name: l.r.file.Name, Lines: []lang.Line{line}, Files: slices.Concat(l.r.file.Files, manifests)}
	in := f.Instance(0)
	l.r.line = line.Number
	return l.r.runInstance(l.r.steps, &in)
}

// API calls f with exclusive access to the Kubernetes API.
func (l *Live) API(f func(*kube.Cluster)) { l.r.tank.API(f) }

// End runs the cleanup at the end of a scenario file. It deletes the workloads and the network objects, such as
// Services, and checks that nothing is left on the nodes. It reports violated invariants to the Observer. An earlier
// keep step disables the cleanup.
func (l *Live) End() error { return l.r.end() }

// Now returns the time since the backend started.
func (l *Live) Now() time.Duration { return l.r.tank.Now() }

// Machines returns the nodes and the external hosts.
func (l *Live) Machines() []Machine { return slices.Concat(l.r.tank.Nodes(), l.r.tank.Externals()) }

// Holders returns the names of the running nodes that have the address ip.
func (l *Live) Holders(ip netip.Addr) []string {
	if l.r.subjects != nil {
		l.r.subjects.standbys.KnowsHolder = true
	}
	return l.r.tank.Holders(ip)
}

// WhyHeld explains, in terms of Kubernetes objects, why the address ip is on the nodes that have it now.
func (l *Live) WhyHeld(ip netip.Addr) string { return l.r.explainer.explainHolders(ip).Text }

// Addresses resolves an address expression, such as svc/default/web, to its current IP addresses.
func (l *Live) Addresses(a lang.Address) ([]netip.Addr, error) { return l.r.resolver.addresses(a) }

// Denial evaluates the network policies in the Kubernetes API for the connection of probe p. The result describes
// whether they deny the connection. Denial sends no packets.
func (l *Live) Denial(p lang.Probe) (d explain.Denial, err error) {
	f, err := l.r.resolver.flow(p.From, p.To, p.Flow)
	if err != nil {
		return d, err
	}
	return l.r.explainer.denial(p.From, p.To, f), nil
}

// Report returns the backend's summary of the run so far.
func (l *Live) Report() Report { return l.r.tank.Report() }
