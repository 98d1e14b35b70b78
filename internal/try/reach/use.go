package reach

import (
	"cmp"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/plugin/seen"
	"towtank/internal/try/policy"
	"towtank/internal/try/recording"
)

// use is a connection that was used.
type use struct {
	seen.Count
	from, to *match // nil for an end that is no Pod
	// isProbe is set if it is taken to come from the kubelet, which no policy can block wherever the Pod runs.
	isProbe bool
	// byName is set if an outside host is reported by its domain name, and not by its address.
	byName bool
}

// shownName returns the domain name under which a use is reported, or "".
func (u *use) shownName() string {
	if !u.byName {
		return ""
	}
	return u.name()
}

// isDNS reports whether a use is a name lookup.
func (u *use) isDNS() bool { return u.Port == 53 || u.ServicePort == 53 }

func (u *use) port() policy.PortRange { return policy.Port(u.Port, corev1.Protocol(u.Protocol)) }

// target names the server of a use for people.
func (u *use) target() string {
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
	case u.Service == seen.APIService:
		return apiServerID
	case u.Server == seen.End{}:
		return service
	}
	return service + " (" + server + ")"
}

// verbFor returns the verb of the first expectation that is about a use, or allow if there is none.
func (r *replay) verbFor(u *use) verb {
	if e := r.expectationFor(u); e != nil {
		return e.verb
	}
	return allow
}

// checkUses checks the expectations. The lines of a network are dialled without a name, so it also replays the
// connections by name that a deny line covers.
func (r *replay) checkUses() {
	r.stillUsed = map[*expectation][]string{}
	for _, u := range r.uses {
		if u.name() == "" || r.verbFor(u) != deny {
			continue
		}
		e := r.expectationFor(u)
		if o, from := r.dialUse(u); from != nil && o.level() != absent && !o.meets(deny) {
			r.stillUsed[e] = union(r.stillUsed[e], fmt.Sprintf("the recorded connection %s -> %s at %s is %s.",
				u.Client, u.target(), u.Server.Address, o.sign()))
		}
	}
	r.check(nil)
}

// expectationFor returns the first expectation that is about a use, or nil.
func (r *replay) expectationFor(u *use) *expectation {
	isEnd := func(p pattern, e seen.End, m *match) bool {
		switch {
		case p.name == anything:
			return true
		case p.domain != "":
			return e.Name != "" && policy.DomainMatches(p.domain, e.Name)
		case m != nil:
			w := r.byName[m.name]
			return p.names(e.String()) || w != nil && p.isWorkload(w)
		case p.network.IsValid():
			return p.network.Contains(e.Address)
		case e.IsNode() && strings.HasPrefix(p.name, "node/"):
			return p.names(e.String())
		}
		return p.name == outsideID && e.Address.IsValid() && !r.isPodAddress(e.Address)
	}
	for _, e := range r.Expect.lines {
		isTarget := isEnd(e.to, u.Server, u.to) && e.to.hasPort(u.port())
		if u.Service == seen.APIService {
			isTarget = e.to.name == apiServerID || e.to.name == anything
		} else if strings.HasPrefix(e.to.name, servicePrefix) {
			isTarget = u.Service != "" && e.to.names(servicePrefix+u.Service) &&
				e.to.hasPort(policy.Port(u.ServicePort, corev1.Protocol(u.Protocol)))
			if alias := r.aliasNamed(u.name()); alias != nil {
				isTarget = e.to.isService(alias) && e.to.hasPort(u.port())
			}
		}
		if isTarget && isEnd(e.from, u.Client, u.from) {
			e.matchesSeen = e.verb != allow
			return e
		}
	}
	return nil
}
