package session

import (
	"encoding/json"

	"towtank/internal/plan"
	"towtank/internal/reach"
	"towtank/scenarios/lang"
)

// table says who reaches whom in the cluster of some manifests, and returns that cluster as a scenario.
func table(q Request) (scenario string, data json.RawMessage, err error) {
	p, err := plan.New("", lang.Manifest{Name: "manifests", Data: []byte(q.Source)})
	if err != nil {
		return "", nil, err
	}
	live, err := reach.Build(p, q.Seed)
	if err != nil {
		return "", nil, err
	}
	t, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		return "", nil, err
	}
	for _, command := range t.Setup {
		p.File.Lines = append(p.File.Lines, lang.Line{Step: lang.MustStep(command)})
	}
	data, err = json.Marshal(t)
	return string(p.File.Format()), data, err
}
