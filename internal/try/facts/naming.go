package facts

import (
	"cmp"
	"slices"
	"strings"

	"towtank/internal/try/bitset"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

// Detail returns the suffix that follows the target's name in the output to identify its network and port, such as " at
// 10.0.0.0/8 on 443/tcp".
func (l *Line) Detail() (text string) {
	if l.Region != nil && l.Region.Network.Bits() > 0 {
		text = " at " + l.Region.String()
	} else if l.Region != nil && l.Region.Addr.Is6() {
		text = " by IPv6"
	}
	switch {
	case l.Kind == ToService:
	case l.Port.Protocol != "":
		text += " on " + l.Port.String()
	case l.Region != nil && len(l.Region.Ports) > 0, l.IsRest, l.Undeclared:
		text += " on other ports"
	}
	return text
}

// ClientGroup is a compact description of a set of clients, for output.
type ClientGroup struct {
	// All is set if the set has every workload of the input. If All is not set, Namespaces lists the namespaces whose
	// workloads are all in the set. In both cases the set may lack the target workload itself. Others are the clients
	// that All and Namespaces do not cover.
	All        bool
	Namespaces []string
	Others     []*model.Client
}

// maxListedWorkloads is the largest number of client workloads that the output lists by name although they make up a
// whole namespace or cluster. A larger set is shortened to a phrase such as "every workload in shop".
const maxListedWorkloads = 2

// GroupOf returns a compact description of the given clients, which are indexes into c.Clients. If they include all
// workloads of the manifests or of a namespace, the result says so instead of listing them. It does that only if there
// are more than maxListedWorkloads of them.
//
// The argument "target" is the workload that the clients connect to, and may be nil. "All workloads" applies even if
// that one workload is missing from the clients.
func (c *Facts) GroupOf(clients bitset.Set, target *model.Client) (out ClientGroup) {
	with := clients
	if target != nil {
		with = clients.Or(bitset.Of(target.Index))
	}
	covers := func(s bitset.Set) bool { return with.Contains(s) && s.And(clients).Len() > maxListedWorkloads }
	out.All = covers(c.Given)
	if out.All {
		clients = clients.Without(c.Given)
	}
	for _, namespace := range c.NamespaceOrder {
		if members := c.InNamespace[namespace]; !out.All && covers(members) {
			out.Namespaces, clients = append(out.Namespaces, namespace), clients.Without(members)
		}
	}
	for i := range clients.All() {
		out.Others = append(out.Others, c.Clients[i])
	}
	return out
}

// ShortName returns "namespace/name" without its namespace, if the reader can infer the namespace. Otherwise it returns
// the name unchanged. The reader can infer the namespace of the tested client workloads if they all share one, and
// otherwise the namespace in the argument.
func (c *Facts) ShortName(name, namespace string) string {
	if len(c.NamespaceOrder) == 1 {
		namespace = c.NamespaceOrder[0]
	}
	return strings.TrimPrefix(name, namespace+"/")
}

// Names returns display names for the given clients, which connect to the target of l. The workloads of a whole
// namespace, or all workloads, are shortened to one phrase, such as "every workload in shop".
//
// If the result has both "every workload" and "Pods of other namespaces", it omits the Pods that Towtank has added to
// the simulation, because naming them would tell nothing new.
func (c *Facts) Names(clients bitset.Set, l *Line) (out []string) {
	if clients.Empty() {
		return nil
	}
	self := l.Self()
	namespace := ""
	other := ""
	if l.Workload != nil {
		namespace = l.Workload.Pods[0].Namespace
	}
	if l.Of(self) != nil && !clients.Has(self.Index) {
		other = "other "
	}
	group := c.GroupOf(clients, self)
	if group.All {
		out = append(out, "every "+other+"workload")
	}
	for _, name := range group.Namespaces {
		if name == namespace {
			out = append(out, "every "+other+"workload in "+name)
		} else {
			out = append(out, "every workload in "+name)
		}
	}
	// Assumed Pods that get through only because any Pod does are not worth naming.
	open := slices.ContainsFunc(group.Others, func(from *model.Client) bool {
		return from.Workload.IsOtherNamespacePod()
	})
	for _, from := range group.Others {
		switch {
		case from.Workload.IsOtherNamespacePod():
			out = append(out, "Pods of other namespaces")
		case from.Kind == model.FromAssumed && open && group.All:
		case from == self:
			out = append(out, "its own replicas")
		case from.Kind == model.FromWorkload, from.Kind == model.FromElsewhere:
			out = append(out, c.ShortName(from.ID, namespace))
		case from.Kind == model.FromOutside && l.Kind == ToRoute:
			out = append(out, "its controller")
		case from.Kind == model.FromOutside:
			out = append(out, "outside")
		default:
			out = append(out, from.Title)
		}
	}
	return out
}

// Heading returns the label of the target's row in the result table.
func (l *Line) Heading() string {
	switch w := l.Workload; {
	case l.Domain != nil:
		return l.DomainHeading()
	case w == nil:
		return l.Target
	case w.Assumed != nil:
		return w.Assumed.Heading()
	default:
		return cmp.Or(append(slices.Clip(w.Clients), w.Pods[0])...).Key
	}
}

// DomainHeading returns the row label in the result table for l, whose target must be a domain name. The label is:
//   - the name alone, if the name gets one row for all ports (l.Domain.AnyPort);
//   - the name and the port, as in "example.com:443/tcp", if the input mentions them together (l.Domain.Named);
//   - "" in all other cases, so that l gets no row.
func (l *Line) DomainHeading() string {
	isNamed := func(p policy.PortRange) bool { return p.Has(l.Port.First, l.Port.Protocol) }
	switch d := l.Domain; {
	case d.AnyPort:
		return d.Entry
	case slices.ContainsFunc(d.Named, isNamed):
		return d.Entry + ":" + l.Port.String()
	}
	return ""
}

// PatternName returns the name by which a file of expectations refers to the Line's target, such as "ingress/shop/web".
// The target must be a route or a webhook.
func (l *Line) PatternName() string {
	if l.Kind == ToWebhook {
		return model.WebhookPrefix + l.Name[strings.LastIndexByte(l.Name, '/')+1:]
	}
	kind, _, _ := strings.Cut(l.Object, " ")
	return strings.ToLower(kind) + "/" + l.Name
}

// IsShown reports whether the Line has a row in the result table.
func (l *Line) IsShown() bool { return !l.Undeclared && !l.IsElsewhere() && l.Heading() != "" }
