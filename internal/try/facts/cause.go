package facts

import (
	"fmt"

	"towtank/internal/try/model"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/scenarios/report"
)

// Cause explains a verdict: why a connection failed, why its result is unknown, or a remark on a successful connection.
type Cause struct {
	Verdict Verdict
	// Key is equal for causes that one fix would remove. Subject names the affected object, such as a Pod. For causes
	// with one Key, the output prints the Text of the first cause, followed by the Subjects of the later causes.
	Key, Subject string
	Text         func() string
	// Empty is set if the result is unknown because the target has no endpoint in the input. Leaves is set if the
	// connection goes to an endpoint outside the simulation.
	Empty, Leaves bool
	Policies      []string // the IDs of the policies that block, or may block, the connection
	// OfAddress is set if the result is uncertain because the real address of a domain name is unknown.
	OfAddress bool
	// Of is set if the cause is shared by clients that each have their own policies. It returns the specific cause for
	// one client, which names that client's policies.
	Of func(client *model.Pod) *Cause
}

// Because returns a Cause with the given verdict and a text that is formatted as by fmt.Sprintf. The text is also the
// Key of the Cause.
func Because(v Verdict, format string, a ...any) *Cause {
	text := fmt.Sprintf(format, a...)
	return &Cause{Verdict: v, Key: text, Text: func() string { return text }}
}

// OfClients returns a Cause that many clients share, although different policies apply to each client. The argument
// text is the general wording. The function causeForClient must return the specific Cause for one client Pod.
func OfClients(v Verdict, text string, causeForClient func(client *model.Pod) *Cause) *Cause {
	why := Because(v, "%s", text)
	why.Of = causeForClient
	return why
}

// Reasons assigns numbers to causes, like footnotes, and merges duplicates. The zero value is ready to use.
type Reasons struct {
	byKey    map[string]int // the number of each key and each text, from 1
	texts    []string
	Verdicts []Verdict
	subjects [][]string
	named    map[[2]string]bool // the pairs of a text and a subject that were recorded
}

// Number registers a cause and returns its footnote number, starting at 1. Causes with the same key or the same text
// share a number.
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

// Sentences returns one sentence for each registered cause, in the order of the footnote numbers. If merged causes
// concern several subjects, such as Pods, the sentence also lists the further subjects.
func (r *Reasons) Sentences() []string {
	out := []string{}
	for i, text := range r.texts {
		if len(r.subjects[i]) > 1 {
			text += ". The same is true of " + lists.Summarize(r.subjects[i][1:])
		}
		out = append(out, escape.Line(report.Sentence(text)))
	}
	return out
}

// Explain returns one sentence for each distinct cause.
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

// Blockers returns the IDs of the policies that block, or may block, a connection according to the given causes. The
// result has no duplicates.
func Blockers(causes []*Cause) (out []string) {
	for _, why := range causes {
		out = lists.Union(out, why.Policies...)
	}
	return out
}
