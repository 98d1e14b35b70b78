package reach

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/try/plan"
	"towtank/sim/dns"
)

// hostNeed is an outside host that a workload is configured to dial.
type hostNeed struct {
	plan.Need
	of *workload
}

// hostNeeds returns the hosts of the workloads that have rules with domain names. Of other workloads nothing can be
// said, because the addresses of the hosts are not known.
func (c *cluster) hostNeeds() (out []hostNeed) {
	of := map[string]*workload{}
	for _, x := range c.index.toDomains {
		for i := range x.subjects.all() {
			if p := c.everyPod[i]; p.of.rank() == 0 && len(p.of.clients) > 0 {
				of[p.object()], of["Pod "+p.name] = p.of, p.of
			}
		}
	}
	for _, need := range c.Plan.Hosts {
		if w := of[need.Of]; w != nil && c.isOutsideName(need.Host) {
			out = append(out, hostNeed{need, w})
		}
	}
	for _, need := range c.Plan.Needs {
		if of[need.Of] == nil {
			continue
		}
		if svc := c.serviceNamed(need.Service + "." + need.Namespace); c.isAlias(svc) {
			need.Host = c.fullName(svc)
			out = append(out, hostNeed{need, of[need.Of]})
		}
	}
	return out
}

// warnOfNames warns where rules with domain names do not allow what they seem to.
func (c *cluster) warnOfNames() {
	if c.Plan == nil || len(c.index.toDomains) == 0 {
		return
	}
	c.warnOfHosts()
	c.warnOfEntries()
	c.warnOfAnswers()
}

// warnOfHosts warns where a container is configured to dial an outside host, and policies block that.
func (c *cluster) warnOfHosts() {
	for _, need := range c.hostNeeds() {
		var blocking []string
		open := false
		for _, l := range c.lines {
			if l.domain == nil || l.domain.entry != need.Host ||
				need.Port != 0 && !l.port.Has(uint16(need.Port), corev1.ProtocolTCP) {
				continue
			}
			if need.Port != 0 {
				l.needing.add(need.of.client.index)
			}
			o := l.of(need.of.client)
			// Without a port, any port that a rule has for the name will do.
			open = open || o.verdict() != Blocked && l.domainHeading() != ""
			for _, why := range o.why(need.of.client) {
				blocking = union(blocking, why.policies...)
			}
		}
		if open || len(blocking) == 0 {
			continue
		}
		dialled := need.Host
		if need.Port != 0 {
			dialled += fmt.Sprint(":", need.Port)
		}
		c.warn(need.Of, need.Field, "%s is configured to dial %s (%s), which is blocked by %s", need.of.id, dialled,
			need.Source, strings.Join(blocking, " and "))
	}
}

// warnOfEntries warns of entries of domainNames that are not in the queries of clients.
func (c *cluster) warnOfEntries() {
	unnamed := slices.DeleteFunc(c.aliases(),
		func(svc *corev1.Service) bool { return !c.allowedName(c.fullName(svc)).empty() })
	for _, x := range c.index.toDomains {
		field := fmt.Sprintf("spec.egress[%d]", x.Index)
		warn := func(format string, a ...any) {
			c.warn(x.Policy.ID, field, "%s: %s: %s", x.Policy.ID, field, fmt.Sprintf(format, a...))
		}
		for _, entry := range x.Domains {
			if !isDomain(entry) {
				warn("%.80s is not a domain name, and is not tested. To allow an address, use networks", entry)
			} else if svc := c.serviceNamed(strings.TrimSuffix(entry, ".svc")); svc != nil {
				warn("%s does not match Service %s, for which clients look up %s", entry, key(svc), c.fullName(svc))
			}
		}
		for _, svc := range unnamed {
			if target := dns.Key(svc.Spec.ExternalName); x.HasDomain(target) && c.tried(svc.Namespace) {
				warn("the rule allows %s, but not its alias, Service %s. For clients of the Service, add %s", target,
					key(svc), c.fullName(svc))
			}
		}
	}
}

// warnOfAnswers warns of the workloads whose rules with domain names may get no answer from a trusted resolver.
func (c *cluster) warnOfAnswers() {
	if c.dns == nil {
		return
	}
	affected := map[string][]string{}
	var onlyUDP []string
	for _, w := range c.dialling {
		p := w.clients[0]
		if w.rank() > 0 || !c.hasNameRules(p) {
			continue
		}
		if why := c.untrusted(p); why != nil {
			affected[why.text()] = append(affected[why.text()], w.id)
		}
		if c.query(p).passed && c.tcpIsBlocked(p) {
			onlyUDP = append(onlyUDP, w.id)
		}
		pinned, _ := ofPod(c.Plan.HostAliases, p)
		for _, host := range sorted(pinned) {
			if c.allowedName(host).has(p.index) {
				c.warn(w.id, "", "%s has %s in its hostAliases, so it does not look up the name, and rules with "+
					"domainNames do not allow it. Allow %s with networks", w.id, host, pinned[host][0])
			}
		}
	}
	if onlyUDP != nil {
		c.warn("", "", "policies allow DNS only over UDP for %s, so names with long answers do not resolve. Allow "+
			"TCP port 53 too", some(onlyUDP))
	}
	if c.dns.cutOff != nil {
		c.warn("", "", "rules with domainNames may allow nothing. %s", c.dns.cutOff.text())
	}
	for _, text := range sorted(affected) {
		c.warn("", "", "rules with domainNames may allow nothing for %s. %s", some(affected[text]), text)
	}
}
