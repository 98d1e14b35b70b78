package datapath

// Class is a category of writes to a node, such as iptables writes or conntrack flushes. Writes are counted by class,
// and the simulator injects faults by class. ClassOf returns the class of each kind of object.
type Class string

// The classes of writes to the Switch and the Host.
const (
	ClassSwitch   Class = "switch" // a bundle of groups and flows
	ClassPorts    Class = "ports"
	ClassMeters   Class = "meters"
	ClassFlush    Class = "flush" // conntrack flushes
	ClassResolve  Class = "resolve"
	ClassLink     Class = "link"
	ClassAddress  Class = "address"
	ClassRoute    Class = "route" // routes, rules, neighbours
	ClassIPSet    Class = "ipset"
	ClassIPTables Class = "iptables"
	ClassHealth   Class = "health"
	ClassSysctl   Class = "sysctl"
	ClassAnnounce Class = "announce"
	// ClassDumpConntrack is a read, not a write. It is affected only by a fault that names it, not by the class "any".
	ClassDumpConntrack Class = "dump-conntrack"
)

// Part splits the slice ops before the first op whose Class differs from the Class of ops[0]. The first result holds
// the leading ops, which share one Class. The second result holds the remaining ops.
func Part(ops []Op) (part, rest []Op) {
	if len(ops) == 0 {
		return nil, nil
	}
	class := ClassOf(ops[0].Kind())
	n := 1
	for n < len(ops) && ClassOf(ops[n].Kind()) == class {
		n++
	}
	return ops[:n], ops[n:]
}
