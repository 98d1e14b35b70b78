// Package outage finds the gaps in the results of a stream.
package outage

import (
	"cmp"
	"slices"
	"time"

	"towtank/sim"
)

// Gap is a time during which a stream lost its packets. All times count from the start of the stream.
type Gap struct {
	// From is the time of the first loss. To is the time of the next reply, or the end of the stream.
	From, To time.Duration
	// Ended is set if a reply followed the gap.
	Ended bool
	// LastReply is the time of the last reply before the gap, or From if there was none. The outage began between
	// LastReply and From.
	LastReply time.Duration
	// LastLoss is the time of the last loss.
	LastLoss time.Duration
	// First is the result of the first lost packet.
	First sim.Result
	// Why explains the gap, without a final full stop. Find leaves it empty.
	Why string
}

// Length returns how long the gap lasted.
func (g Gap) Length() time.Duration { return g.To - g.From }

// Find returns the gaps in results, which are in the order in which they were sent. The stream stopped at end.
func Find(results []sim.Result, end time.Duration) (gaps []Gap) {
	for i, res := range results {
		isLost := res.Verdict != sim.OK
		wasLost := i > 0 && results[i-1].Verdict != sim.OK
		if isLost && !wasLost {
			gaps = append(gaps, Gap{From: res.At, To: end, LastReply: results[max(i-1, 0)].At, First: res})
		}
		switch last := len(gaps) - 1; {
		case isLost:
			gaps[last].LastLoss = res.At
		case wasLost:
			gaps[last].To = res.At
			gaps[last].Ended = true
		}
	}
	return gaps
}

// Merge sorts gaps by their start, and joins the gaps that overlap or touch. A joined gap keeps the explanation of its
// first part.
func Merge(gaps []Gap) (merged []Gap) {
	byStart := func(a, b Gap) int { return cmp.Compare(a.From, b.From) }
	for _, g := range slices.SortedStableFunc(slices.Values(gaps), byStart) {
		if len(merged) == 0 || merged[len(merged)-1].To < g.From {
			merged = append(merged, g)
			continue
		}
		last := &merged[len(merged)-1]
		last.To = max(last.To, g.To)
		last.LastLoss = max(last.LastLoss, g.LastLoss)
		last.Ended = last.Ended && g.Ended
	}
	return merged
}
