package stepdeps

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Dependencies are the parts of a scenario that may be the reason why its last step should pass. A step counts as such
// a part unless it is known not to be one.
type Dependencies struct {
	// Witnesses are the indexes of the connections and faults among these parts. A test may have chosen its later steps
	// by what happened there, for example which Pod answered, so a smaller scenario must repeat that.
	Witnesses []int

	texts [groupCount][]string // the Change.text of each dependency, by group, in the scenario's order
}

// group is a set of dependencies. Each group but the first may be removed, though only as a whole.
type group int

const (
	required group = iota
	// The groups faults, policies and egresses matter for a stream that should lose few packets. Removing a whole group
	// cannot increase its loss. Removing only some steps can, for example if an agent is never started again.
	faults
	policies
	egresses
	groupCount
)

// KeptIn reports whether a smaller scenario, whose dependencies are given, still has all of d.
func (d *Dependencies) KeptIn(smaller *Dependencies) bool {
	for g := range groupCount {
		isRemoved := g != required && len(smaller.texts[g]) == 0
		if !isRemoved && !slices.Equal(d.texts[g], smaller.texts[g]) {
			return false
		}
	}
	return true
}

// OfLast returns the dependencies of the last step of f, whose lines must all be single steps.
func OfLast(f *lang.File) *Dependencies {
	s := newSearch(Read(f))
	for count := -1; count != len(s.needed); {
		count = len(s.needed)
		for i := range s.steps {
			s.visit(i)
		}
	}
	d := &Dependencies{}
	for i, step := range s.steps {
		changes := s.relevantChanges(i)
		for _, c := range changes {
			g := s.groupOf(step, c.Object)
			// A second settle in a row waits for nothing.
			if _, isSettle := step.Step.(lang.Settle); !isSettle || !endsWith(d.texts[g], c.text) {
				d.texts[g] = append(d.texts[g], c.text)
			}
		}
		isEarlier := i < len(s.steps)-1
		if len(changes) > 0 && isEarlier && !s.isAboutLoss && (step.IsTraffic() || step.IsFault()) {
			d.Witnesses = append(d.Witnesses, i)
		}
	}
	return d
}

func endsWith(list []string, text string) bool { return len(list) > 0 && list[len(list)-1] == text }

// search finds the objects that the last of its steps depends on. Only Pods, Services and connections can be
// irrelevant. All other objects may affect any connection or address.
type search struct {
	steps  []Step
	needed map[Object]bool
	// podLabels has all labels that a Pod ever has, for the Pods that the step "pod" creates.
	podLabels map[Object][]lang.KeyValue
	// client and target are the ends of the connection that the last step is about. They are zero for other steps.
	client, target lang.Address
	// isAboutLoss is set if the last step only limits how many packets a stream loses.
	isAboutLoss                          bool
	allPods, allServices, allConnections bool
}

func newSearch(steps []Step) *search {
	s := &search{steps: steps, needed: map[Object]bool{}, podLabels: map[Object][]lang.KeyValue{}}
	last := steps[len(steps)-1]
	for _, step := range steps {
		if pod, isPod := step.Step.(lang.Pod); isPod {
			key := step.Changes[0].Object
			s.podLabels[key] = append(s.podLabels[key], pod.Labels...)
		}
		for _, c := range step.Changes {
			if labels, created := s.podLabels[c.Object]; created {
				s.podLabels[c.Object] = append(labels, pairsUnder("labels", c.content)...)
			}
			// These name the addresses of Pods and Services, which change if an earlier one is removed.
			switch c.Object.Kind {
			case kube.KindIPPool:
				s.allPods = true
			case kube.KindEndpointSlice, kube.KindEndpoints:
				s.allServices = true
			}
		}
		opensLast := len(last.Changes) > 0 && slices.Contains(step.Mentions, last.Changes[0].Object)
		if from, to, ok := endsOf(step.Step); ok && opensLast {
			s.client, s.target = from, to
		}
	}
	if from, to, ok := endsOf(last.Step); ok {
		s.client, s.target = from, to
	}
	s.classify(last.Step)
	return s
}

// classify sets the fields that depend on the kind of the last step.
func (s *search) classify(last lang.Step) {
	switch last := last.(type) {
	case lang.StreamStop:
		e := last.Expect
		s.isAboutLoss = e != nil && e.Lost != nil && (e.Lost.AtMost || e.Lost.N == 0) &&
			*e == lang.StreamExpect{Lost: e.Lost}
	case lang.ExpectOwner:
		s.allServices = true
		return
	case lang.ExpectStatus:
		// A condition may say whether any Pod uses the Egress.
		isCondition := func(f lang.FieldMatch) bool { return strings.Contains(f.Path, "conditions") }
		if objectOf(last.Object).Kind == kube.KindEgress && !slices.ContainsFunc(last.Fields, isCondition) {
			s.allServices = true
			return
		}
	}
	if objectAt(s.target) == (Object{}) { // any Pod or Service may have this address or port
		s.allPods = true
		s.allServices = true
	}
	s.allConnections = s.target == lang.Address{}
}

// endsOf returns the client and the target of a step that opens a connection.
func endsOf(st lang.Step) (from, to lang.Address, ok bool) {
	switch st := st.(type) {
	case lang.Probe:
		return st.From, st.To.Address, true
	case lang.Open:
		return st.From, st.To.Address, true
	case lang.Stream:
		return st.From, st.To.Address, true
	case lang.Trace:
		return st.From, st.To.Address, true
	}
	return from, to, false
}

