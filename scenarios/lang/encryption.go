package lang

import (
	"fmt"

	"towtank/agent/config"
)

// Encryption is the step that changes a node's encryption setting. The change takes effect when the node's agent next
// starts.
type Encryption struct {
	// Node may also be AllNodes.
	Node NodeRef
	// Mode is off, preferred or required.
	Mode string
}

func (s Encryption) String() string { return text(s) }

func (s Encryption) syntax(x *syntax) Step {
	x.command("encryption", "changes the setting encryption of a node; its agent reads it at the next start")
	x.arg(node("N", &s.Node, AllNodes),
		choice("", &s.Mode, config.EncryptionOff, config.EncryptionPreferred, config.EncryptionRequired))
	return s
}

// Forge is the step that sends an unencrypted tunnel packet from an external host to a Pod's node. The packet contains
// a datagram for the Pod.
type Forge struct {
	From Address // an external host
	Pod  PodRef
	// Family is v4 or v6. The default is the Pod's first IP family.
	Family string
	Expect *Expect
}

func (s Forge) String() string { return text(s) }

func (s Forge) syntax(x *syntax) Step {
	x.command("forge", "has an external host send a Pod a datagram inside a forged tunnel packet; ok means it arrived")
	from := address("NAME", &s.From)
	read := from.read
	from.read = func(op, w string) error {
		err := read(op, w)
		if err == nil && s.From.Kind != AddrExternal {
			err = fmt.Errorf("found %q, allowed: an external host", w)
		}
		return err
	}
	x.arg(from, literal("->"), pod(&s.Pod))
	x.options(choice("family", &s.Family, "v4", "v6"))
	x.expect(&s.Expect, "ok", "drop")
	return s
}
