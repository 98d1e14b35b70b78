package lang

import agentsettings "towtank/agent/config/settings"

// NodeSetting is the step that turns one of the file's options off, or on again, for the agent of one node. The change
// takes effect when that agent next starts. The network stays as the option has built it.
type NodeSetting struct {
	// Node may also be AllNodes.
	Node NodeRef
	// Name is the option to turn on or off: noSNAT or transportInterface. It may also be a retired setting.
	Name string
	// State is on or off.
	State string
}

func (s NodeSetting) String() string { return text(s) }

func (s NodeSetting) syntax(x *syntax) Step {
	x.command("setting", "turns an option of the file off or on for a node; its agent reads it at the next start")
	name := choice("", &s.Name, "noSNAT", "transportInterface")
	readCurrent := name.read
	name.read = func(op, word string) error {
		if agentsettings.IsRetired(word) {
			s.Name = word
			return nil
		}
		return readCurrent(op, word)
	}
	x.arg(node("N", &s.Node, AllNodes), name, choice("", &s.State, "on", "off"))
	return s
}
