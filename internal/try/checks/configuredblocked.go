package checks

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/internal/try/policy"
)

var configuredBlocked = &Check{
	ID:     "configured-connection-blocked",
	Level:  finding.Warning,
	Doc:    "A container is configured to connect to a Service or to an outside host, and a policy blocks that.",
	Remedy: "Allow the connection, or remove the setting.",
	Run: func(p *Pass) {
		for _, n := range p.Needs {
			var blocking []string
			open := false
			for _, l := range n.Lines {
				if o := l.Of(n.From.Client); o.Verdict() == facts.Blocked {
					blocking = lists.Union(blocking, facts.Blockers(o.Why(n.From.Client))...)
				} else if n.To != nil {
					open = open || o != nil && n.Port == 0 // any of its ports will do
				} else {
					open = open || l.DomainHeading() != ""
				}
			}
			if n.To != nil && len(n.Lines) > 0 && n.Lines[0].Of(n.From.Client).IsEmpty() {
				blocking, open = blockingUnseen(p, n.From.Clients[0], n.To), false
			}
			if open || len(blocking) == 0 {
				continue
			}
			by := "which is blocked by " + strings.Join(blocking, " and ")
			if n.To != nil && len(blocking) == 1 {
				by = "which " + blocking[0] + " blocks"
			}
			p.Report(n.Of, n.Field, dialled(n), "%s is configured to dial %s (%s), %s", n.From.ID, dialled(n), n.Source,
				by)
		}
	},
}

// blockingUnseen returns the policies that keep a client from the Pods of a Service that the input lacks. These Pods
// have the labels of the Service's selector, and may have any others. It returns nil if the client may be admitted.
func blockingUnseen(p *Pass, from *model.Pod, svc *facts.Service) (ids []string) {
	if from.View == nil || len(p.Plan.Foreign) > 0 || len(svc.Spec.Selector) == 0 {
		return nil
	}
	known, client := labels.Set(svc.Spec.Selector), p.Real(model.End{Addr: from.Addresses[0], Pod: from})
	isOpen := func(r labels.Requirement) bool { return !known.Has(r.Key()) }
	excludes := func(r labels.Requirement) bool { return !isOpen(r) && !r.Matches(known) }
	admits := func(r *policy.Rule) bool { return r.Action == policy.Allow && r.Matches(client) != policy.No }
	for _, q := range p.Enforced {
		switch needs, _ := q.Subject.Pods.Requirements(); {
		case !q.Subject.InNamespace(svc.Namespace, p.Namespaces[svc.Namespace]), slices.ContainsFunc(needs, excludes):
		case slices.ContainsFunc(q.Rules[policy.Ingress], admits):
			return nil
		case q.Tier == policy.Namespaced && q.Restricts[policy.Ingress] && !slices.ContainsFunc(needs, isOpen):
			ids = append(ids, q.ID)
		}
	}
	return ids
}