// visit adds the objects that the relevant parts of the i-th step need.
func (s *search) visit(i int) {
	step := s.steps[i]
	changes := s.relevantChanges(i)
	if len(changes) > 0 && len(step.Changes) <= 1 {
		for _, o := range step.Mentions {
			s.needed[o] = true
		}
	}
	for _, c := range changes {
		s.needed[c.Object] = true
		s.allPods = s.allPods || hasPodAddress(c.text)
		selector := pairsUnder("selector", c.content)
		for pod, labels := range s.podLabels {
			if slices.ContainsFunc(labels, func(l lang.KeyValue) bool { return slices.Contains(selector, l) }) {
				s.needed[pod] = true
			}
		}
	}
}

// relevantChanges returns the parts of the i-th step that the last step depends on, as far as is known yet. A step that
// changes no object has one such part, or none.
func (s *search) relevantChanges(i int) []Change {
	step := s.steps[i]
	whole := step.Changes
	if len(whole) == 0 {
		whole = []Change{{text: step.String()}}
	}
	isOfNeededConnection := len(step.Changes) > 0 && s.needed[step.Changes[0].Object]
	switch {
	case i == len(s.steps)-1:
		return append(slices.Clone(step.Changes), Change{text: step.String()})
	case step.onlyLooks():
		return nil
	case step.IsTraffic() && (s.allConnections || isOfNeededConnection || s.precedes(step)):
		return whole
	case step.IsTraffic():
		return nil
	}
	return slices.DeleteFunc(slices.Clone(whole), func(c Change) bool { return !s.isRelevant(c.Object) })
}

// precedes reports whether the traffic of step may decide where the last step's connection goes: by a flow that stays
// open, by session affinity, or by an answer of DNS.
func (s *search) precedes(step Step) bool {
	if lookup, isLookup := step.Step.(lang.Lookup); isLookup {
		return lookup.From == s.client
	}
	from, to, ok := endsOf(step.Step)
	hasSameTarget := s.allServices || objectAt(to) == objectAt(s.target) || to.Kind == lang.AddrIP
	return ok && !s.isAboutLoss && from == s.client && hasSameTarget
}

func (s *search) isRelevant(o Object) bool {
	_, isPlainPod := s.podLabels[o]
	switch {
	case s.needed[o]:
		return true
	case isPlainPod:
		return s.allPods
	case o.Kind == kube.KindService:
		return s.allServices || s.mayAffectOthers(o)
	}
	return true
}

// mayAffectOthers reports whether the Service may matter to a connection that does not name it: as the cluster's DNS,
// or because it competes for an address.
func (s *search) mayAffectOthers(svc Object) bool {
	competes := func(c Change) bool {
		spec, _ := c.content["spec"].(map[string]any)
		isPooled := spec["type"] == "LoadBalancer" && !s.isAboutLoss
		return c.Object == svc && (spec["externalIPs"] != nil || isPooled)
	}
	return svc.Namespace == "kube-system" ||
		slices.ContainsFunc(s.steps, func(step Step) bool { return slices.ContainsFunc(step.Changes, competes) })
}

// groupOf returns the group of the change that step makes to the object o.
func (s *search) groupOf(step Step, o Object) group {
	switch {
	case !s.isAboutLoss:
		return required
	case step.IsFault():
		return faults
	case o.Kind == kube.KindNetworkPolicy || o.Kind == kube.KindClusterNetworkPolicy:
		return policies
	case (o.Kind == kube.KindEgress || o.Kind == kube.KindExternalIPPool) && s.target.Kind != lang.AddrLB:
		return egresses
	}
	return required
}

// pairsUnder returns the entries with a string value of each map in tree that has the given key, at any depth.
func pairsUnder(key string, tree any) (pairs []lang.KeyValue) {
	switch tree := tree.(type) {
	case []any:
		for _, item := range tree {
			pairs = append(pairs, pairsUnder(key, item)...)
		}
	case map[string]any:
		entries, _ := tree[key].(map[string]any)
		for name, value := range entries {
			if text, isText := value.(string); isText {
				pairs = append(pairs, lang.KeyValue{Key: name, Value: text})
			}
		}
		for _, child := range tree {
			pairs = append(pairs, pairsUnder(key, child)...)
		}
	}
	return pairs
}

var (
	// podNetworks contain the Pod CIDRs that the simulator gives its nodes.
	podNetworks    = []netip.Prefix{netip.MustParsePrefix("10.10.0.0/15"), netip.MustParsePrefix("fd00:10::/32")}
	addressPattern = regexp.MustCompile(`(\d+(?:\.\d+){3}|[[:xdigit:]]+:[[:xdigit:]]*:[[:xdigit:]:]*)(/\d+)?`)
)

// hasPodAddress reports whether text has the address of a single Pod. Which Pod gets that address depends on all
// others.
func hasPodAddress(text string) bool {
	return slices.ContainsFunc(addressPattern.FindAllStringSubmatch(text, -1), func(match []string) bool {
		ip, err := netip.ParseAddr(match[1])
		isSingle := slices.Contains([]string{"", "/32", "/128"}, match[2])
		contains := func(network netip.Prefix) bool { return network.Contains(ip) }
		return err == nil && isSingle && slices.ContainsFunc(podNetworks, contains)
	})
}
