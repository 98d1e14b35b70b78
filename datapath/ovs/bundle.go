package ovs

import (
	"fmt"

	"towtank/datapath"
	"towtank/datapath/openflow"
)

// bundleMessage is one flow or group modification in a bundle.
type bundleMessage struct {
	op      int // index in ops
	command openflow.Command
	object  datapath.Object
}

// bundleMessages converts ops to the messages of an OpenFlow bundle, sorted by Op.BundlePhase. If a changed flow has a
// learn action in its old or new version, the flow is deleted and added again instead of modified. This also deletes
// the flows that the old version has learned.
func bundleMessages(ops []datapath.Op) []bundleMessage {
	out := make([]bundleMessage, 0, len(ops))
	for i, op := range ops {
		switch old, isFlow := op.Old.(*openflow.Flow); {
		case op.Delete():
			out = append(out, bundleMessage{i, openflow.Delete, op.Old})
		case isFlow && (old.Learns() || learns(op.New)) && old.String() != op.New.String():
			out = append(out, bundleMessage{i, openflow.Delete, op.Old}, bundleMessage{i, openflow.Put, op.New})
		default:
			out = append(out, bundleMessage{i, openflow.Put, op.New})
		}
	}
	return datapath.Arranged(out, func(p bundleMessage) int { return ops[p.op].BundlePhase() })
}

func learns(o datapath.Object) bool {
	f, ok := o.(*openflow.Flow)
	return ok && f.Learns()
}

func (p bundleMessage) append(b []byte, xid, bundle uint32) ([]byte, error) {
	switch o := p.object.(type) {
	case *openflow.Flow:
		return openflow.AppendBundleFlow(b, xid, bundle, p.command, o)
	case *openflow.Group:
		c := p.command
		if c == openflow.Put {
			c = openflow.PutOrChange
		}
		return openflow.AppendBundleGroup(b, xid, bundle, c, o)
	case openflow.Round:
		if p.command == openflow.Delete {
			return openflow.AppendBundleRound(b, xid, bundle, o)
		}
	}
	return b, fmt.Errorf("not a flow or group to put or delete but %T", p.object)
}

// applyBundle sends all ops as one OpenFlow bundle, and calls done once with the results. It commits the bundle only
// after the switch has accepted every message. With an earlier commit, OVS would leave out a message that it refused on
// receipt, and apply the other messages.
func (ch *channel) applyBundle(ops []datapath.Op, done func([]datapath.OpResult)) {
	ch.flowCount.Add(uint64(len(ops)))
	ch.noteGroups(ops, nil)
	ch.noteCookies(ops, nil)
	b := &bundle{ch: ch, ops: ops, messages: bundleMessages(ops), done: func(results []datapath.OpResult) {
		ch.noteGroups(ops, results)
		ch.noteCookies(ops, results)
		done(results)
	}}
	b.firstXID = ch.newBatch(len(b.messages), func(i int, e *openflow.Error) { b.refuse(b.messages[i].op, e) })
	b.id = ch.newXIDs(4)
	b.registerHandlers()
	b.sendStep(0, openflow.BundleOpen)
	for from := 0; from < len(b.messages); from += messagesPerSend {
		if op, err := b.sendMessages(from, min(from+messagesPerSend, len(b.messages))); err != nil {
			b.sendStep(3, openflow.BundleDiscard)
			ch.callbackMu.Lock()
			b.refuse(op, err)
			b.finish(datapath.Skipped, nil)
			ch.callbackMu.Unlock()
			return
		}
	}
	b.sendStep(1, openflow.BundleClose)
}

// messagesPerSend is how many bundle messages are encoded and queued at a time. The switch can then read earlier
// messages while later messages are being encoded.
const messagesPerSend = 256

// sendMessages encodes and queues b.messages[from:to]. If a message cannot be encoded, it queues none of them, and
// returns the error and the index of that message's op.
func (b *bundle) sendMessages(from, to int) (op int, err error) {
	_ = b.ch.send(func(buf []byte) ([]byte, error) {
		for i, p := range b.messages[from:to] {
			if buf, err = p.append(buf, b.firstXID+uint32(from+i), b.id); err != nil {
				op = p.op
				break
			}
		}
		return buf, err
	})
	return op, err
}

// bundle is an OpenFlow bundle in progress. Its callbacks never run concurrently.
type bundle struct {
	ch       *channel
	ops      []datapath.Op
	messages []bundleMessage
	firstXID uint32 // xid of the first message
	id       uint32 // also the first of the xids of open, close, commit and discard
	done     func([]datapath.OpResult)

	refused map[int]error // by index in ops
}

func (b *bundle) stepXID(i int) uint32 { return b.id + uint32(i) }

// finish reports the bundle's results to b.done. Only the first call has an effect. The first case that applies decides
// the results:
//
//   - If the given outcome is Unknown, or b.refused is empty, every op gets the given outcome and error.
//   - If b.refused lists ops, those ops are Refused, and the remaining ops are Skipped.
func (b *bundle) finish(outcome datapath.Outcome, err error) {
	if b.done == nil {
		return
	}
	b.ch.unregister(b.firstXID)
	for i := range 4 {
		b.ch.unregister(b.stepXID(i))
	}
	done := b.done
	b.done = nil
	if len(b.refused) == 0 || outcome == datapath.Unknown {
		done(datapath.AllResults(len(b.ops), outcome, err))
		return
	}
	res := datapath.AllResults(len(b.ops), datapath.Skipped, nil)
	for i, err := range b.refused {
		res[i] = datapath.OpResult{Outcome: datapath.Refused, Err: fmt.Errorf("%s: %w", b.ops[i].Key(), err)}
	}
	done(res)
}

func (b *bundle) refuse(op int, err error) {
	if b.refused == nil {
		b.refused = map[int]error{}
	}
	if b.refused[op] == nil {
		b.refused[op] = err
	}
}

// registerHandlers registers the callbacks for the switch's replies to the bundle's open and close requests. When the
// close succeeds, its callback commits the bundle, or discards the bundle if the switch refused a message.
func (b *bundle) registerHandlers() {
	b.onStepReply(0, func() {})
	b.onStepReply(1, func() {
		if len(b.refused) > 0 {
			b.sendStep(3, openflow.BundleDiscard)
			b.finish(datapath.Skipped, nil)
			return
		}
		b.onStepReply(2, func() { b.finish(datapath.Done, nil) })
		b.sendStep(2, openflow.BundleCommit)
	})
}

// onStepReply registers a handler for the reply to one of the bundle's control requests. Step 0 is the open request, 1
// is close and 2 is commit. If the request fails, the handler finishes the bundle with that failure. If the request
// succeeds and the bundle is not finished yet, the handler calls onSuccess.
func (b *bundle) onStepReply(step int, onSuccess func()) {
	b.ch.wait(b.stepXID(step), func(m openflow.Message, err error) {
		e, refused := m.(*openflow.Error)
		switch {
		case err != nil:
			b.finish(datapath.Unknown, err)
		case refused && e.BundleFailed():
			b.finish(datapath.Skipped, nil)
		case refused:
			b.finish(datapath.Refused, fmt.Errorf("bundle: %w", e))
		case b.done != nil:
			onSuccess()
		}
	})
}

func (b *bundle) sendStep(i int, s openflow.BundleStep) {
	_ = b.ch.send(func(buf []byte) ([]byte, error) {
		return openflow.AppendBundleControl(buf, b.stepXID(i), b.id, s), nil
	})
}
