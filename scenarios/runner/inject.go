package runner

import (
	"strings"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim"
)

// inject runs an inject step, which sends one raw packet. The verdict is ok if the packet arrived, left a switch
// through a port, or changed a neighbour entry. Otherwise it is drop.
func (r *Runner) inject(st lang.Step, s *Step) error {
	t := st.(lang.Inject)
	src, err := r.resolver.source(t.From)
	if err != nil {
		return r.failOrAbort(s, err)
	}
	var fields []sim.Field
	for _, f := range t.Fields {
		fields = append(fields, sim.Field{Name: f.Key, Value: f.Value})
	}
	var res sim.Injected
	steps := r.tank.Traced(func() { res, err = r.tank.Inject(src, fields) })
	if err != nil {
		return asInvalidStep(err)
	}
	got := sim.Drop
	if res.Left || len(res.Changed) > 0 || res.Result.Arrived {
		got = sim.OK
	}
	s.Got = gotOf([]sim.Result{res.Result})
	s.Got.Verdict = string(got)
	s.Got.Sent = 0
	s.Got.Lost = 0
	if len(res.Changed) > 0 {
		s.Got.Note = "changed " + strings.Join(res.Changed, "; ")
	}
	if t.Expect == nil {
		return nil
	}
	if r.subjects != nil && res.Result.Cause.Unsent() {
		r.subjects.Lacks(subject.NotSent.Textf("no packet was sent: %s", res.Result.Note))
	}
	res.Result.Verdict = got
	s.Want = map[string]string{"expect": strings.TrimPrefix(lang.ExpectText(t.Expect), "expect ")}
	if why := r.matcher.compare(t.Expect, res.Result); why != "" {
		s.fail("%s", why)
		s.Trace = steps
	}
	return nil
}
