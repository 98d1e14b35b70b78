package facts

import (
	"fmt"

	"towtank/internal/ground/plain"
	"towtank/internal/try/lists"
	"towtank/internal/try/model"
	"towtank/scenarios/report"
)

// Cause is why a connection failed, why nothing is known of it, or what is worth knowing besides.
type Cause struct {
	Verdict Verdict
	// Key is the same of all that one change would mend. The text of the first is told, and the subjects of the others.
	Key, Subject string
	Text         func() string
	// Empty is set if nothing is known because the target has no endpoint here, and Leaves if the connection has left
	// the simulation for one.
	Empty, Leaves bool
	Policies      []string // that block, or may
	// OfAddress is set for a doubt about the real address of a domain name.
	OfAddress bool
	// Of is set if the cause lies with each client's own policies. It returns the cause that names them.
	Of func(client *model.Pod) *Cause
}

func Because(v Verdict, format string, a ...any) *Cause {
	text := fmt.Sprintf(format, a...)
	return &Cause{Verdict: v, Key: text, Text: func() string { return text }}
}

// OfClients returns a cause that holds for many clients, each of which has policies of its own.
func OfClients(v Verdict, text string, of func(client *model.Pod) *Cause) *Cause {
	why := Because(v, "%s", text)
	why.Of = of
	return why
}

// Reasons numbers the causes.
type Reasons struct {
	byKey    map[string]int // from 1, by key and by text
	texts    []string
	Verdicts []Verdict
	subjects [][]string
	named    map[[2]string]bool // the subjects, by the text
}

// Number returns the number of a cause. Causes with the same key or the same text have one number.
func (r *Reasons) Number(why *Cause) int {
	if r.byKey == nil {
		r.byKey = map[string]int{}
		r.named = map[[2]string]bool{}
	}
	n := r.byKey[why.Key]
	if n == 0 {
		text := why.Text()
		n = r.byKey[text]
		if n == 0 {
			r.texts = append(r.texts, text)
			r.subjects = append(r.subjects, nil)
			r.Verdicts = append(r.Verdicts, why.Verdict)
			n = len(r.texts)
		}
		r.byKey[why.Key] = n
		r.byKey[text] = n
	}
	if k := [2]string{r.texts[n-1], why.Subject}; why.Subject != "" && !r.named[k] {
		r.named[k], r.subjects[n-1] = true, append(r.subjects[n-1], why.Subject)
	}
	return n
}

// Sentences returns the causes in the order of their numbers.
func (r *Reasons) Sentences() []string {
	out := []string{}
	for i, text := range r.texts {
		if len(r.subjects[i]) > 1 {
			text += ". The same is true of " + lists.Some(r.subjects[i][1:])
		}
		out = append(out, plain.Line(report.Sentence(text)))
	}
	return out
}

// Explain returns causes as sentences.
func Explain(causes []*Cause) []string {
	if len(causes) == 0 {
		return nil
	}
	var r Reasons
	for _, why := range causes {
		r.Number(why)
	}
	return r.Sentences()
}

// Blockers returns the policies that some causes name.
func Blockers(causes []*Cause) (out []string) {
	for _, why := range causes {
		out = lists.Union(out, why.Policies...)
	}
	return out
}
