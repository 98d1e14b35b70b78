package session

import (
	"encoding/json"

	"towtank/internal/try/format"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
)

// table computes which clients reach which targets in the cluster that the request's manifests describe. It returns a
// scenario that builds this cluster, and the reachability table as JSON.
func (s *Session) table(q Request) (scenario string, data json.RawMessage, err error) {
	p, err := plan.New("", lang.Manifest{Name: "manifests", Data: []byte(q.Source)})
	if err != nil {
		return "", nil, err
	}
	t, err := s.buildTable(p, q)
	if err != nil {
		return "", nil, err
	}
	data, err = json.Marshal(t)
	return t.Scenario(p.File), data, err
}

// buildTable simulates the cluster that was derived from the request's manifests (p), and returns a table of which
// clients reach which targets. If the request also has earlier manifests (q.Against), the table compares the
// connections of the two clusters.
func (s *Session) buildTable(p *plan.Plan, q Request) (*format.Table, error) {
	if q.Against == "" {
		live, err := reach.BuildLogged(p, q.Seed, &s.canceler)
		if err != nil {
			return nil, err
		}
		return reach.Show(live, p)
	}
	before, err := plan.New("", lang.Manifest{Name: "earlier manifests", Data: []byte(q.Against)})
	if err != nil {
		return nil, err
	}
	if err := p.CheckTestable(); err != nil && before.CheckTestable() != nil {
		return nil, err // otherwise the page would say that nothing is lost
	}
	t, _, err := reach.Diff(before, p, q.Seed, "")
	return t, err
}

// reach returns, as JSON, which clients reach which targets after the last step of the scenario in q.
func (s *Session) reach(q Request) (json.RawMessage, error) {
	q.Step = 0
	if err := s.runUntilStep(q); err != nil {
		return nil, err
	}
	live := s.live
	s.live = nil // Show modifies the cluster, so it cannot stay cached
	t, err := reach.Show(live, nil)
	if err != nil {
		return nil, err
	}
	return json.Marshal(t)
}
