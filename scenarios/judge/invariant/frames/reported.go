package frames

import (
	"towtank/scenarios/judge/invariant"
	"towtank/sim/packet"
)

// BadFrames remembers which problems with the nodes' Ethernet frames were already reported, so that each is reported
// only once.
type BadFrames map[badFrame]bool

// Note returns a violation of invariant 4: the named node has sent frame p with a wrong source address. The problem is
// the text that BadSource has returned. Note returns nil if that text is empty, or if the same node, problem and source
// address were already reported.
func (b BadFrames) Note(node, problem string, p *packet.Packet) []invariant.Result {
	return b.once(SourceRule, SourceFailure(node, problem, p))
}

// Unencrypted returns a violation of invariant 14: the named node has sent frame p in clear text. The reason says why
// the frame should have been encrypted. Unencrypted returns nil if the same node and reason were already reported.
func (b BadFrames) Unencrypted(node, reason string, p *packet.Packet) []invariant.Result {
	return b.once(EncryptionRule, ClearTextFailure(node, reason, p))
}

func (b BadFrames) once(r *invariant.Rule, f *invariant.Failure) []invariant.Result {
	if f == nil || b[badFrame{r.Number, f.Node, f.Cause}] {
		return nil
	}
	b[badFrame{r.Number, f.Node, f.Cause}] = true
	return []invariant.Result{f.Result(r)}
}

type badFrame struct {
	id          int
	node, cause string
}
