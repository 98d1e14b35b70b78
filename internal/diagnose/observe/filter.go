package observe

import (
	"slices"
	"strings"

	"towtank/agent/observe/flowrecord"
)

// Filter selects connections. Its zero value selects all.
type Filter struct {
	// Namespace is the namespace of Pod or Service. If both are empty, it selects the connections whose client, server
	// or Service is in this namespace.
	Namespace string
	// Pod is the name of a Pod or of its workload, as either client or server. Service is the name of a Service, and
	// takes precedence over Pod.
	Pod, Service string
	Verdicts     []flowrecord.Verdict
}

// Selects reports whether the filter matches the edge e, which stands for the connections that have the same client,
// server, port and verdict.
func (f *Filter) Selects(e *flowrecord.Edge) bool {
	if len(f.Verdicts) > 0 && !slices.Contains(f.Verdicts, e.Verdict) {
		return false
	}
	in := func(namespace string) bool { return f.Namespace == "" || namespace == f.Namespace }
	namespace, service, _ := strings.Cut(e.Service, "/")
	switch {
	case f.Service != "":
		return in(namespace) && service == f.Service
	case f.Pod != "":
		is := func(x flowrecord.End) bool { return in(x.Namespace) && (x.Pod == f.Pod || x.Workload == f.Pod) }
		return is(e.Client) || is(e.Server)
	}
	return in(e.Client.Namespace) || in(e.Server.Namespace) || in(namespace)
}

// String returns the filter as the arguments of towtank observe. It is empty for the zero value.
func (f *Filter) String() string {
	var words []string
	if f.Namespace != "" {
		words = append(words, "-n", f.Namespace)
	}
	if f.Service != "" {
		words = append(words, "svc/"+f.Service)
	} else if f.Pod != "" {
		words = append(words, f.Pod)
	}
	for _, v := range f.Verdicts {
		words = append(words, "--verdict", string(v))
	}
	return strings.Join(words, " ")
}
