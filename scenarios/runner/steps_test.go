package runner

import (
	"strings"
	"testing"

	"towtank/scenarios/lang"
)

// NewSteps panics if a required type of step has no entry.
func TestForgottenStep(t *testing.T) {
	var list []Deed[int]
	for _, d := range simulatorSteps {
		if d.stepType.Name() != "Heal" {
			list = append(list, Deed[int]{stepType: d.stepType, unsupported: "there is nothing here"})
		}
	}
	func() {
		defer func() {
			if p, _ := recover().(string); !strings.Contains(p, "lang.Heal") {
				t.Errorf("without Heal: want a panic that names it, got %q", p)
			}
		}()
		NewSteps(list...)
	}()
	s := NewSteps(append(list, Does(func(int, lang.Heal) error { return nil }))...)
	if _, err := s.Do(0, lang.Heal{}); err != nil {
		t.Error(err)
	}
	if _, err := s.Do(0, lang.Mark{}); err == nil || err.Error() != "mark: there is nothing here" {
		t.Errorf("a step that cannot be done: got %v", err)
	}
}
