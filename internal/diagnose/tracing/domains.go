package tracing

import (
	"fmt"
	"net/netip"
	"slices"

	"towtank/agent/config"
	"towtank/internal/try/paths"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/netpol"
)

// isDomain reports whether name is the DNS name of a host outside the cluster. If the simulated cluster was built from
// a scenario file (a script for the simulator), isDomain accepts only the names that the file's "dns" steps define.
func (x *preparation) isDomain(name string) bool {
	if x.plan != nil {
		return paths.IsOutsideName(x.live, x.plan, name)
	}
	from, _ := lang.ParseAddress(x.From)
	to := lang.Target{Address: lang.Address{Kind: lang.AddrExternal, Name: dns.Key(name)}}
	f, err := x.live.Flow(lang.Probe{From: from, To: to})
	return err == nil && f.To.IsValid()
}

// client returns the Pod that opens the connection, or nil if the client is not a Pod or does not exist.
func (x *preparation) client() *sim.Source {
	if from := x.probe.From; from.Kind == lang.AddrPod {
		source, _ := x.world.PodSource(from.Namespace + "/" + from.Name) // the trace reports a missing Pod
		return source
	}
	return nil
}

// storedDNSAnswers returns the DNS answers that the given client Pod received in the real cluster, as far as the agent
// on its node remembers them. Agents remember answers in order to enforce policy rules with domainNames.
func (x *preparation) storedDNSAnswers(client *sim.Source) []plan.DNSAnswer {
	own := x.plan.Workload("Pod " + client.Pod).Addresses
	return slices.DeleteFunc(slices.Clone(x.plan.Real.Answers),
		func(a plan.DNSAnswer) bool { return !slices.Contains(own, a.Client) })
}

// lookUpTarget simulates the DNS lookups that the client makes before it opens the traced connection.
//
// If the target is a domain name, the client looks that name up. If the target is an address that the real client Pod
// received from DNS, the simulated Pod repeats those lookups, so that policy rules with domainNames match as they do in
// the real cluster.
func (x *preparation) lookUpTarget() error {
	client := x.client()
	switch {
	case x.domain != "":
		return x.targetDomain(client)
	case client == nil:
		return nil
	}
	f, err := x.live.Flow(x.probe)
	if err != nil {
		return nil // the trace reports it
	}
	found := false
	for _, a := range x.storedDNSAnswers(client) {
		if a.Server != f.To {
			continue
		}
		found = true
		x.note("%s has received %s for %s, according to its node.", client.Pod, a.Server, a.Name)
		l, err := x.lookUpDomain(client, a.Name, a.Server, a.Server.Is6())
		if err != nil {
			return err
		}
		if l.Failed || l.Server == "" {
			x.Unknown = fmt.Sprintf("the answer for %s cannot be repeated in the simulation", a.Name)
		}
	}
	policies := netpol.Read(x.world.Kube)
	if !found && x.probe.To.Kind == lang.AddrIP && x.isOutside(f.To) && policies != nil &&
		len(policies.Domains(netpol.End{Pod: client.Pod})) > 0 {
		x.note("%s is assumed not to have received %s from DNS. To test its rules with domainNames, trace the name.",
			client.Pod, f.To)
	}
	return nil
}

func (x *preparation) lookUpDomain(client *sim.Source, name string, answer netip.Addr, v6 bool) (paths.Lookup, error) {
	l, err := paths.LookUp(x.live, x.plan, client.Pod, name, answer, v6)
	x.Setup = append(x.Setup, l.Setup...)
	x.Files = append(x.Files, l.Files...)
	if l.Unknown != "" {
		x.Unknown = l.Unknown
	}
	for _, text := range l.Notes {
		x.note("Assumed: %s.", text)
	}
	return l, err
}

// targetDomain makes the simulated client look up the domain name x.domain, and sets the target of the trace to the
// resulting address. If the lookup fails, it sets the target to the DNS Service instead, so that the trace shows what
// happens to the query. The parameter client is nil if the client is not a Pod.
func (x *preparation) targetDomain(client *sim.Source) error {
	if client == nil {
		client = &sim.Source{}
	}
	v6 := x.probe.Flow.Family == "v6" || !x.world.Options().V4
	var real netip.Addr
	for _, a := range x.storedDNSAnswers(client) {
		if a.Name == x.domain && a.Server.Is6() == v6 && !real.IsValid() {
			real = a.Server
		}
	}
	l, err := x.lookUpDomain(client, x.domain, real, v6)
	switch {
	case err != nil:
		return err
	case !l.Address.IsValid():
		return fmt.Errorf("the cluster does not have the IP family in which to dial %s", x.domain)
	case l.Failed:
		x.note("%s cannot look up %s, so this is the trace of its DNS query.", client.Pod, x.domain)
		x.To = fmt.Sprintf("svc/%s:%d/%s", l.Server, dns.Port, lang.ProtoUDP)
		x.Options = nil
		x.probe.To, err = lang.ParseTarget(x.To)
		x.probe.Flow = lang.FlowOptions{SPort: FirstPort}
		return err
	case l.Pinned:
		x.note("%s has the address %s for %s in its hostAliases, and does not look it up.", client.Pod, l.Address,
			x.domain)
	case real.IsValid():
		x.note("%s has received %s for %s, according to its node.", client.Pod, real, x.domain)
	default:
		x.lookup = l
		x.note("%s has the made-up address %s.", x.domain, l.Address)
	}
	x.probe.To.Address = lang.Address{Kind: lang.AddrIP, IP: l.Address}
	if l.Server != config.DefaultResolver { // given a name, the trace step would query the default resolver
		x.To = x.probe.To.String()
	}
	return nil
}
