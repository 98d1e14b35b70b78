package packetin

import (
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/pipeline"
	"towtank/datapath/openflow"
)

// newStalledInbox returns an Inbox whose loop runs only when the test drains it.
func newStalledInbox() (b *Inbox, posts *int, events *[]any) {
	posts = new(int)
	events = new([]any)
	b = &Inbox{
		Post:   func(func()) { *posts++ },
		Handle: func(ev any) { *events = append(*events, ev) },
	}
	return b, posts, events
}

func TestAFloodOfReportsLeavesRoomForAnswers(t *testing.T) {
	g := NewWithT(t)
	b, posts, events := newStalledInbox()
	for range maxQueued[reports] + 7 {
		b.add(reports, &pipeline.Report{})
	}
	g.Expect(b.add(answers, pipeline.Answer{})).To(BeTrue())
	g.Expect(*posts).To(Equal(1))

	b.CountLosses(nil)
	g.Expect((*events)[maxQueued[reports]:]).To(Equal([]any{pipeline.Answer{}, Losses{Missed: 7}}))
	b.CountLosses(nil)
	g.Expect((*events)[len(*events)-1]).To(Equal(Losses{}))
	g.Expect(b.LostAnswers()).To(BeZero())
}

func TestAPacketThatCannotBeHeldIsReleased(t *testing.T) {
	g := NewWithT(t)
	b, _, events := newStalledInbox()
	released := 0
	for range maxQueued[held] + 3 {
		b.Hold(&openflow.PacketIn{}, func([]openflow.Action) { released++ })
	}
	g.Expect(released).To(Equal(3))
	b.Drain()
	g.Expect(*events).To(HaveLen(maxQueued[held]))
}
