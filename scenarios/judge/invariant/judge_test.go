package invariant

import (
	"slices"
	"strings"
	"testing"
)

var (
	evenRule          = NewRule(1, "even", "A number is even.")
	smallExemption    = NewExemption(Exemption{Name: "small"})
	negativeExemption = NewExemption(Exemption{Name: "negative"})
	evens             = Allow(evenRule, When(smallExemption, func(n int) bool { return n > 0 && n < 10 }),
		When(negativeExemption, func(n int) bool { return n < 0 }))
)

func judgeAll(j *Judge, numbers ...int) {
	for _, n := range numbers {
		var failure *Failure
		if n%2 != 0 {
			failure = &Failure{Node: "n1", Detail: "it is odd", Cause: "odd", Model: "arithmetic"}
		}
		j.Record(evenRule, evens.Decide(n, failure))
	}
}

// An exemption counts only where the rule has failed, and a failure with one cause is reported once.
func TestStrictFirst(t *testing.T) {
	j := &Judge{}
	judgeAll(j, 2, 4, 3, 11, 13)
	j.Record(evenRule, NotJudged(Unsettled))
	c := j.Tally()["even"]
	if c.Passed != 2 || c.Exempt["small"] != 1 || c.Failed != 2 || c.Unjudged["unsettled"] != 1 {
		t.Errorf("counted %+v", c)
	}
	got := j.Take()
	if len(got) != 1 || got[0].Detail != "it is odd\n  checked by even; the expectation is from arithmetic" {
		t.Errorf("reported %q", got)
	}
}

// A pass with a reason must not make a rule look as if it had judged something.
func TestPassWithAReasonIsNotJudged(t *testing.T) {
	j := &Judge{}
	j.Record(evenRule, PassBecause("no-number"))
	if c := j.Tally()["even"]; c.Judged() != 0 || c.PassedBecause["no-number"] != 1 {
		t.Errorf("counted %+v", c)
	}
}

func TestVerdictWithoutAReasonFails(t *testing.T) {
	for _, v := range []Verdict{{}, PassBecause(""), NotJudged("")} {
		j := &Judge{}
		j.Record(evenRule, v)
		if len(j.Take()) != 1 {
			t.Errorf("the verdict %+v is accepted", v)
		}
	}
}

func TestExemptionCanBeSwitchedOff(t *testing.T) {
	j := &Judge{Without: SplitNames("negative,small")}
	judgeAll(j, 3)
	if len(j.Take()) != 1 {
		t.Error("the exemption has accepted the failure")
	}
	if err := CheckExemptions("small,smal"); err == nil || !strings.Contains(err.Error(), `"smal"`) {
		t.Errorf("a misspelt name: %v", err)
	}
}

func TestShortfalls(t *testing.T) {
	for want, c := range map[string]*Count{
		"has judged only 4 observations in 100 seeds": {Passed: 4},
		"has strictly judged only 40 of 100": {Passed: 40, Exempt: Counts{"small": 30},
			Unjudged: Counts{"other": 30}},
		"no seed has needed the exemption negative": {Passed: 40, Exempt: Counts{"small": 1}},
	} {
		got := Tally{"even": c}.Shortfalls(100)
		if !slices.ContainsFunc(got, func(line string) bool { return strings.Contains(line, want) }) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	enough := &Count{Passed: 40, Exempt: Counts{"small": 1, "negative": 1}, Unjudged: Counts{"unsettled": 1000}}
	if got := (Tally{"even": enough}).Shortfalls(100); len(got) > 0 {
		t.Errorf("got %q, want nothing", got)
	}
}
