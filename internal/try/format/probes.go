package format

import (
	"cmp"
	"slices"

	"towtank/internal/try/facts"
	"towtank/scenarios/lang"
)

// maxProbes is how many cells become probes at most.
const maxProbes = 10_000

// Scenario returns the text of the file that built the cluster, and after it what the probes of the cells need.
func (t *Table) Scenario(f *lang.File) string { return string(t.withSetup(f).Format()) }

func (t *Table) withSetup(f *lang.File) *lang.File {
	g := *f
	g.Lines, g.Files = slices.Clone(f.Lines), slices.Concat(f.Files, t.view.Files)
	for _, s := range t.view.Setup {
		g.Lines = append(g.Lines, lang.Line{Step: s})
	}
	return &g
}

// WithProbes returns the file that built the cluster, followed by a probe for each cell, or in a large table for each
// that differs in its row. The probes expect what was found. With wish, those that fail expect an answer,
// and the arrows of the map get probes too: that is the scenario of a report.
func (t *Table) WithProbes(f *lang.File, forReport bool) *lang.File {
	g := t.withSetup(f)
	g.Lines = append(g.Lines, t.probes(forReport)...)
	if forReport && t.Map != nil {
		g.Lines = append(g.Lines, t.Map.probes(g.Lines)...)
	}
	return g
}

// maxArrowProbes is for how many arrows of the map a report has a packet at most, besides those of the table.
const maxArrowProbes = 200

// probes returns the probes of the edges that some lines do not have yet. Those of changes come first.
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
				return // a Pod whose namespace is a word of the language
			}
			probe := step.(lang.Probe)
			line := lang.Line{}
			probe.Expect = (&lang.Expect{Verdict: lang.Verdict(c.Probe.Verdict)})
			if forReport &&
				c.Verdict == facts.Unreached {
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
