package format

import (
	"cmp"
	"fmt"
	"strings"

	"towtank/internal/try/facts"
	"towtank/internal/try/gate"
	"towtank/lib/escape"
)

// diagram is a Map prepared for Mermaid or DOT. Its nodes have generated identifiers, so that names from the input
// appear only in quoted labels.
type diagram struct {
	// namespaces lists the keys of groups in order. groups holds the nodes by namespace; the key "" is for nodes
	// without one.
	namespaces []string
	groups     map[string][]box
	edges      []link
}

type box struct {
	id, label string
	dashed    bool
}

type link struct {
	from, to, label, colour string
	dashed                  bool
}

func newDiagram(m *Map) *diagram {
	d := &diagram{groups: map[string][]box{}}
	ids := map[string]string{}
	add := func(name, namespace, label string, dashed bool) {
		if d.groups[namespace] == nil {
			d.namespaces = append(d.namespaces, namespace)
		}
		ids[name] = fmt.Sprint("n", len(ids))
		d.groups[namespace] = append(d.groups[namespace], box{ids[name], label, dashed})
	}
	for _, n := range m.Nodes {
		label := n.Name
		if n.Assumed {
			label += " (assumed)"
		}
		add(n.ID, n.Namespace, label, n.Assumed)
	}
	for _, e := range m.Edges {
		if ids[e.From] == "" { // every workload, of the cluster or of a namespace
			add(e.From, strings.TrimSuffix(strings.TrimSuffix(e.From, "*"), "/"), "every workload", true)
		}
		l := link{from: ids[e.From], to: ids[e.To], label: strings.Join(e.Ports, ", "),
			dashed: e.Verdict != facts.Reached}
		mark := cmp.Or(e.Change, map[facts.Verdict]string{facts.Unreached: "✗", facts.Unknown: "?"}[e.Verdict])
		l.label = strings.TrimSpace(mark + " " + l.label)
		switch {
		case e.Change == gate.Lost, e.Verdict == facts.Unreached:
			l.colour = "red"
		case e.Change == gate.Gained:
			l.colour = "green"
		}
		d.edges = append(d.edges, l)
	}
	return d
}

// Mermaid returns m as a Mermaid flowchart.
func Mermaid(m *Map) string {
	entities := strings.NewReplacer("#", "#35;", `"`, "#34;", "<", "#60;", ">", "#62;", "&", "#38;", "`", "#96;")
	quote := func(text string) string { return `"` + entities.Replace(escape.Line(text)) + `"` }
	var out strings.Builder
	d := newDiagram(m)
	out.WriteString("flowchart LR\n")
	for i, namespace := range d.namespaces {
		indent := "  "
		if namespace != "" {
			fmt.Fprintf(&out, "  subgraph g%d[%s]\n", i, quote(namespace))
			indent = "    "
		}
		for _, b := range d.groups[namespace] {
			fmt.Fprintf(&out, "%s%s[%s]%s\n", indent, b.id, quote(b.label),
				map[bool]string{true: ":::dashed"}[b.dashed])
		}
		if namespace != "" {
			out.WriteString("  end\n")
		}
	}
	for i, l := range d.edges {
		arrow := map[bool]string{false: "-->", true: "-.->"}[l.dashed]
		if l.label != "" {
			arrow += "|" + quote(l.label) + "|"
		}
		fmt.Fprintf(&out, "  %s %s %s\n", l.from, arrow, l.to)
		if l.colour != "" {
			fmt.Fprintf(&out, "  linkStyle %d stroke:%s\n", i, l.colour)
		}
	}
	out.WriteString("  classDef dashed stroke-dasharray: 4 4\n")
	return out.String()
}

// DOT returns m in the DOT language of Graphviz.
func DOT(m *Map) string {
	escaped := strings.NewReplacer(`\`, `\\`, `"`, `\"`)
	attributes := func(label, colour string, dashed bool) string {
		text := `label="` + escaped.Replace(escape.Line(label)) + `"`
		if colour != "" {
			text += " color=" + colour + " fontcolor=" + colour
		}
		return text + map[bool]string{true: " style=dashed"}[dashed]
	}
	var out strings.Builder
	d := newDiagram(m)
	out.WriteString("digraph connections {\n  rankdir=LR\n  node [shape=box]\n")
	for i, namespace := range d.namespaces {
		indent := "  "
		if namespace != "" {
			fmt.Fprintf(&out, "  subgraph cluster_%d {\n    %s\n", i, attributes(namespace, "", false))
			indent = "    "
		}
		for _, b := range d.groups[namespace] {
			fmt.Fprintf(&out, "%s%s [%s]\n", indent, b.id, attributes(b.label, "", b.dashed))
		}
		if namespace != "" {
			out.WriteString("  }\n")
		}
	}
	for _, l := range d.edges {
		fmt.Fprintf(&out, "  %s -> %s [%s]\n", l.from, l.to, attributes(l.label, l.colour, l.dashed))
	}
	out.WriteString("}\n")
	return out.String()
}
