package replay

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/expect"
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/gate"
	"towtank/internal/try/model"
	"towtank/internal/try/names"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
	"towtank/lib/lists"
	"towtank/sim/dns"
)

// recordedConnection is a connection that was recorded in a real cluster, with its client and server matched to
// simulated workloads.
type recordedConnection struct {
	flowrecord.Count
	from, to *workloadMatch // nil for an end that is not a Pod
	// isKubeletProbe is set if the client is assumed to be the kubelet, which no policy can block wherever the Pod
	// runs.
	isKubeletProbe bool
	// reportByName is set if an outside host is reported by its domain name, and not by its address.
	reportByName bool
}

// shownName returns the server's domain name, for use in the output. It returns "" if the server has no domain name, or
// if servers are reported by address (u.reportByName is false).
func (u *recordedConnection) shownName() string {
	if !u.reportByName {
		return ""
	}
	return u.domainName()
}

// isDNS reports whether the connection goes to port 53 of a server or of a Service.
func (u *recordedConnection) isDNS() bool { return u.Port == 53 || u.ServicePort == 53 }

func (u *recordedConnection) port() policy.PortRange {
	return policy.Port(u.Port, corev1.Protocol(u.Protocol))
}

// targetName formats the server of the connection for output, as in "svc/shop/db:80 (shop/db:8080)".
func (u *recordedConnection) targetName() string {
	port := u.port().Short()
	if !recording.HasPorts(u.Protocol) {
		return cmp.Or(u.shownName(), u.Server.String()) + " (" + u.Protocol + ")"
	}
	server := u.Server.String() + ":" + port
	if !u.Server.IsPod() && !u.Server.IsNode() && u.Server.Address.Is6() {
		server = "[" + u.Server.String() + "]:" + port
	}
	if u.shownName() != "" {
		server = u.shownName() + ":" + port
	}
	service := "svc/" + u.Service
	if u.ServicePort != 0 {
		service += ":" + policy.Port(u.ServicePort, corev1.Protocol(u.Protocol)).Short()
	}
	switch {
	case u.Service == "":
		return server
	case u.Service == flowrecord.APIService:
		return model.APIServerID
	case u.Server == flowrecord.End{}:
		return service
	}
	return service + " (" + server + ")"
}

// verbFor returns what the user's expectations file demands for the recorded connection u. The result is expect.Deny or
// expect.Ignore if the first matching expectation is a "deny" or an "ignore". Otherwise, even if no expectation
// matches, it is expect.Allow: the connection must keep working.
func (r *replayer) verbFor(u *recordedConnection) expect.Verb {
	if e := r.expectationFor(u); e != nil && e.Verb.AcceptsLoss() {
		return e.Verb
	}
	return expect.Allow
}

// checkExpectations checks the simulated cluster against the user's expectations file, and returns the violations and
// warnings. gate.Check does most of this, but does not know the recorded addresses of domain names. So
// checkExpectations first replays each recorded connection to a domain name that matches a "deny" expectation. If such
// a connection may still work, that is a violation too.
func (r *replayer) checkExpectations() ([]gate.Violation, []finding.Finding) {
	for _, u := range r.connections {
		if u.domainName() == "" || r.verbFor(u) != expect.Deny {
			continue
		}
		e := r.expectationFor(u)
		if o, from := r.dialRecorded(u); from != nil && o.Level() != facts.Absent && !o.IsClosed() {
			r.recorded.StillUsed[e] = lists.Union(r.recorded.StillUsed[e],
				fmt.Sprintf("the recorded connection %s -> %s at %s is %s.",
					u.Client, u.targetName(), u.Server.Address, o.Sign()))
		}
	}
	return gate.Check(r.Expect, r.Facts, nil, r.recorded)
}

// expectationFor returns the first entry of the user's expectations file that matches the recorded connection u, or
// nil. As a side effect, it sets r.recorded.Matched for that entry: to true for a "deny" or an "ignore", and otherwise
// to false.
func (r *replayer) expectationFor(u *recordedConnection) *expect.Expectation {
	isEnd := func(p expect.Pattern, e flowrecord.End, m *workloadMatch) bool {
		switch {
		case p.Name == model.Anything:
			return true
		case p.Domain != "":
			return e.Name != "" && policy.DomainMatches(p.Domain, e.Name)
		case m != nil:
			w := r.workloadsByName[m.name]
			return p.MatchesName(e.String()) || (w != nil && p.MatchesWorkload(w))
		case p.Network.IsValid():
			return p.Network.Contains(e.Address)
		case e.IsNode() && strings.HasPrefix(p.Name, "node/"):
			return p.MatchesName(e.String())
		}
		return p.Name == model.OutsideID && e.Address.IsValid() && !r.isPodAddress(e.Address)
	}
	for _, e := range r.Expect.Lines {
		isTarget := isEnd(e.To, u.Server, u.to) && e.To.HasPort(u.port())
		if u.Service == flowrecord.APIService {
			isTarget = e.To.Name == model.APIServerID || e.To.Name == model.Anything
		} else if strings.HasPrefix(e.To.Name, model.ServicePrefix) {
			isTarget = u.Service != "" && e.To.MatchesName(model.ServicePrefix+u.Service) &&
				e.To.HasPort(policy.Port(u.ServicePort, corev1.Protocol(u.Protocol)))
			if alias := r.Zones.AliasNamed(u.domainName()); alias != nil {
				isTarget = e.To.MatchesService(alias) && e.To.HasPort(u.port())
			}
		}
		if isTarget && isEnd(e.From, u.Client, u.from) {
			r.recorded.Matched[e] = e.Verb.AcceptsLoss()
			return e
		}
	}
	return nil
}

// domainName returns the domain name by which the client reached an outside host. It returns "" if the server is a Pod
// or a node, or if no valid name was recorded.
func (u *recordedConnection) domainName() string {
	name := dns.Key(u.Server.Name)
	if u.to != nil || u.Server.IsNode() || !names.IsDomain(name) || name[0] == '*' {
		return ""
	}
	return name
}

// portOf returns the port of the Service svc that the recorded connection used, or nil if svc has no such port. If the
// recording lacks the Service's port number, portOf infers it: it takes the Service port whose target is the recorded
// server port, or the Service's only port.
func (u *recordedConnection) portOf(svc *facts.Service) *facts.ServicePort {
	for _, sp := range svc.Ports {
		leads := slices.ContainsFunc(sp.Backends(), func(b facts.Backend) bool { return b.Port == u.port() })
		isInferred := u.ServicePort == 0 && (leads || len(svc.Ports) == 1)
		if string(sp.Port.Protocol) == u.Protocol && (uint16(sp.Port.Port) == u.ServicePort || isInferred) {
			return sp
		}
	}
	return nil
}
