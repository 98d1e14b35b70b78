package lang

// Observe is the step that makes a node record allowed connections for a minute, as the command towtank observe does.
type Observe struct {
	// Node may also be AllNodes.
	Node NodeRef
}

func (s Observe) String() string { return text(s) }

func (s Observe) syntax(x *syntax) Step {
	x.command("observe", "makes the node record allowed connections for the next minute; settle before sending")
	x.arg(node("N", &s.Node, AllNodes))
	return s
}

// ExpectRecords is the step that checks the connection records that agents have collected.
type ExpectRecords struct {
	// Node may also be AllNodes, whose records are then added up.
	Node NodeRef
	// Fields match paths in the JSON form of a record.
	Fields []FieldMatch
	// Count is how many records must match. If it is nil, at least one must.
	Count *int
	// Lost is how many reports the nodes must have lost. If it is nil, they must have lost none.
	Lost *Bound
	// Conntrack compares the records with the switch's connections.
	Conntrack bool
}

func (s ExpectRecords) String() string { return text(s) }

func (s ExpectRecords) syntax(x *syntax) Step {
	x.command("expect-records",
		"counts the records with fields such as client.pod=web; conntrack compares the records with the switch's list")
	x.arg(node("N", &s.Node, AllNodes))
	x.options(
		fieldMatches(&s.Fields),
		count("count", &s.Count),
		bound("lost", &s.Lost),
		flag("conntrack", &s.Conntrack),
	)
	return s
}
