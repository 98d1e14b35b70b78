package format

import (
	"cmp"
	"slices"

	"towtank/internal/try/facts"
	"towtank/scenarios/lang"
)

// maxProbes limits how many probe steps Table.WithProbes adds to a scenario for the cells of the table.
const maxProbes = 10_000

// Scenario returns the text of a scenario in which the table's connections can be probed. The text is the scenario f,
// which built the cluster, followed by the steps in t.Setup.
func (t *Table) Scenario(f *lang.File) string { return string(t.withSetup(f).Format()) }

func (t *Table) withSetup(f *lang.File) *lang.File {
	g := *f
	g.Lines, g.Files = slices.Clone(f.Lines), slices.Concat(f.Files, t.view.Files)
	for _, s := range t.view.Setup {
		g.Lines = append(g.Lines, lang.Line{Step: s})
	}
	return &g
}

// WithProbes returns a scenario (a script for the simulator) that repeats the connections of the table. It consists of
// the scenario f, which built the cluster, the steps in t.Setup, and one "probe" step for each cell that has an example
// connection. A probe step sends that connection and expects the simulated result. A table that is too large to print
// as a matrix gets only one probe for each distinct result in a row.
//
// If forReport is true, a connection that fails for a reason other than a policy is expected to succeed instead, and
// the edges of the graph t.Map get probes too.
func (t *Table) WithProbes(f *lang.File, forReport bool) *lang.File {
	g := t.withSetup(f)
	g.Lines = append(g.Lines, t.probes(forReport)...)
	if forReport && t.Map != nil {
		g.Lines = append(g.Lines, t.Map.probes(g.Lines)...)
	}
	return g
}

// maxArrowProbes limits how many probe steps Table.WithProbes adds to a scenario for the edges of the Map, in addition
// to the steps for the table's cells.
const maxArrowProbes = 200

// probes returns a "probe" step of a scenario for each edge of the graph that has an example connection. The step
// repeats that connection. The parameter "lines" is the scenario so far, and probes that it already has are skipped.
// The result has at most maxArrowProbes steps, and starts with the edges that differ from an older cluster.
func (m *Map) probes(lines []lang.Line) (out []lang.Line) {
	has := map[string]bool{}
	for _, line := range lines {
		if probe, ok := line.Step.(lang.Probe); ok {
			probe.Expect = nil
			has[probe.String()] = true
		}
	}
	for _, changed := range []bool{true, false} {
		for _, e := range m.Edges {
			if e.Probe == nil || (e.Change != "") != changed || len(out) == maxArrowProbes {
				continue
			}
			step, err := lang.ParseStep("probe " + e.Probe.From + " -> " + e.Probe.To)
			if err != nil || has[step.String()] {
				continue
			}
			has[step.String()] = true
			probe := step.(lang.Probe)
			probe.Expect = &lang.Expect{Verdict: lang.Verdict(e.Probe.Verdict)}
			out = append(out, lang.Line{Step: probe})
		}
	}
	return out
}

func (t *Table) probes(forReport bool) (out []lang.Line) {
	large := t.matrix() == nil
	for i := range t.Rows {
		r := &t.Rows[i]
		probed := map[string]bool{}
		add := func(from string, c Cell) {
			if c.Probe == nil || (large && probed[c.shortText()]) || len(out) >= maxProbes {
				return
			}
			probed[c.shortText()] = true
			step, err := lang.ParseStep("probe " + cmp.Or(c.Probe.From, from) + " -> " + c.Probe.To)
			if err != nil {
				return // the Pod's namespace is a keyword of the scenario language
			}
			probe := step.(lang.Probe)
			line := lang.Line{}
			probe.Expect = &lang.Expect{Verdict: lang.Verdict(c.Probe.Verdict)}
			if forReport && c.Verdict == facts.Unreached {
				probe.Expect.Verdict = lang.OK
			}
			if c.Verdict == facts.Unreached || c.Verdict == facts.Blocked {
				line.Comment = "# " + t.Reasons[c.Reasons[0]-1]
			}
			line.Step = probe
			out = append(out, line)
		}
		if large {
			for _, g := range r.cells {
				add(t.Clients[g.clients.First()].address.String(), g.Cell)
			}
		} else {
			for k, client := range t.Clients {
				add(client.address.String(), r.at(k))
			}
		}
		clear(probed)
		add(t.Outside, r.Outside)
	}
	return out
}
