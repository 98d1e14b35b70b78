package runner_test

import (
	"testing"

	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
)

// A kind can be written as for kubectl: in any case, in the plural, or by a short name. An object of a namespaced kind
// is in the namespace default unless another is given.
func TestKindsAsKubectlNamesThem(t *testing.T) {
	for _, kind := range lang.Kinds {
		k, err := kube.KindNamed(kind)
		if err != nil {
			t.Error(err)
			continue
		}
		want := lang.ObjectRef{Kind: kind, Name: "x"}
		if k.Namespaced() {
			want.Namespace = "default"
		}
		for _, word := range append([]string{string(k), k.Resource().Resource}, kube.ShortNames(k)...) {
			f, err := lang.Parse("x.scenario", []byte("nodes n1\ndelete "+word+" x\n"))
			if err != nil {
				t.Errorf("delete %s: %v", word, err)
				continue
			}
			if got := f.Lines[len(f.Lines)-1].Step.(lang.Delete).Object; got != want {
				t.Errorf("delete %s x: got %+v, want %+v", word, got, want)
			}
		}
	}
}

// The watch command accepts every kind that agents watch.
func TestKindsThatAgentsWatch(t *testing.T) {
	for _, kind := range sim.Kinds() {
		if _, err := lang.ParseStep("watch n1 hold " + string(kind)); err != nil {
			t.Error(err)
		}
	}
}
