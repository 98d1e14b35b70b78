package scenarios

import (
	"net/netip"
	"slices"

	"towtank/scenarios/lang"
	"towtank/scenarios/reason"
	"towtank/sim/kube"
)

// Do does one more step, as if the file had it in this line, and tells the observer of the run. The manifests are those
// that the step may name. The error says that it cannot be done as it is written, or that the tank has failed.
func (l *Live) Do(line lang.Line, manifests ...lang.Manifest) error {
	f := &lang.File{Name: l.r.file.Name, Lines: []lang.Line{line}, Files: slices.Concat(l.r.file.Files, manifests)}
	in := f.Instance(0)
	l.r.line = line.Number
	return l.r.runInstance(l.r.steps, &in)
}

// API runs f alone with the Kubernetes API.
func (l *Live) API(f func(*kube.Cluster)) { l.r.tank.API(f) }

// End does what the end of a file does, and tells the observer what is left over.
func (l *Live) End() error { return l.r.end() }

// Machines returns the nodes and the external hosts.
func (l *Live) Machines() []Machine { return slices.Concat(l.r.tank.Nodes(), l.r.tank.Externals()) }

// Holders returns the nodes that are up and have an address.
func (l *Live) Holders(ip netip.Addr) []string { return l.r.tank.Holders(ip) }

// WhyHeld explains the result of Holders in terms of Kubernetes objects.
func (l *Live) WhyHeld(ip netip.Addr) string { return l.r.explainHolders(ip) }

// Addresses returns what an address of the language stands for at this moment.
func (l *Live) Addresses(a lang.Address) ([]netip.Addr, error) { return l.r.addresses(a) }

// Denial returns what the policies in the API say about the connection of a probe. It sends nothing.
func (l *Live) Denial(p lang.Probe) (d reason.Denial, err error) {
	f, err := l.r.flow(p.From, p.To, p.Flow)
	if err != nil {
		return d, err
	}
	x := l.r.connectionOf(p.From, p.To, f, nil)
	l.API(func(k *kube.Cluster) {
		d = reason.Cluster{Objects: k, NetworkPolicy: l.r.fileOpts.NetworkPolicy}.Denial(x, l.r.domains.received.Maybe)
	})
	return d, nil
}

// Report returns what the tank says of its run so far.
func (l *Live) Report() Report { return l.r.tank.Report() }
