package runner

import (
	"strings"

	"towtank/scenarios/lang"
	"towtank/sim"
)

func (s simulator) Forge(from, pod Machine, v6 bool) (bool, error) {
	src, err := s.source(from)
	if err != nil {
		return false, err
	}
	dst, err := s.source(pod)
	if err != nil {
		return false, err
	}
	return s.World.Forge(src, dst, v6)
}

func (r *Runner) forge(t lang.Forge, s *Step) error {
	from, err := r.resolver.source(t.From)
	if err != nil {
		return r.failOrAbort(s, err)
	}
	key, err := r.resolver.podKey(t.Pod)
	if err != nil {
		return r.failOrAbort(s, err)
	}
	pod, err := r.tank.Pod(key)
	if err != nil {
		return r.failOrAbort(s, err)
	}
	v6 := t.Family == "v6" || (t.Family == "" && !pod.Addr(false).IsValid())
	if !pod.Addr(v6).IsValid() {
		if t.Expect != nil { // a packet that was never sent must not pass as dropped
			s.fail("%s has no address of that family", key)
		}
		return nil
	}
	var arrived bool
	steps := r.tank.Traced(func() { arrived, err = r.tank.Forge(from, pod, v6) })
	if err != nil {
		return asInvalidStep(err)
	}
	got := sim.Result{Verdict: sim.Drop}
	if arrived {
		got.Verdict = sim.OK
	}
	s.Got = gotOf([]sim.Result{got})
	s.Got.Sent = 0
	s.Got.Lost = 0
	if t.Expect == nil {
		return nil
	}
	s.Want = map[string]string{"expect": strings.TrimPrefix(lang.ExpectText(t.Expect), "expect ")}
	if why := r.matcher.compare(t.Expect, got); why != "" {
		s.fail("%s", why)
		s.Trace = steps
	}
	return nil
}
